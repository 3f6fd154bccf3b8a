//! Trial run of a new binary on one member, with rollback.
//!
//! The stopped member re-executes its own binary as a supervisor, which starts the new binary as a child. The installed
//! binary is replaced only after that child has become healthy. The supervisor then executes the new or the old binary,
//! so the member keeps its PID. After a crash or power loss during the trial, the old binary starts.

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use engenho_admin::Client;
use engenho_admin::api::GetStatus;
use foundation::file;
use foundation::input;
use revoada_core::Role;
use serde::{Deserialize, Serialize};
use tempfile::TempPath;

use super::binary::{RUNNING, installed_path, previous_path};
use super::staging;

/// First argument of the supervisor.
pub const COMMAND: &str = "upgrade-trial";

/// Environment variable set for the child, which must not report success before it is installed.
const IN_TRIAL: &str = "ENGENHO_IN_UPGRADE_TRIAL";

/// Deadline for the new binary to become healthy.
const DEADLINE: Duration = Duration::from_secs(5 * 60);

/// Number of consecutive successful checks after which the new binary counts as healthy.
const HEALTHY_CHECKS: u32 = 8;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Timeout for the child to stop.
const STOP_DEADLINE: Duration = Duration::from_secs(20);

/// Maximum replication lag, in log entries, of a healthy replica.
const LAG_MAX: u64 = 1_000;

/// The record of a restart, written before the member stops.
#[derive(Serialize, Deserialize)]
pub(super) struct Attempt {
    /// Index of the block that ordered the restart.
    pub block: u64,
    /// The reason why the trial failed.
    pub error: Option<String>,
}

impl Attempt {
    fn path(data_dir: &Path) -> PathBuf {
        staging::dir(data_dir).join("attempt.json")
    }

    pub(crate) fn read(data_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&input::read(Self::path(data_dir), input::FILE_BYTES_MAX).ok()?).ok()
    }

    pub(crate) fn write(&self, data_dir: &Path) -> std::io::Result<()> {
        std::fs::create_dir_all(staging::dir(data_dir))?;
        file::replace(&Self::path(data_dir), serde_json::to_vec(self)?, file::PRIVATE)
    }
}

/// Returns whether this process is the child of a trial.
pub(super) fn is_child() -> bool {
    std::env::var_os(IN_TRIAL).is_some()
}

/// Returns true if the member that reported `status` is healthy enough for the next member to restart.
pub(super) fn is_healthy(status: &revoada::Status, is_witness: bool) -> bool {
    let me = status.members.iter().find(|member| member.is_self);
    let has_replica = |role: Role, applied: u64| !role.is_replica() || applied > 0;
    status.quorum
        && me.is_some_and(|me| {
            (me.api_ready || is_witness) && has_replica(me.role, me.applied_index) && me.lag <= LAG_MAX
        })
}

/// Copies a staged binary next to the installed one, from where it can be run and renamed into place. The copy is
/// closed, because a file that is open for writing cannot be executed, and it outlives this process's `exec`.
pub(super) fn copy_beside_installed(staged: &Path) -> Result<TempPath> {
    let installed = installed_path()?;
    let dir = installed.parent().context("the binary has no directory")?;
    let copy = || {
        let file = tempfile::Builder::new().prefix(".engenho-").tempfile_in(dir)?;
        std::fs::copy(staged, file.path())?;
        file.as_file().sync_all()?;
        std::io::Result::Ok(file.into_temp_path())
    };
    copy().with_context(|| format!("failed to copy the binary into {}", dir.display()))
}

/// Replaces this process with the supervisor, after the member has stopped. `ticket` replaces a ticket that was read
/// from standard input.
pub fn exec_supervisor(candidate: &Path, data_dir: &Path, ticket: Option<String>) -> std::io::Error {
    let mut arguments = std::env::args_os();
    let mut command = Command::new(RUNNING);
    command.arg0(arguments.next().unwrap_or_default());
    command.arg(COMMAND).arg(candidate).arg(data_dir);
    command.args(arguments.filter(|argument| ticket.is_none() || argument != "-"));
    command.envs(ticket.map(|ticket| ("ENGENHO_TICKET", ticket))).exec()
}

/// Runs the supervisor. `arguments` is its whole command line.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let [name, _, candidate, data_dir, member_arguments @ ..] = arguments else {
        return ExitCode::from(2);
    };
    let Err(error) = supervise(name, Path::new(candidate), Path::new(data_dir), member_arguments);
    eprintln!("error: failed to restart after an upgrade: {error:#}\nhint: start the member again");
    ExitCode::FAILURE
}

fn supervise(name: &OsString, candidate: &Path, data_dir: &Path, arguments: &[OsString]) -> Result<Infallible> {
    let installed = installed_path()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let tried = runtime.block_on(engenho_host::systemd::with_watchdog(try_out(
        candidate, data_dir, arguments,
    )));
    let program = match tried.and_then(|()| install(candidate, &installed)) {
        Ok(()) => installed,
        Err(error) => {
            eprintln!("upgrade failed, starting the old binary again: {error:#}");
            // Ignore failures here, so that the old binary always starts.
            let _ = std::fs::remove_file(candidate);
            if let Some(attempt) = Attempt::read(data_dir) {
                let error = Some(format!("{error:#}"));
                let _ = Attempt { error, ..attempt }.write(data_dir);
            }
            if is_running(&installed) {
                installed
            } else {
                RUNNING.into()
            }
        }
    };
    Err(Command::new(program).arg0(name).args(arguments).exec().into())
}

/// Starts the candidate as the member, waits until it is healthy, and stops it.
async fn try_out(candidate: &Path, data_dir: &Path, arguments: &[OsString]) -> Result<()> {
    let mut command = tokio::process::Command::new(candidate);
    // The child stops when its standard input closes, so it cannot outlive the supervisor.
    let stop_flag = "--stop-with-stdin";
    command
        .args(arguments.iter().filter(|argument| *argument != stop_flag))
        .arg(stop_flag);
    command
        .env(IN_TRIAL, "1")
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::piped());
    let mut child = command.spawn().context("the new binary cannot be started")?;
    let stdin = child.stdin.take();
    let result = tokio::select! {
        status = child.wait() => Err(anyhow!("the new binary ended with {}", status?)),
        healthy = tokio::time::timeout(DEADLINE, until_healthy(data_dir)) => {
            healthy.map_err(|_| anyhow!("the new binary was not healthy within {} s", DEADLINE.as_secs()))
        }
    };
    drop(stdin);
    if tokio::time::timeout(STOP_DEADLINE, child.wait()).await.is_err() {
        child.kill().await?;
    }
    result
}

async fn until_healthy(data_dir: &Path) {
    let (client, mut in_a_row) = (Client::new(data_dir), 0);
    while in_a_row < HEALTHY_CHECKS {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let healthy = client.call(&GetStatus).await.is_ok_and(|status| {
            let mut members = status.cluster.members.iter();
            is_healthy(
                &status.cluster,
                members.any(|member| member.is_self && member.api.is_empty()),
            )
        });
        in_a_row = if healthy { in_a_row + 1 } else { 0 };
    }
}

/// Returns whether the file at `path` is the running binary. Members on one machine can share a path.
fn is_running(path: &Path) -> bool {
    let inode = |path: &Path| path.metadata().map(|metadata| (metadata.dev(), metadata.ino())).ok();
    inode(path) == inode(Path::new(RUNNING))
}

/// Renames the candidate into place, and keeps the old binary as `NAME.previous`.
fn install(candidate: &Path, installed: &Path) -> Result<()> {
    let previous = previous_path(installed);
    if is_running(installed) {
        // Best effort: some file systems do not support hard links.
        let _ = std::fs::remove_file(&previous);
        let _ = std::fs::hard_link(installed, &previous);
    }
    std::fs::rename(candidate, installed).with_context(|| format!("failed to replace {}", installed.display()))?;
    // The binary is in place even if this fails.
    if let Err(error) = file::sync_directory(&installed.with_file_name("")) {
        eprintln!("failed to sync the directory of {}: {error}", installed.display());
    }
    Ok(())
}
