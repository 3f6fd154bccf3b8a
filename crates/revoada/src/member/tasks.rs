//! Supervised tasks. A member never looks healthy while one of its tasks is dead.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;

use super::{Member, Shared};

impl Shared {
    /// Spawns a task that shutdown waits for. If it panics, the member halts with the task's name.
    pub(crate) fn spawn(self: &Arc<Self>, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let (shared, task) = (Arc::clone(self), Box::pin(task));
        self.tasks.spawn(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                shared.halt(panicked(name));
            }
        });
    }
}

fn panicked(name: &str) -> String {
    format!("the task \"{name}\" panicked: start the member again, and report the panic in its log")
}

impl Member {
    /// Spawns a critical task. If it panics, the member halts. It must exit when the stop token is cancelled, and
    /// [`Member::shutdown`] waits for that.
    pub fn supervise(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.spawn(name, task);
    }

    /// Halts the member because a task supervised elsewhere has panicked.
    pub fn report_panic(&self, name: &str) {
        self.shared.halt(panicked(name));
    }
}
