//! Failure policies, the process's failure handler, panic counts and fault injection.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;

/// The environment variable that names a long-lived task which is to panic when it starts. It tests failure policies.
pub const FAIL_TASK_VARIABLE: &str = "ENGENHO_FAIL_TASK";

/// Receives the name of a critical task that has panicked.
pub type FailureHandler = Arc<dyn Fn(&'static str) + Send + Sync>;

// Like the panic hook, these belong to the process.
static HANDLER: Mutex<Option<FailureHandler>> = Mutex::new(None);
static PANICS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());
static FAIL_TASK: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(FAIL_TASK_VARIABLE).ok());

/// Sets the process's response to the panic of a critical task, and returns the previous one. The handler must make the
/// process exit. Without one, as in the tests of a library, the panic is only logged.
pub fn set_failure_handler(handler: FailureHandler) -> Option<FailureHandler> {
    HANDLER.lock().replace(handler)
}

/// Returns the number of panics in this process by task name.
pub fn panic_counts() -> Vec<(&'static str, u64)> {
    PANICS.lock().iter().map(|(name, count)| (*name, *count)).collect()
}

/// The response to a panic that ends a task. A handler overrides the process's.
pub(super) enum Policy {
    Critical(Option<FailureHandler>),
    /// Such a task ends with a panic only after its last restart.
    Restarting(Option<FailureHandler>),
    Isolated,
}

impl Policy {
    pub(super) fn reporting_to(self, handler: FailureHandler) -> Self {
        match self {
            Self::Critical(_) => Self::Critical(Some(handler)),
            Self::Restarting(_) => Self::Restarting(Some(handler)),
            Self::Isolated => Self::Isolated,
        }
    }

    /// A restarting task announces itself inside its first run.
    pub(super) fn announce(&self, name: &'static str) {
        if matches!(self, Self::Critical(_)) {
            announce(name, "critical");
        }
    }

    /// Reports the panic, and resumes it for the task's `JoinHandle`.
    pub(super) fn fail(&self, name: &'static str, panic: Box<dyn Any + Send>) -> ! {
        record(name, &*panic);
        if let Self::Critical(own) | Self::Restarting(own) = self {
            let handler = own.clone().or_else(|| HANDLER.lock().clone());
            if let Some(handler) = handler {
                handler(name);
            }
        }
        std::panic::resume_unwind(panic)
    }
}

/// Logs the start of a long-lived task, and panics if [`FAIL_TASK_VARIABLE`] names it.
pub(super) fn announce(name: &'static str, policy: &'static str) {
    tracing::debug!(task = name, policy, "task started");
    if FAIL_TASK.as_deref() == Some(name) {
        panic!("{FAIL_TASK_VARIABLE} names this task");
    }
}

pub(super) fn record(name: &'static str, panic: &(dyn Any + Send)) {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let cause = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    *PANICS.lock().entry(name).or_default() += 1;
    tracing::error!(task = name, cause, "task panicked");
}
