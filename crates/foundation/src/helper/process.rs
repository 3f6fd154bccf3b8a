//! Identification of the process behind a control socket, without its cooperation.
//!
//! `SO_PEERCRED` does not serve: it names the member that bound the socket, and needs room in the listen backlog.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::process::{Signal, pidfd_send_signal};

use super::sock_diag::socket_inode;
use super::{ControlSocket, Helper};

/// The position of `starttime` in `stat`, counted from the state.
const START_TIME_FIELD: usize = 19;

/// A helper process. The handle is its open directory in `/proc`, so it never refers to a later user of the pid.
#[derive(Debug)]
pub struct Process {
    pub(super) pid: u32,
    dir: File,
}

impl Process {
    /// Returns the `helper` process that serves `socket`, unless it cannot be identified with certainty.
    pub fn find(helper: Helper, socket: &ControlSocket) -> Option<Self> {
        let recorded = Self::recorded(socket).filter(|process| process.runs(helper));
        recorded.or_else(|| {
            let link = PathBuf::from(format!("socket:[{}]", socket_inode(&socket.path())?));
            let open = |entry: fs::DirEntry| Self::open(entry.file_name().to_str()?.parse().ok()?);
            let mut all = fs::read_dir("/proc").ok()?.flatten().filter_map(open);
            all.find(|process| process.runs(helper) && process.holds(&link))
        })
    }

    /// Returns the process's [`binary`](super::binary).
    pub fn binary(&self) -> io::Result<(u64, u64)> {
        fs::metadata(self.path("exe")).map(|file| (file.dev(), file.ino()))
    }

    /// Sends SIGKILL, unless the process has exited.
    pub fn kill(&self) -> io::Result<()> {
        match pidfd_send_signal(&self.dir, Signal::KILL) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn open(pid: u32) -> Option<Self> {
        File::open(format!("/proc/{pid}")).ok().map(|dir| Self { pid, dir })
    }

    /// Returns the content of the pid file. It matches no other process, boot, pid namespace or socket.
    pub(super) fn identity(&self, socket: &ControlSocket) -> Option<String> {
        let started = stat_field(&self.path("stat"), START_TIME_FIELD)?;
        let boot = crate::boot::id().ok()?;
        let namespace = fs::metadata("/proc/self/ns/pid").ok()?.ino();
        let file = fs::metadata(socket.path()).ok()?;
        Some(format!(
            "{} {started} {namespace} {} {} {boot}\n",
            self.pid,
            file.dev(),
            file.ino()
        ))
    }

    /// Returns the state letter of each thread that has not exited.
    pub(super) fn thread_states(&self) -> String {
        let threads = fs::read_dir(self.path("task")).into_iter().flatten().flatten();
        let states = threads.filter_map(|thread| stat_field(&thread.path().join("stat"), 0));
        states.filter(|state| !matches!(state.as_str(), "Z" | "X")).collect()
    }

    fn recorded(socket: &ControlSocket) -> Option<Self> {
        let record = fs::read_to_string(socket.pid_file()).ok()?;
        let process = Self::open(record.split_once(' ')?.0.parse().ok()?)?;
        (process.identity(socket)? == record).then_some(process)
    }

    fn runs(&self, helper: Helper) -> bool {
        let arguments = fs::read(self.path("cmdline")).unwrap_or_default();
        arguments.split(|byte| *byte == 0).nth(1) == Some(helper.subcommand.as_bytes())
    }

    fn holds(&self, link: &Path) -> bool {
        let mut files = fs::read_dir(self.path("fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == link))
    }

    fn path(&self, name: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{name}", self.dir.as_raw_fd()).into()
    }
}

/// Returns a field of a `stat` file. They are counted after the name, which may contain spaces and parentheses.
pub(super) fn stat_field(path: &Path, index: usize) -> Option<String> {
    let stat = fs::read(path).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    stat.rsplit_once(')')?
        .1
        .split_whitespace()
        .nth(index)
        .map(str::to_owned)
}
