//! The lifetime of a server that a test starts: it ends on a signal, or when the test is gone.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, getppid};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The variable in which the scripts pass on their parent, which may end while this binary is still loading.
pub(super) const PARENT: &str = "ENGENHO_ENVTEST_PARENT";
/// Interval between checks of the parent. The kernel's parent-death signal follows a thread, and Go ends threads.
const PARENT_CHECK: Duration = Duration::from_millis(100);
/// Start of the name of each directory that envtest creates, and removes unless it is killed.
const TEMPORARY_PREFIX: &str = "k8s_test_framework_";

/// The reason that a server ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Signalled,
    /// The process that started the server has ended.
    Orphaned,
}

/// The events that end a server.
pub(super) struct Lifetime {
    parent: Option<Pid>,
    terminate: Signal,
    interrupt: Signal,
}

impl Lifetime {
    /// Completes when the server must end.
    pub(crate) async fn end(&mut self) -> End {
        while getppid() == self.parent {
            tokio::select! {
                _ = self.terminate.recv() => return End::Signalled,
                _ = self.interrupt.recv() => return End::Signalled,
                () = tokio::time::sleep(PARENT_CHECK) => {}
            }
        }
        End::Orphaned
    }
}

/// Runs a server on `threads` threads. Its tasks are abandoned when it returns.
pub(super) fn run<T>(threads: usize, server: impl AsyncFnOnce(Lifetime) -> Result<T>) -> Result<T> {
    let given = std::env::var(PARENT).ok().and_then(|text| text.parse::<i32>().ok());
    let parent = given.filter(|pid| *pid > 0).map_or_else(getppid, Pid::from_raw);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build();
    let runtime = runtime.context("failed to start a thread; check the process limit (`ulimit -u`)")?;
    let result = runtime.block_on(async {
        let lifetime = Lifetime {
            parent,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        };
        Box::pin(server(lifetime)).await
    });
    runtime.shutdown_background();
    result
}

/// Removes a directory if envtest created it. One that the test chose stays.
pub(super) fn remove_if_temporary(dir: &Path) {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let digits = name.strip_prefix(TEMPORARY_PREFIX);
    if digits.is_some_and(|digits| digits.parse::<u64>().is_ok())
        && dir.parent() == Some(std::env::temp_dir().as_path())
        && let Err(error) = std::fs::remove_dir_all(dir)
    {
        tracing::warn!(dir = %dir.display(), %error, "failed to remove the ended test's directory");
    }
}
