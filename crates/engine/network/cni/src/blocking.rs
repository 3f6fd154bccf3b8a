//! Blocking file, lock and netlink operations, off the async worker threads.

use crate::error::Error;

/// Runs `work` with [`foundation::sync::run_blocking`].
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let done = foundation::sync::run_blocking(work).await;
    done.unwrap_or_else(|| Err(Error::NotReady("the process is shutting down".to_owned())))
}
