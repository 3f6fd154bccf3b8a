//! The headers that a proxy must check, remove or add (RFC 9110, section 7.6).

use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version};

use super::reply::Refusal;
use super::{Client, claims};

pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const FORWARDED_SCHEME: HeaderName = HeaderName::from_static("x-forwarded-scheme");
const SCHEME: HeaderName = HeaderName::from_static("x-scheme");
const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// The number of times that a request has left for a server outside the cluster. Routes cannot change it.
pub(crate) const HOPS: HeaderName = HeaderName::from_static("x-engenho-hops");
/// The mark of the cluster that last sent a request to an outside server.
pub(crate) const VIA: HeaderName = HeaderName::from_static("x-engenho-via");
/// The marks of all clusters and CDNs that a request has left (RFC 8586). Proxies that drop unknown headers may keep it.
pub(crate) const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");
/// The number of headers that [`forward`] sets.
pub(crate) const FORWARDED_COUNT: usize = 6;

/// Rejects requests that another server could read differently, and returns the authority.
pub(crate) fn validate(head: &Parts) -> Result<Authority, Refusal> {
    let bad = |reason| Refusal::new(StatusCode::BAD_REQUEST, reason);
    if head.method == Method::CONNECT {
        return Err(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported"));
    }
    if !head.uri.path().starts_with('/') {
        return Err(bad("the path must begin with a slash"));
    }
    let mut codings = head.headers.get_all(TRANSFER_ENCODING).iter();
    if codings
        .next()
        .is_some_and(|first| !first.as_bytes().eq_ignore_ascii_case(b"chunked") || codings.next().is_some())
    {
        return Err(bad("the only supported Transfer-Encoding is chunked"));
    }
    let mut hosts = head.headers.get_all(HOST).iter();
    let host = hosts.next().map(|host| Authority::try_from(host.as_bytes()));
    let host = host.transpose().map_err(|_| bad("the Host header is invalid"))?;
    let authority = match (head.uri.authority(), host) {
        _ if hosts.next().is_some() => return Err(bad("the request has several Host headers")),
        (Some(target), Some(host)) if *target != host => {
            return Err(bad("the Host header differs from the request's authority"));
        }
        (Some(target), _) => target.clone(),
        (None, Some(host)) => host,
        (None, None) if head.version == Version::HTTP_10 => Authority::from_static("localhost"),
        (None, None) => return Err(bad("the request has no Host header")),
    };
    let port = authority
        .as_str()
        .strip_prefix(authority.host())
        .map(|port| port.trim_start_matches(':'));
    match port.is_some_and(|port| port.bytes().all(|digit| digit.is_ascii_digit())) && !authority.as_str().contains('@')
    {
        true => Ok(authority),
        false => Err(bad("the Host header is invalid")),
    }
}

/// Returns the items of a header whose value is a list.
pub(crate) fn tokens<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    headers
        .get_all(name)
        .into_iter()
        .flat_map(|value| items(value.as_bytes()))
}

/// Splits one value at its commas.
pub(crate) fn items(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

pub(crate) fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    tokens(headers, name).any(|found| found.eq_ignore_ascii_case(token.as_bytes()))
}

/// Returns the protocol that an HTTP/1.1 request asks to switch to. h2c is ignored, because requests inside it would
/// bypass the routes.
pub(crate) fn upgrade(head: &Parts) -> Option<HeaderValue> {
    let protocol = head.headers.get(UPGRADE).filter(|_| head.version == Version::HTTP_11)?;
    let is_http = tokens(&head.headers, &UPGRADE).any(|token| {
        matches!(
            token.to_ascii_lowercase()[..],
            [b'h', b'2', ..] | [b'h', b't', b't', b'p', ..]
        )
    });
    (has_token(&head.headers, &CONNECTION, "upgrade") && !is_http).then(|| protocol.clone())
}

pub(crate) fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection" | "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade" | "http2-settings"
    )
}

/// Removes the headers that apply to one connection only.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    // Most messages have none or one of them, so one pass over the names is cheaper than a lookup of each.
    let mut names: Vec<HeaderName> = headers.keys().filter(|name| is_hop_by_hop(name)).cloned().collect();
    if names.is_empty() {
        return;
    }
    let listed = tokens(headers, &CONNECTION).filter(|token| !token.eq_ignore_ascii_case(b"keep-alive"));
    names.extend(listed.filter_map(|token| HeaderName::from_bytes(token).ok()));
    for name in names {
        headers.remove(name);
    }
}

/// Turns a backend's headers into those for the client.
pub(crate) fn clean_response(headers: &mut HeaderMap) {
    if headers.keys().any(is_hop_by_hop) {
        // With both, the body was read as chunks, and the length may be wrong.
        if headers.contains_key(TRANSFER_ENCODING) {
            headers.remove(CONTENT_LENGTH);
        }
        remove_hop_by_hop(headers);
    }
}

/// Turns a client's headers into those for the backend. Only a trusted proxy keeps its [`claims`].
pub(crate) fn forward(head: &mut Parts, authority: &Authority, client: &Client, is_trusted: bool) {
    let headers = &mut head.headers;
    let (wants_trailers, host) = (has_token(headers, &TE, "trailers"), headers.get(HOST).cloned());
    remove_hop_by_hop(headers);
    if wants_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if head.version == Version::HTTP_2 {
        join_cookies(headers);
    }
    match is_trusted {
        true => claims::remove_unvouched(headers),
        false => claims::remove(headers, client.destination.is_none()),
    }
    headers.reserve(FORWARDED_COUNT);
    if let Some(host) = host.or_else(|| HeaderValue::from_str(authority.as_str()).ok()) {
        headers.insert(FORWARDED_HOST, host.clone());
        headers.insert(HOST, host);
    }
    let scheme = if client.tls_listener.is_some() { "https" } else { "http" };
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(scheme));
    headers.insert(FORWARDED_PORT, client.forwarded_port.clone());
    headers.insert(FORWARDED_FOR, client.forwarded_for.clone());
    headers.insert(REAL_IP, client.forwarded_for.clone());
}

/// Adds the further headers that backends get from ingress-nginx. A client's own request id is kept.
pub(crate) fn add_for_ingress(headers: &mut HeaderMap, scheme: &'static str) {
    headers.insert(FORWARDED_SCHEME, HeaderValue::from_static(scheme));
    headers.insert(SCHEME, HeaderValue::from_static(scheme));
    if headers.get(REQUEST_ID).is_none_or(HeaderValue::is_empty) {
        let random = fastrand::u128(..);
        let digits: [u8; 32] = std::array::from_fn(|at| b"0123456789abcdef"[((random >> (4 * at)) & 15) as usize]);
        if let Ok(id) = HeaderValue::from_bytes(&digits) {
            headers.insert(REQUEST_ID, id);
        }
    }
}

/// HTTP/2 may split the `Cookie` header, and HTTP/1.1 may not.
fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        let parts: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&parts.join(&b"; "[..])) {
            headers.insert(COOKIE, joined);
        }
    }
}

/// Returns the value of a cookie.
pub(crate) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let pairs = headers
        .get_all(COOKIE)
        .into_iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    let mut values = pairs.filter_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    std::str::from_utf8(values.next()?).ok()
}
