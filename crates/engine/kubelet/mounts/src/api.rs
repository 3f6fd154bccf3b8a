//! Timeout wrapper for API server requests.

use std::future::Future;
use std::time::Duration;

use tokio::time::timeout;

use crate::VolumeError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Awaits an API request with a timeout.
pub(crate) async fn with_timeout<T>(
    request: impl Future<Output = engenho_client::Result<T>>,
) -> Result<T, VolumeError> {
    match timeout(REQUEST_TIMEOUT, request).await {
        Ok(answer) => answer.map_err(VolumeError::from),
        Err(_) => Err(VolumeError::Timeout(format!(
            "API server request timed out after {REQUEST_TIMEOUT:?}"
        ))),
    }
}
