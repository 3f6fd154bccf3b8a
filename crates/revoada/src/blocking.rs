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
