//! The host's programs, which do all of the agent's I/O on volumes.
//!
//! A thread that waits for a stalled device cannot be killed, and would keep the member from exiting or upgrading.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Seek};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, Result, anyhow};
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

/// Searched after `PATH`.
const SYSTEM_PATH: [&str; 4] = ["/usr/sbin", "/sbin", "/usr/bin", "/bin"];
/// Maximum output that is kept.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Maximum output in an error message.
const MESSAGE_BYTES_MAX: usize = 600;

/// Returns the path of a program.
pub(crate) fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(SYSTEM_PATH.map(PathBuf::from));
    dirs.map(|dir| dir.join(name))
        .find(|path| path.is_absolute() && path.is_file())
}

/// Returns the message for a missing program.
pub(crate) fn not_found(name: &str) -> String {
    let package = match name {
        "mkfs.ext4" | "e2fsck" | "resize2fs" => "e2fsprogs",
        "mkfs.xfs" | "xfs_growfs" => "xfsprogs",
        "mount" | "umount" | "fstrim" => "util-linux",
        "systemctl" => "systemd",
        _ => "coreutils",
    };
    format!("{name} is not installed on the host; install {package}")
}

/// One run of a program. It finishes even if the member exits, because an interrupted repair or resize can do harm.
pub(crate) struct Program {
    name: &'static str,
    command: Command,
    /// Both outputs. A pipe would break when the member exits.
    output: File,
}

/// The result of a run.
pub(crate) struct Exit {
    name: &'static str,
    pub status: ExitStatus,
    output: Vec<u8>,
}

impl Program {
    pub(crate) fn new(name: &'static str, flags: &[&str]) -> Result<Self> {
        let output = File::from(memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
        output.set_len(OUTPUT_BYTES_MAX)?;
        fcntl_add_seals(&output, SealFlags::GROW)?;
        let mut command = Command::new(find(name).with_context(|| not_found(name))?);
        command.args(flags).env("LC_ALL", "C").process_group(0);
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?);
        Ok(Self { name, command, output })
    }

    pub(crate) fn arg(mut self, argument: impl AsRef<OsStr>) -> Self {
        self.command.arg(argument);
        self
    }

    pub(crate) async fn exit(self) -> Result<Exit> {
        let status = tokio::process::Command::from(self.command).status().await;
        Exit::new(self.name, status, self.output)
    }

    pub(crate) fn blocking_exit(mut self) -> Result<Exit> {
        Exit::new(self.name, self.command.status(), self.output)
    }

    /// Runs the program, which must succeed.
    pub(crate) async fn run(self) -> Result<()> {
        self.exit().await?.output().map(drop)
    }
}

impl Exit {
    fn new(name: &'static str, status: std::io::Result<ExitStatus>, mut file: File) -> Result<Self> {
        let status = status.with_context(|| format!("failed to run {name}"))?;
        let (length, mut output) = (file.stream_position()?, Vec::new());
        file.rewind()?;
        file.take(length).read_to_end(&mut output)?;
        Ok(Self { name, status, output })
    }

    /// Returns the output of a program that succeeded.
    pub(crate) fn output(self) -> Result<Vec<u8>> {
        if self.status.success() {
            return Ok(self.output);
        }
        let end = String::from_utf8_lossy(&self.output[self.output.len().saturating_sub(MESSAGE_BYTES_MAX)..]);
        Err(anyhow!(
            "{} failed ({}): {}",
            self.name,
            self.status,
            Vec::from_iter(end.split_whitespace()).join(" ")
        ))
    }
}
