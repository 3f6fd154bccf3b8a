//! Calls of the kernel that may take a while, off the threads that serve others.

use crate::VolumeError;

/// Runs `work` on a thread for blocking calls. It is carried through even if nobody waits for the answer.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, VolumeError> + Send + 'static,
) -> Result<T, VolumeError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Err(VolumeError::Stopped),
    }
}
