//! One HTTP request: its response from [`route`], and its entry in the counters and the access log.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use http::header::{CONNECTION, CONTENT_TYPE};
use http::{HeaderValue, Request, Response, StatusCode, Version};
use hyper::body::Incoming;

use super::OpenRequest;
use super::body::Download;
use super::route::{self, Outcome};
use crate::access_log::{Record, RequestLine};

/// Returns the response to a request.
pub(super) async fn handle(
    mut open: OpenRequest,
    request: Request<Incoming>,
) -> Result<Response<Download>, Infallible> {
    let (client, started) = (&open.client, Instant::now());
    let (shared, (head, body)) = (&client.worker.shared, request.into_parts());
    let line = shared.access_log.load().as_ref().map(|_| RequestLine::of(&head));
    let is_http1 = head.version != Version::HTTP_2;
    let is_grpc = !is_http1
        && head
            .headers
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    let mut outcome = Outcome::new(client.address, is_grpc);
    let routed = route::serve(client, head, body, &mut outcome).await;
    let mut response = routed.unwrap_or_else(|refusal| outcome.refuse(refusal));
    let (status, took) = (response.status(), started.elapsed());
    let is_malformed = status == StatusCode::BAD_REQUEST && outcome.error.is_some();
    if is_http1 && status != StatusCode::SWITCHING_PROTOCOLS && (is_malformed || client.must_close()) {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    outcome
        .route
        .as_ref()
        .map_or(&shared.unrouted, |route| &route.stats)
        .response(status.as_u16(), took);
    if let (Some(line), Some(log)) = (line, &*shared.access_log.load()) {
        log.write(Record {
            route: outcome.route.map(|route| Arc::clone(&route.name)).unwrap_or_default(),
            client: outcome.client,
            request: Some(line),
            status: Some(status.as_u16()),
            endpoint: outcome.endpoint,
            duration_ms: took.as_micros() as f64 / 1_000.0,
            error: outcome.error,
        });
    }
    open.is_answered = true;
    response.body_mut().open = Some(open);
    Ok(response)
}
