//! Supervised tasks and their timer. A member never looks healthy while one of its tasks is dead.

use std::sync::Arc;
use std::time::Duration;

use foundation::task::{self, Task};
use foundation::tick;
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep};
use tokio_util::context::TokioContext;
use tokio_util::task::TaskTracker;

use super::{Member, Shared};

/// The runtime, tracker and time origin of a member's tasks.
pub(crate) struct Tasks {
    pub(super) started: Instant,
    /// The runtime on which the member was started. It runs Raft and revoada's own tasks, whoever starts them.
    runtime: Handle,
    /// Shutdown waits for these tasks.
    pub(super) tracker: TaskTracker,
}

impl Tasks {
    pub(super) fn on_current_runtime() -> Self {
        Self {
            started: Instant::now(),
            runtime: Handle::current(),
            tracker: TaskTracker::new(),
        }
    }
}

impl Shared {
    /// Spawns a critical task on the member's runtime.
    pub(crate) fn spawn(self: &Arc<Self>, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        self.run(task::critical(name, future));
    }

    /// [`Member::run`] on the member's runtime.
    pub(super) fn run(self: &Arc<Self>, task: Task<()>) {
        self.run_on(&self.tasks.runtime, task);
    }

    fn run_on(self: &Arc<Self>, runtime: &Handle, task: Task<()>) {
        let shared = Arc::clone(self);
        task.reporting_to(Arc::new(move |name: &'static str| shared.halt(panicked(name))))
            .spawn_tracked_on(&self.tasks.tracker, runtime);
    }

    /// Halts the member because the task `name` has returned, unless the member is stopping.
    pub(super) fn report_exit(&self, name: &str) {
        if !self.stop.is_cancelled() {
            self.halt(format!(
                "the task \"{name}\" exited: start the member again, and report the error in its log"
            ));
        }
    }

    /// Makes the tasks that `work` spawns run on the member's runtime.
    pub(crate) fn on_own_runtime<F: Future>(&self, work: F) -> TokioContext<F> {
        TokioContext::new(work, self.tasks.runtime.clone())
    }

    /// See [`Member::tick`].
    pub(crate) fn tick(&self, period: Duration) -> Sleep {
        let origin = tick::origin().unwrap_or(self.tasks.started);
        tokio::time::sleep_until(tick::first_after(origin, Instant::now(), period))
    }
}

fn panicked(name: &str) -> String {
    format!("the task \"{name}\" panicked: start the member again, and report the panic in its log")
}

impl Member {
    /// Spawns `task` on the caller's runtime. A critical failure halts the member. The task must exit when the stop
    /// token is cancelled, and [`Member::shutdown`] waits for that.
    pub fn run(&self, task: Task<()>) {
        self.shared.run_on(&Handle::current(), task);
    }

    /// Shorthand for [`Member::run`] with a critical task.
    pub fn supervise(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.run(task::critical(name, task));
    }

    /// Sleeps until the next multiple of `period` on the [shared timer](foundation::tick). In simulated time, the
    /// multiples count from this member's start.
    pub fn tick(&self, period: Duration) -> Sleep {
        self.shared.tick(period)
    }

    /// Halts the member because the application cannot go on. `reason` tells the operator what to do.
    pub fn halt(&self, reason: String) {
        self.shared.halt(reason);
    }

    /// Halts the member because a task supervised elsewhere has panicked.
    pub fn report_panic(&self, name: &str) {
        self.shared.halt(panicked(name));
    }
}
