//! Requests of clients that another server answers: body and answer stream through, upgraded connections are joined.

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::time::Instant;

use super::{Destination, Egress, OutboundError};
use crate::protocol::body::{self, Body};
use crate::protocol::identity;

/// Headers of one connection only.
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

/// In the extensions of an answer that another server gave: it is none of this server's objects.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Foreign;

/// Why a request that was passed on has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PassError {
    /// The other server was not reached, or said nothing.
    #[error(transparent)]
    Outbound(#[from] OutboundError),
    /// The other server speaks another protocol now, and the client's connection cannot.
    #[error("the connection cannot be upgraded")]
    NotUpgradable,
}

/// What a client wants its connection to become.
struct Upgrade {
    protocol: Option<HeaderValue>,
    client: Option<OnUpgrade>,
}

/// A request without what concerns the client's connection alone. What is sent, and with which headers, is up to the
/// caller; an upgrade that the client asks for is asked for again.
pub(crate) struct Passed {
    /// The request. Its URI becomes a path with its query before it is sent.
    pub request: Request<Body>,
    upgrade: Option<Upgrade>,
}

impl Passed {
    /// Takes the headers of the connection away, among them those that the client names as such.
    pub fn new(request: Request<Body>) -> Self {
        let (mut parts, incoming) = request.into_parts();
        let upgrade = is_upgrade(&parts.headers).then(|| Upgrade {
            protocol: parts.headers.get(header::UPGRADE).cloned(),
            client: parts.extensions.remove::<OnUpgrade>(),
        });
        strip_hops(&mut parts.headers);
        identity::strip_headers(&mut parts.headers);
        // A new one: the version of HTTP and whatever else is known of the old one are the client's.
        let mut request = Request::new(incoming);
        *request.method_mut() = parts.method;
        *request.uri_mut() = parts.uri;
        *request.headers_mut() = parts.headers;
        Self { request, upgrade }
    }

    /// Whether the client wants another protocol.
    pub fn is_upgrade(&self) -> bool {
        self.upgrade.is_some()
    }

    /// Sends it, and gives the answer when its head is there. After an answer of 101 both connections are joined, for as
    /// long as they last and this server runs; `kept` is held until then. Of any other answer the caller gets it back.
    ///
    /// # Errors
    /// There is no answer before `until`, or none that the client's connection can take.
    pub async fn send<T: Send + 'static>(
        self,
        egress: &Egress<'_>,
        to: &Destination,
        until: Option<Instant>,
        kept: T,
    ) -> Result<(Response<Body>, Option<T>), PassError> {
        let outbound = egress.outbound.ok_or(OutboundError::Disabled)?;
        let Self { mut request, upgrade } = self;
        if let Some(upgrade) = &upgrade {
            mark_upgrade(request.headers_mut(), upgrade.protocol.clone());
        }
        let again = repeatable(&request);
        let sending = async {
            match outbound.send(to, request).await {
                // A connection that was kept may end just when it is used again.
                Err(OutboundError::Closed) if again.is_some() => outbound.send(to, again.unwrap_or_default()).await,
                answered => answered,
            }
        };
        let answered = match until {
            Some(until) => tokio::time::timeout_at(until, sending)
                .await
                .unwrap_or(Err(OutboundError::Deadline)),
            None => sending.await,
        };
        let mut response = answered?;
        // Members tell each other things in headers of their own, which nobody else may.
        identity::strip_headers(response.headers_mut());
        response.extensions_mut().insert(Foreign);
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            strip_hops(response.headers_mut());
            return Ok((response, Some(kept)));
        }
        let client = upgrade.and_then(|upgrade| upgrade.client);
        let client = client.ok_or(PassError::NotUpgradable)?;
        let protocol = response.headers().get(header::UPGRADE).cloned();
        let backend = hyper::upgrade::on(&mut response);
        let drain = egress.drain.clone();
        tokio::spawn(async move {
            let _kept = kept;
            tokio::select! {
                () = join(client, backend) => {}
                () = drain.cancelled() => {}
            }
        });
        strip_hops(response.headers_mut());
        mark_upgrade(response.headers_mut(), protocol);
        Ok((response, None))
    }
}

/// Carries bytes between two upgraded connections until both have ended, or one breaks.
pub async fn join(client: OnUpgrade, backend: OnUpgrade) {
    let Ok((client, backend)) = futures_util::future::try_join(client, backend).await else {
        return;
    };
    let (mut client, mut backend) = (TokioIo::new(client), TokioIo::new(backend));
    // How it ended concerns nobody any more.
    let _ = tokio::io::copy_bidirectional(&mut client, &mut backend).await;
}

/// The same request once more, if it may be sent twice and has no body.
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

/// Whether the sender of these headers wants its connection to speak another protocol.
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
    fn headers_of_the_connection_stay_behind() {
        let mut headers = HeaderMap::new();
        headers.insert("connection", HeaderValue::from_static("keep-alive, X-Own"));
        headers.insert("x-own", HeaderValue::from_static("1"));
        headers.insert("te", HeaderValue::from_static("trailers"));
        headers.insert("accept", HeaderValue::from_static("*/*"));
        strip_hops(&mut headers);
        assert_eq!(headers.len(), 1);
    }

    #[test]
    fn only_reads_without_a_body_are_sent_twice() {
        let request = |method: &str, body: Body| {
            let built = Request::builder()
                .method(method)
                .uri("/a?b")
                .header("accept", "x")
                .body(body);
            built.expect("a request")
        };
        let again = repeatable(&request("GET", body::empty())).expect("once more");
        assert_eq!((again.uri().to_string().as_str(), again.headers().len()), ("/a?b", 1));
        assert!(repeatable(&request("POST", body::empty())).is_none());
        assert!(repeatable(&request("GET", body::full("x"))).is_none());
    }
}
