//! Refusal of requests that a gateway has sent to an outside name, and that a router, CDN or tunnel has brought back.
//!
//! Such a request has the address of a node or a proxy, with which it would pass source ranges.

use std::net::SocketAddr;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::proxy::Client;
use crate::proxy::headers::{CDN_LOOP, VIA, tokens};
use crate::proxy::reply::Refusal;
use crate::tables::perimeter::Perimeter;

/// In the refusal, the cluster's mark and the address of the frontend that got the request.
const RETURNED: HeaderName = HeaderName::from_static("x-engenho-returned");
const SENT_FROM: HeaderName = HeaderName::from_static("x-sent-from");

pub(crate) fn check(
    perimeter: &Perimeter,
    client: &Client,
    is_vouched: bool,
    headers: &HeaderMap,
) -> Result<(), Refusal> {
    if client.destination.is_some() {
        return Ok(());
    }
    let mut marks = tokens(headers, &VIA).chain(tokens(headers, &CDN_LOOP)).peekable();
    if marks.peek().is_some()
        && let Some(mark) = &*perimeter.mark.load()
        && marks.any(|found| found == mark.as_bytes())
    {
        let mut refusal = Refusal::new(
            StatusCode::LOOP_DETECTED,
            "the outside name leads back to the gateway; name a Service instead",
        );
        let place = format!("{} {}", mark.to_str().unwrap_or_default(), client.socket.address);
        if let Ok(place) = HeaderValue::try_from(place) {
            refusal.reply = refusal.reply.with_header(RETURNED, place);
        }
        return Err(refusal);
    }
    // The forward authentication of ingress-nginx or of another gateway. Without its claims, the server would apply
    // the policy of its own sign-in page, which admits everybody.
    if !is_vouched && headers.contains_key(SENT_FROM) && headers.contains_key("x-original-url") {
        return Err(Refusal::new(
            StatusCode::BAD_REQUEST,
            "only trusted proxies may send authentication requests; set proxy-real-ip-cidr and use-forwarded-headers",
        ));
    }
    Ok(())
}

/// Returns the address of the frontend if a response is this cluster's refusal.
pub(crate) fn returned_to(perimeter: &Perimeter, response: &HeaderMap) -> Option<SocketAddr> {
    let (mark, address) = response.get(RETURNED)?.to_str().ok()?.split_once(' ')?;
    address
        .parse()
        .ok()
        .filter(|_| perimeter.mark.load().as_deref().is_some_and(|own| own == mark))
}
