//! The async runtime and the signals of a command, and the end of a member's process.

use std::path::Path;

use tokio::signal::unix::{SignalKind, signal};

use crate::output::CommandError;

/// Variable with the exit status of a member that is no longer admitted. The systemd unit sets it, and names the same
/// status in `RestartPreventExitStatus`.
pub const REMOVED_EXIT_STATUS: &str = "ENGENHO_REMOVED_EXIT_STATUS";

/// Runs a client command on a single-threaded runtime, which is enough because the command only waits for I/O.
pub fn block_on(command: impl Future<Output = Result<(), CommandError>>) -> Result<(), CommandError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        CommandError::failed(
            format!("failed to start the async runtime: {error}"),
            "check the open file limit (`ulimit -n`) and available memory",
        )
    })?;
    runtime.block_on(command)
}

pub fn listen(kind: SignalKind) -> Result<tokio::signal::unix::Signal, CommandError> {
    signal(kind).map_err(|error| {
        CommandError::failed(
            format!("failed to install a signal handler: {error}"),
            "check the open file limit (`ulimit -n`) and available memory",
        )
    })
}

/// Waits up to a minute until no member holds the data directory. Returns false if one still does.
pub fn wait_for_exit(data_dir: &Path) -> bool {
    let Ok(lock) = std::fs::File::open(data_dir.join("lock")) else {
        return true;
    };
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while matches!(lock.try_lock(), Err(std::fs::TryLockError::WouldBlock)) {
        if std::time::Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    true
}
