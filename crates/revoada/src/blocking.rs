//! `spawn_blocking` wrapper that runs the work inline on a single-threaded runtime.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinError;

/// Runs blocking `work` and returns its result. On a single-threaded runtime it runs immediately on this thread,
/// because tests and simulations choose that runtime to be deterministic.
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await
}

/// [`run`] for a caller that has no use for a `JoinError`: a panic continues in the calling task, whose failure policy
/// then applies. Returns `None` if the runtime is shutting down.
pub(crate) async fn run_unwinding<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    match run(work).await {
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        result => result.ok(),
    }
}

#[cfg(test)]
mod tests {
    use foundation::task;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn panic_of_blocking_work_fails_the_calling_task() {
        assert_eq!(run_unwinding(|| 7).await, Some(7));
        let caller = task::isolated("caller", run_unwinding::<()>(|| panic!("on purpose")));
        assert!(caller.spawn().await.unwrap_err().is_panic());
    }
}
