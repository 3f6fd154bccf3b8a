//! API Priority and Fairness (APF) filter: a request waits for its seats, or gets a 429.

use std::time::Duration;

use http::{HeaderValue, Request, Response, StatusCode, header};
use tokio::time::Instant;

use super::{RequestStats, Scope};
use crate::authorizer::Identity;
use crate::flowcontrol::{Limits, SeatOutcome, Seats};
use crate::protocol::body::Body;
use crate::protocol::request::RequestInfo;
use crate::protocol::respond;
use crate::storage::Fence;

/// A request waits in a queue for at most this fraction of its timeout.
const QUEUE_PART: u32 = 4;

/// Returns the request's seats, or the 429 response. Watches are the only long-running requests that need seats.
pub(super) async fn enter(
    scope: &Scope<'_>,
    user: &Identity,
    limits: Limits,
    timeout: Duration,
    stats: &mut RequestStats,
) -> Result<Option<Seats>, Response<Body>> {
    if (scope.is_long_running && !scope.is_watch()) || scope.server.deps.options.max_in_flight.is_some() {
        return Ok(None);
    }
    let (server, info) = (scope.server, &scope.info);
    let max_wait = (timeout / QUEUE_PART).saturating_sub(scope.started.elapsed());
    let classification = server.flowcontrol.classify(info, user, limits);
    stats.classification = Some(classification.clone());
    let queued = Instant::now();
    match server
        .flowcontrol
        .enter(info, user, &classification, limits, max_wait)
        .await
    {
        SeatOutcome::Granted(seats, waited) => {
            stats.queued = waited;
            server.metrics.filter("priorityandfairness", queued.elapsed());
            Ok(Some(seats))
        }
        SeatOutcome::Rejected(retry_after_s) => {
            stats.is_dropped = true;
            let message = "Too many requests, please try again later.";
            let mut response = respond::text_error(StatusCode::TOO_MANY_REQUESTS, message);
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, HeaderValue::from(retry_after_s));
            Err(response)
        }
    }
}

/// Returns the way in which APF limits a request. Health checks are exempt, and so are built-in controllers, the only
/// callers that can set a `Fence`.
pub(super) fn limits(info: &RequestInfo, request: &Request<Body>) -> Limits {
    if request.extensions().get::<Fence>().is_some() {
        return Limits::Internal;
    }
    let first = info.path.split('/').nth(1);
    if !info.resource_request && matches!(first, Some("healthz" | "livez" | "readyz")) {
        return Limits::Health;
    }
    Limits::Configured
}
