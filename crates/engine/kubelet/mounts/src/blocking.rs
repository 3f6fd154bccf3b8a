//! Blocking system calls, off the async worker threads.

use crate::VolumeError;

/// Runs `work` with [`engenho_sync::run_blocking`]. It completes even if the future is dropped.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, VolumeError> + Send + 'static,
) -> Result<T, VolumeError> {
    let done = engenho_sync::run_blocking(work).await;
    done.unwrap_or(Err(VolumeError::Stopped))
}
