//! Requests that the gateway makes on behalf of a client's: for authentication, and for error pages.

use engenho_gateway_config::{ErrorPages, Timeouts};
use http::header::{CONTENT_LENGTH, EXPECT, TE, TRAILER};
use http::request::Parts;
use http::{Request, Response};

use super::backend::Destination;
use super::variables::Variables;
use crate::proxy::Client;
use crate::proxy::body::{Download, Upload};
use crate::proxy::repeats;
use crate::proxy::reply::Refusal;
use crate::proxy::upstream::Call;

/// Returns `GET /` with the headers of a request, except those about its body.
pub(crate) fn like(head: &Parts) -> Parts {
    let (mut new, ()) = Request::new(()).into_parts();
    new.headers.clone_from(&head.headers);
    for name in [CONTENT_LENGTH, EXPECT, TE, TRAILER] {
        new.headers.remove(name);
    }
    new
}

/// Returns the request for an error page, without `X-Code`.
pub(crate) fn for_error_page(
    pages: &ErrorPages,
    variables: &mut Variables<'_>,
    head: &Parts,
) -> Result<Parts, Refusal> {
    let mut new = like(head);
    for (name, value) in [
        ("x-format", "$http_accept"),
        ("x-original-uri", "$request_uri"),
        ("x-request-id", "$req_id"),
    ] {
        variables.set(&mut new.headers, name, &value.into(), head)?;
    }
    for (name, value) in &pages.headers {
        variables.set(&mut new.headers, name, value, head)?;
    }
    Ok(new)
}

pub(crate) async fn send(
    client: &Client,
    destination: Destination,
    head: Parts,
) -> Result<Response<Download>, Refusal> {
    let mut call = Call {
        pool: &client.worker.pool,
        backend: &destination.backend,
        dialer: destination.dialer,
        timeouts: Timeouts::default(),
        retry: None,
        next_upstream: &repeats::DEFAULT,
        preferred: None,
        endpoint: None,
    };
    Box::pin(call.send(&mut Request::from_parts(head, Upload::default()))).await
}
