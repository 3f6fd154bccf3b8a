//! Requests to the API server, none of which waits for ever.

use std::future::Future;
use std::time::Duration;

use tokio::time::timeout;

use crate::VolumeError;

const ANSWER_MAX: Duration = Duration::from_secs(10);

/// The answer of a request, in time.
pub(crate) async fn ask<T>(request: impl Future<Output = Result<T, kube::Error>>) -> Result<T, VolumeError> {
    match timeout(ANSWER_MAX, request).await {
        Ok(answer) => answer.map_err(VolumeError::from),
        Err(_) => Err(VolumeError::Timeout(format!(
            "the API server does not answer within {ANSWER_MAX:?}"
        ))),
    }
}
