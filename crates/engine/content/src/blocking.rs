//! Cancellable blocking work, off the async worker threads.

use foundation::sync::try_blocking;
use tokio_util::sync::CancellationToken;

use crate::error::ContentError;

/// Runs `work` on the blocking pool. Dropping the future cancels the token that `work` receives.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce(&CancellationToken) -> Result<T, ContentError> + Send + 'static,
) -> Result<T, ContentError> {
    let stop = CancellationToken::new();
    let _stop_when_dropped = stop.clone().drop_guard();
    try_blocking(
        move || work(&stop),
        |error| ContentError::Interrupted(error.to_string()),
    )
    .await
}
