//! Reverse proxy: streams a client's request and the backend's response, and relays upgraded connections.

use foundation::task;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::time::Instant;

use super::relay::relay;
use super::{Destination, Egress, OutboundError};
use crate::protocol::body::{self, Body};
use crate::protocol::identity;

/// Hop-by-hop headers, which a proxy must not forward.
const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "proxy-connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Response extension that marks a proxied response, whose body the audit filter does not decode.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProxiedResponse;

/// Failure of a proxied request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProxyError {
    /// The backend is unreachable or did not respond.
    #[error(transparent)]
    Outbound(#[from] OutboundError),
    /// The backend switched protocols, but the client's connection cannot be upgraded.
    #[error("the connection cannot be upgraded")]
    NotUpgradable,
}

/// A client's request to upgrade its connection.
struct Upgrade {
    protocol: Option<HeaderValue>,
    client: Option<OnUpgrade>,
}

/// A client's request without its hop-by-hop headers. The caller sets the URI and other headers. An upgrade that the
/// client requested is requested from the backend too.
pub(crate) struct ProxyRequest {
    /// The request. The caller must reduce its URI to a path and query.
    pub request: Request<Body>,
    upgrade: Option<Upgrade>,
}

impl ProxyRequest {
    /// Removes the hop-by-hop headers, including those listed in `Connection`.
    pub(crate) fn new(request: Request<Body>) -> Self {
        let (mut parts, incoming) = request.into_parts();
        let upgrade = is_upgrade(&parts.headers).then(|| Upgrade {
            protocol: parts.headers.get(header::UPGRADE).cloned(),
            client: parts.extensions.remove::<OnUpgrade>(),
        });
        strip_hops(&mut parts.headers);
        identity::strip_headers(&mut parts.headers);
        // Build a new request: the HTTP version and the extensions belong to the client's connection.
        let mut request = Request::new(incoming);
        *request.method_mut() = parts.method;
        *request.uri_mut() = parts.uri;
        *request.headers_mut() = parts.headers;
        Self { request, upgrade }
    }

    /// Returns whether the client requested a protocol upgrade.
    pub(crate) fn is_upgrade(&self) -> bool {
        self.upgrade.is_some()
    }

    /// Sends the request and returns as soon as the response headers arrive. After a 101, the two connections are
    /// relayed until they close or the server drains, and `guard` is held until then. For any other response, `guard`
    /// is returned.
    ///
    /// # Errors
    /// No response arrives before `until`, or the client's connection cannot be upgraded.
    pub(crate) async fn send<T: Send + 'static>(
        self,
        egress: &Egress<'_>,
        to: &Destination,
        until: Option<Instant>,
        guard: T,
    ) -> Result<(Response<Body>, Option<T>), ProxyError> {
        let outbound = egress.outbound.ok_or(OutboundError::Disabled)?;
        let Self { mut request, upgrade } = self;
        if let Some(upgrade) = &upgrade {
            mark_upgrade(request.headers_mut(), upgrade.protocol.clone());
        }
        let again = repeatable(&request);
        let sending = async {
            match outbound.send(to, request).await {
                // Retry once: the backend may close a pooled connection just as it is reused.
                Err(OutboundError::Closed) if again.is_some() => outbound.send(to, again.unwrap_or_default()).await,
                result => result,
            }
        };
        let result = match until {
            Some(until) => tokio::time::timeout_at(until, sending)
                .await
                .unwrap_or(Err(OutboundError::Deadline)),
            None => sending.await,
        };
        let mut response = result?;
        // A backend must not forge the `x-engenho-*` headers that members use between themselves.
        identity::strip_headers(response.headers_mut());
        response.extensions_mut().insert(ProxiedResponse);
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            strip_hops(response.headers_mut());
            return Ok((response, Some(guard)));
        }
        let client = upgrade.and_then(|upgrade| upgrade.client);
        let client = client.ok_or(ProxyError::NotUpgradable)?;
        let protocol = response.headers().get(header::UPGRADE).cloned();
        let backend = hyper::upgrade::on(&mut response);
        let drain = egress.drain.clone();
        task::isolated("upgraded API connection", async move {
            let _guard = guard;
            tokio::select! {
                () = join(client, backend) => {}
                () = drain.cancelled() => {}
            }
        })
        .spawn();
        strip_hops(response.headers_mut());
        mark_upgrade(response.headers_mut(), protocol);
        Ok((response, None))
    }
}

/// [Relays](relay) two connections once both are upgraded.
pub async fn join(client: OnUpgrade, backend: OnUpgrade) {
    if let Ok((client, backend)) = futures_util::future::try_join(client, backend).await {
        relay(TokioIo::new(client), TokioIo::new(backend)).await;
    }
}

/// Returns a copy of the request for a retry, if its method is safe and it has no body.
fn repeatable(request: &Request<Body>) -> Option<Request<Body>> {
    let harmless = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    if !harmless || !request.body().is_end_stream() {
        return None;
    }
    let mut again = Request::new(body::empty());
    *again.method_mut() = request.method().clone();
    *again.uri_mut() = request.uri().clone();
    *again.headers_mut() = request.headers().clone();
    Some(again)
}

fn mark_upgrade(headers: &mut HeaderMap, protocol: Option<HeaderValue>) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    if let Some(protocol) = protocol {
        headers.insert(header::UPGRADE, protocol);
    }
}

fn strip_hops(headers: &mut HeaderMap) {
    let named: Vec<String> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(|name| name.trim().to_ascii_lowercase())
        .collect();
    for name in HOP_BY_HOP.iter().copied().chain(named.iter().map(String::as_str)) {
        headers.remove(name);
    }
}

/// Returns whether the headers request a protocol upgrade.
pub fn is_upgrade(headers: &HeaderMap) -> bool {
    let mut wanted = headers.get_all(header::CONNECTION).iter();
    headers.contains_key(header::UPGRADE)
        && wanted.any(|value| {
            value
                .to_str()
                .is_ok_and(|value| value.to_ascii_lowercase().contains("upgrade"))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut headers = HeaderMap::new();
        headers.insert("connection", HeaderValue::from_static("keep-alive, X-Own"));
        headers.insert("x-own", HeaderValue::from_static("1"));
        headers.insert("te", HeaderValue::from_static("trailers"));
        headers.insert("accept", HeaderValue::from_static("*/*"));
        strip_hops(&mut headers);
        assert_eq!(headers.len(), 1);
    }

    #[test]
    fn only_safe_requests_without_a_body_are_retried() {
        let request = |method: &str, body: Body| {
            let built = Request::builder()
                .method(method)
                .uri("/a?b")
                .header("accept", "x")
                .body(body);
            built.expect("a request")
        };
        let again = repeatable(&request("GET", body::empty())).expect("a retry");
        assert_eq!((again.uri().to_string().as_str(), again.headers().len()), ("/a?b", 1));
        assert!(repeatable(&request("POST", body::empty())).is_none());
        assert!(repeatable(&request("GET", body::full("x"))).is_none());
    }
}
