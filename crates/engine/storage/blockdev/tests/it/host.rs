//! The fixture: a keeper in a private mount namespace, and the means to control and kill it.

use std::fs;
use std::io::{self, Write as _};
use std::net::Shutdown;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use foundation::Wait;
use foundation::helper::ControlSocket;
use nix::sched::{CloneFlags, unshare};
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::TempDir;

use crate::it::helper::PROCESSES;

const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn until(what: &str, condition: impl FnMut() -> bool) {
    Wait::new(what, TIMEOUT)
        .every(Duration::from_millis(3))
        .block_until_true(condition)
        .unwrap();
}

pub(crate) fn until_exit(pid: i32) {
    until("an exit", || {
        let mut threads = fs::read_dir(format!("/proc/{pid}/task"))
            .into_iter()
            .flatten()
            .flatten();
        threads.all(|thread| fs::read_to_string(thread.path().join("stat")).map_or(true, |stat| stat.contains(") Z ")))
    });
}

pub(crate) fn kill(pid: i32) {
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    until_exit(pid);
}

pub(crate) struct Host {
    dir: TempDir,
    socket: ControlSocket,
    /// The process group of the keeper and its servers, while they run.
    pub group: Option<Pid>,
}

impl Host {
    /// Moves the calling thread into a new mount namespace.
    pub(crate) fn new() -> Option<Self> {
        if let Some(lack) = engenho_blockdev::probe().iter().find(|lack| lack.is_fatal) {
            println!("skipped: {}", lack.problem);
            return None;
        }
        if Command::new("mkfs.ext4").arg("-V").output().is_err() {
            println!("skipped: e2fsprogs is not installed");
            return None;
        }
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut host = Self {
            socket: ControlSocket::new(dir.path(), "control"),
            dir,
            group: None,
        };
        host.start();
        Some(host)
    }

    pub(crate) fn start(&mut self) {
        let mut command = PROCESSES.keeper.command();
        command
            .args(["--exact", "--ignored", "--nocapture"])
            .current_dir(&self.dir);
        self.group = Pid::from_raw(PROCESSES.keeper.spawn(command, self.socket.bind().unwrap()).unwrap() as i32);
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the list of devices or an error's text, and nothing if the server exits.
    pub(crate) fn call(&self, line: &str) -> String {
        let mut stream = self.socket.connect(TIMEOUT).unwrap();
        let _ = stream
            .write_all(line.as_bytes())
            .and_then(|()| stream.shutdown(Shutdown::Write));
        io::read_to_string(stream).unwrap_or_default()
    }

    /// Attaches 32 MiB as `disk`, and returns the device's path.
    pub(crate) fn attach(&self) -> String {
        let answer = self.call("attach disk 33554432");
        answer
            .strip_suffix(" disk 33554432 tag=new failed=false\n")
            .expect(&answer)
            .to_owned()
    }

    /// Returns the pids of the keeper and the server.
    pub(crate) fn pids(&self) -> (i32, i32) {
        let pids = Wait::new("a server", TIMEOUT).block_until(|| {
            let answer = self.call("pids");
            let pids = answer.split_once(' ').ok_or("no answer");
            pids.map(|(keeper, server)| (keeper.parse().unwrap(), server.parse().unwrap()))
        });
        pids.unwrap()
    }

    pub(crate) fn kill_keeper(&self) {
        let (keeper, server) = self.pids();
        kill(keeper);
        until("the server to become the keeper", || self.pids().0 == server);
    }

    pub(crate) fn kill_all(&mut self) {
        if let Some(group) = self.group.take() {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }

    pub(crate) fn shell(&self, script: &str) -> String {
        let output = Command::new("sh")
            .args(["-ec", script])
            .current_dir(&self.dir)
            .output()
            .unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the first byte of each write that a server has seen.
    pub(crate) fn writes(&self) -> Vec<u8> {
        fs::read(self.path("writes")).unwrap()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill_all();
        let _ = unmount(self.path("mnt"), UnmountFlags::DETACH);
        let _ = engenho_blockdev::release_orphans(self.dir.path());
    }
}
