//! Named tasks with a failure policy. Clippy forbids every other way to spawn a task or a thread.
//!
//! | Policy | Use | After a panic |
//! |---|---|---|
//! | [`critical`] | A long-lived task that owns state which cannot be rebuilt | The process's [failure handler](set_failure_handler) ends it |
//! | [`restarting`] | A long-lived loop that can start afresh | It starts again after a backoff. If it keeps failing, it counts as critical |
//! | [`isolated`] | One connection, request, pod or job | Only that work fails |
//!
//! Every panic is logged with the task's name and [counted](panic_counts). The `JoinHandle` reports it as usual.

mod failure;
mod threads;

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Backoff;
use failure::Policy;
pub use failure::{FAIL_TASK_VARIABLE, FailureHandler, panic_counts, set_failure_handler};
pub use threads::{Thread, ThreadPool};

const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Consecutive restarts after which the next panic is critical.
const RESTARTS_MAX: u32 = 10;
/// A run of this length makes earlier panics no longer count.
const STABLE_RUN: Duration = Duration::from_secs(60);

/// A task that has not been spawned yet.
///
/// The future is boxed, so Tokio's task code is compiled once for each output type instead of for each call site.
#[must_use = "a task does nothing until it is spawned"]
pub struct Task<T> {
    name: &'static str,
    policy: Policy,
    future: BoxFuture<'static, T>,
}

/// Returns a long-lived task without which the process must not go on.
pub fn critical<T: Send + 'static>(name: &'static str, future: impl Future<Output = T> + Send + 'static) -> Task<T> {
    Task::new(name, Policy::Critical(None), Box::pin(future))
}

/// Returns a task whose panic fails only its own work.
pub fn isolated<T: Send + 'static>(name: &'static str, future: impl Future<Output = T> + Send + 'static) -> Task<T> {
    Task::new(name, Policy::Isolated, Box::pin(future))
}

/// Returns a long-lived task that calls `start` again after a panic. It ends when a run returns, so a run must itself
/// watch `stop`, which only prevents restarts.
pub fn restarting<F: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    stop: CancellationToken,
    mut start: impl FnMut() -> F + Send + 'static,
) -> Task<()> {
    let runs = restart_loop(name, stop, Box::new(move || Box::pin(start())));
    Task::new(name, Policy::Restarting(None), Box::pin(runs))
}

/// [`restarting`] for a run that does not watch `stop`. It is dropped when `stop` is cancelled.
pub fn restarting_until<F: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    stop: CancellationToken,
    mut start: impl FnMut() -> F + Send + 'static,
) -> Task<()> {
    restarting(name, stop.clone(), move || {
        stop.clone().run_until_cancelled_owned(Box::pin(start())).map(drop)
    })
}

async fn restart_loop(
    name: &'static str,
    stop: CancellationToken,
    mut start: Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>,
) {
    let mut backoff = RESTART_BACKOFF;
    let mut is_first = true;
    loop {
        let started = Instant::now();
        let run = async {
            if std::mem::take(&mut is_first) {
                failure::announce(name, "restarting");
            }
            start().await;
        };
        let Err(panic) = AssertUnwindSafe(run).catch_unwind().await else {
            return;
        };
        if started.elapsed() >= STABLE_RUN {
            backoff.reset();
        }
        if backoff.failures() >= RESTARTS_MAX {
            resume_unwind(panic);
        }
        failure::record(name, &*panic);
        let delay = tokio::time::sleep(backoff.next_delay());
        if stop.run_until_cancelled(delay).await.is_none() {
            return;
        }
        tracing::warn!(task = name, "restarting task");
    }
}

#[allow(clippy::disallowed_methods, reason = "this is the one place that spawns tasks")]
impl<T: Send + 'static> Task<T> {
    fn new(name: &'static str, policy: Policy, future: BoxFuture<'static, T>) -> Self {
        Self { name, policy, future }
    }

    /// Sends a critical failure to `handler` instead of the process's handler. The simulation needs this, because it
    /// runs many members in one process. It has no effect on an isolated task.
    pub fn reporting_to(self, handler: FailureHandler) -> Self {
        let policy = self.policy.reporting_to(handler);
        Self { policy, ..self }
    }

    /// Spawns the task on the current runtime.
    pub fn spawn(self) -> JoinHandle<T> {
        tokio::spawn(self.supervised())
    }

    /// Spawns the task on `runtime`.
    pub fn spawn_on(self, runtime: &Handle) -> JoinHandle<T> {
        runtime.spawn(self.supervised())
    }

    /// Spawns the task on the current runtime, and makes `tracker` wait for it.
    pub fn spawn_tracked(self, tracker: &TaskTracker) -> JoinHandle<T> {
        tracker.spawn(self.supervised())
    }

    /// Spawns the task on `runtime`, and makes `tracker` wait for it.
    pub fn spawn_tracked_on(self, tracker: &TaskTracker, runtime: &Handle) -> JoinHandle<T> {
        tracker.spawn_on(self.supervised(), runtime)
    }

    /// Spawns the task into `set`, which aborts it when dropped.
    pub fn spawn_in(self, set: &mut JoinSet<T>) -> AbortHandle {
        set.spawn(self.supervised())
    }

    async fn supervised(self) -> T {
        let Self { name, policy, future } = self;
        let run = async {
            policy.announce(name);
            future.await
        };
        match AssertUnwindSafe(run).catch_unwind().await {
            Ok(output) => output,
            Err(panic) => policy.fail(name, panic),
        }
    }
}

#[cfg(test)]
mod tests;
