//! Timeout filter: bounds every request that is not long-running.

use std::time::Duration;

use http::{Response, StatusCode, header};
use serde_json::Value;

use super::Scope;
use crate::protocol::body::Body;
use crate::protocol::options;
use crate::protocol::respond::text;
use crate::protocol::status::Status;

/// Returns the request's timeout.
pub(super) fn of(scope: &Scope<'_>) -> Result<Duration, Status> {
    let timeout_max = scope.server.deps.options.request_timeout;
    if scope.is_long_running {
        return Ok(timeout_max);
    }
    let requested = options::request_timeout(&scope.info.query)?;
    Ok(requested.map_or(timeout_max, |timeout| timeout.min(timeout_max)))
}

/// Runs the rest of the chain. Returns `None` if the request times out.
pub(super) async fn bound<T>(scope: &Scope<'_>, timeout: Duration, next: impl Future<Output = T>) -> Option<T> {
    if scope.is_long_running {
        return Some(next.await);
    }
    // The deadline goes first, because it also ends a call to a webhook, whose error would hide the cause.
    let finished = tokio::select! {
        biased;
        () = tokio::time::sleep_until(scope.started + timeout) => None,
        finished = next => Some(finished),
    };
    if finished.is_none() {
        scope
            .server
            .metrics
            .terminated(&scope.labels, StatusCode::GATEWAY_TIMEOUT);
    }
    finished
}

/// Returns the 504 of a request that timed out. It has no `Retry-After`, because the request may have been executed.
pub(super) fn timed_out() -> Response<Body> {
    let status = Status::allotted_timeout();
    let mut value = status.to_value();
    if let Value::Object(map) = &mut value {
        // Upstream's timeout response has neither `apiVersion` nor `kind`.
        map.remove("kind");
        map.remove("apiVersion");
    }
    let mut response = text(StatusCode::GATEWAY_TIMEOUT, format!("{value}\n"));
    response.headers_mut().remove(header::RETRY_AFTER);
    response
}
