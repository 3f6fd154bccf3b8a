//! Metrics filter: counts requests and their latency.

use http::{Request, Response};
use http_body::Body as _;

use super::{RequestStats, Scope};
use crate::protocol::body::{self, Body};
use crate::protocol::status::Status;
use crate::storage::Fence;

/// Counts the request if it comes from a built-in controller.
pub(super) fn begin(scope: &Scope<'_>, request: &Request<Body>) {
    if request.extensions().get::<Fence>().is_some() {
        scope.server.metrics.own_request(&scope.labels);
    }
}

/// Counts a long-running request as in flight until its response body ends. Watches count themselves.
pub(super) async fn track_long_running(
    scope: &Scope<'_>,
    next: impl Future<Output = Result<Response<Body>, Status>>,
) -> Result<Response<Body>, Status> {
    if !scope.is_long_running || scope.is_watch() {
        return next.await;
    }
    let in_flight = scope.server.metrics.start_long(&scope.labels);
    Ok(next.await?.map(|inner| body::until_dropped(inner, in_flight)))
}

/// Records the response.
pub(super) fn finish(scope: &Scope<'_>, stats: &RequestStats, response: &Response<Body>) {
    let (metrics, info, code) = (&scope.server.metrics, &scope.info, response.status());
    if code.is_server_error() {
        tracing::info!(
            verb = info.verb,
            path = info.path,
            code = code.as_u16(),
            "API request failed with a server error"
        );
    }
    if stats.is_dropped {
        metrics.terminated(&scope.labels, code);
    }
    let bytes = response.body().size_hint().exact();
    metrics.finish(&scope.labels, code, scope.started.elapsed(), stats.queued, bytes);
}
