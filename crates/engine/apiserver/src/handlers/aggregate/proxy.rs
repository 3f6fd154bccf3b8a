//! Proxy to aggregated API servers, which passes the user in `X-Remote-*` headers, and their availability check.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_features::KubernetesVersion;
use futures_util::stream;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, StreamBody};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::dependents::OwnerScan;
use crate::authorizer::Identity;
use crate::context::ServerState;
use crate::discovery::aggregated::RemoteApiService;
use crate::outbound::reverse_proxy::{ProxyError, ProxyRequest};
use crate::outbound::{Call, Destination, OutboundError, Roots, Tls, call, services};
use crate::protocol::body::Body;
use crate::protocol::request::RequestInfo;
use crate::protocol::respond::text;
use crate::protocol::status::Status;

/// Timeout of a discovery request.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of concurrent probes. An APIService is unavailable if all of them fail.
const PROBES: usize = 5;
/// Maximum size of a probe or discovery response.
const PROBE_BYTES_MAX: usize = 16 << 20;
/// Characters that are not valid in a header name (RFC 7230).
const HEADER_KEY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'!')
    .remove(b'#')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'*')
    .remove(b'+')
    .remove(b'-')
    .remove(b'.')
    .remove(b'^')
    .remove(b'_')
    .remove(b'`')
    .remove(b'|')
    .remove(b'~');

/// Resolves the Service of an aggregated API server to an endpoint.
fn destination(server: &ServerState, remote: &RemoteApiService) -> Result<Destination, Status> {
    let of = remote.service();
    let (host, port) = services::resolve(&server.storage, &server.catalog(), &*server.deps.entropy, &of)?;
    let tls = Tls {
        roots: remote.roots.clone(),
        server_name: of.server_name(),
        client: server
            .deps
            .proxy_certificate
            .as_ref()
            .and_then(|certificate| certificate.current()),
    };
    Ok(Destination {
        host,
        port,
        tls: Some(Arc::new(tls)),
        node: None,
    })
}

/// Replaces the request's credentials and `X-Remote-*` headers with those of `user`.
fn identify(headers: &mut HeaderMap, user: &Identity) {
    let forged: Vec<HeaderName> = headers
        .keys()
        .filter(|name| name.as_str().starts_with("x-remote-"))
        .cloned()
        .collect();
    for name in forged {
        headers.remove(name);
    }
    headers.remove(header::AUTHORIZATION);
    let mut put = |name: &str, text: &str| {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::from_bytes(text.as_bytes())) {
            headers.append(name, value);
        }
    };
    put("x-remote-user", &user.user);
    if !user.uid.is_empty() {
        put("x-remote-uid", &user.uid);
    }
    for group in &user.groups {
        put("x-remote-group", group);
    }
    for (key, values) in &user.extra {
        let name = format!("x-remote-extra-{}", utf8_percent_encode(key, HEADER_KEY)).to_lowercase();
        values.iter().for_each(|value| put(&name, value));
    }
}

/// Returns whether the backend could normalise the path to one that was not authorized.
fn is_ambiguous(path: &str) -> bool {
    let mut segments = path.split('/').map(str::to_ascii_lowercase);
    segments.any(|segment| segment.contains("%2f") || matches!(segment.replace("%2e", ".").as_str(), "." | ".."))
}

/// Builds an error response like upstream's proxy: plain text instead of a Status.
fn failed(code: StatusCode, message: &str) -> Response<Body> {
    let mut response = text(code, format!("{message}\n"));
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    response
}

/// Proxies a request to an aggregated API server and streams the response back.
pub(crate) async fn handle(
    server: &Arc<ServerState>,
    remote: &RemoteApiService,
    info: &RequestInfo,
    user: &Identity,
    request: Request<Body>,
    deadline: Instant,
) -> Response<Body> {
    let unavailable = || failed(StatusCode::SERVICE_UNAVAILABLE, "service unavailable");
    if !remote.available || server.deps.outbound.is_none() {
        return unavailable();
    }
    let Ok(to) = destination(server, remote) else {
        return unavailable();
    };
    if is_ambiguous(request.uri().path()) {
        return failed(
            StatusCode::BAD_REQUEST,
            "the path has an escaped slash or a dot segment",
        );
    }
    let mut proxied = ProxyRequest::new(request);
    let permit = match info.verb.as_str() {
        "watch" => Some(server.open_watch(user)),
        _ => proxied.is_upgrade().then(|| server.open_stream(user)),
    };
    let permit = match permit.transpose() {
        Ok(permit) => permit,
        Err(status) => return status.into_response(),
    };
    let outgoing = &mut proxied.request;
    let path = outgoing
        .uri()
        .path_and_query()
        .map_or("/", |path| path.as_str())
        .to_owned();
    *outgoing.uri_mut() = path.parse::<Uri>().unwrap_or_default();
    outgoing.headers_mut().remove(header::HOST);
    identify(outgoing.headers_mut(), user);
    let owners = OwnerScan::start(info, outgoing.body_mut());
    // Every client requests `/apis/GROUP/VERSION`, so it gets a short timeout.
    let discovery = !info.resource_request && info.path.trim_matches('/').split('/').count() == 3;
    let mut until = deadline;
    if discovery {
        until = until.min(Instant::now() + DISCOVERY_TIMEOUT);
    }
    // A watch may send nothing before its first event. The headers of any other response must arrive before the
    // deadline.
    let head_until = (info.verb != "watch").then_some(until);
    let (mut response, permit) = match proxied.send(&server.egress(), &to, head_until, permit).await {
        Ok((response, Some(permit))) => (response, permit),
        Ok((upgraded, None)) => return upgraded,
        Err(ProxyError::Outbound(error)) => {
            let message = format!("error trying to reach service: {error}");
            return failed(StatusCode::SERVICE_UNAVAILABLE, &message);
        }
        Err(error @ ProxyError::NotUpgradable) => return failed(StatusCode::BAD_REQUEST, &error.to_string()),
    };
    owners.warn(&mut response);
    let end = match info.verb.as_str() {
        "watch" => End::Drain(server.drain.clone()),
        _ => End::At(until),
    };
    // A watch holds its permit until it ends.
    response.map(|reply| ending(reply, end, permit))
}

/// The event that cuts off a proxied response body.
enum End {
    /// The body ends cleanly when this server drains.
    Drain(CancellationToken),
    /// The body fails at this deadline.
    At(Instant),
}

/// Limits a response body to `end`, and holds `guard` until the body ends.
fn ending<T: Send + 'static>(response: Body, end: End, guard: T) -> Body {
    let end = Arc::new(end);
    let frames = stream::unfold(Some((response, guard)), move |state| {
        let end = Arc::clone(&end);
        async move {
            let (mut response, guard) = state?;
            let frame = match &*end {
                End::Drain(drain) => tokio::select! {
                    frame = response.frame() => frame?,
                    () = drain.cancelled() => return None,
                },
                End::At(deadline) => match tokio::time::timeout_at(*deadline, response.frame()).await {
                    Ok(frame) => frame?,
                    Err(_) => Err(OutboundError::Deadline.into()),
                },
            };
            let rest = frame.is_ok().then_some((response, guard));
            Some((frame, rest))
        }
    });
    crate::protocol::body::boxed(StreamBody::new(frames))
}

/// Returns the user of the aggregation layer's own requests.
fn aggregator() -> Identity {
    Identity {
        user: "system:kube-aggregator".into(),
        groups: vec!["system:masters".into()],
        ..Identity::default()
    }
}

/// Fetches a document from an aggregated API server.
pub(super) async fn fetch(
    server: &ServerState,
    remote: &RemoteApiService,
    path: &str,
    accept: &str,
) -> Result<Response<Bytes>, OutboundError> {
    let to = destination(server, remote).map_err(|status| OutboundError::Broken { reason: status.message })?;
    get(server, &to, path, accept).await
}

async fn get(
    server: &ServerState,
    to: &Destination,
    path: &str,
    accept: &str,
) -> Result<Response<Bytes>, OutboundError> {
    let outbound = server.deps.outbound.as_ref().ok_or(OutboundError::Disabled)?;
    let request = Request::builder()
        .method(Method::GET)
        .uri(path)
        .header(header::ACCEPT, accept);
    let mut request = request.body(Bytes::new()).map_err(|error| OutboundError::Broken {
        reason: error.to_string(),
    })?;
    identify(request.headers_mut(), &aggregator());
    let outgoing = Call {
        to,
        request,
        timeout: DISCOVERY_TIMEOUT,
        response_bytes_max: PROBE_BYTES_MAX,
    };
    call(&**outbound, outgoing).await
}

/// Checks the availability of the server behind an APIService.
pub(crate) async fn probe(server: &ServerState, object: &serde_json::Value) -> Result<(), String> {
    let Some(mut remote) = RemoteApiService::read(object) else {
        return Ok(());
    };
    if server.features().version() < KubernetesVersion::V1_36 {
        remote.roots = Roots::Unverified;
    }
    let path = format!("/apis/{}", remote.api_version());
    let once = || {
        let (remote, path) = (&remote, &path);
        Box::pin(async move {
            let to = destination(server, remote).map_err(|status| status.message)?;
            let host = if to.host.contains(':') {
                format!("[{}]", to.host)
            } else {
                to.host.clone()
            };
            let url = format!("https://{host}:{}{path}", to.port);
            let why = match get(server, &to, path, "*/*").await {
                Ok(response) if response.status().is_success() => return Ok(()),
                Ok(response) => format!("bad status from {url}: {}", response.status().as_u16()),
                Err(error) => format!("Get {url:?}: {error}"),
            };
            Err(format!("failing or missing response from {url}: {why}"))
        })
    };
    // Every request runs to its end, because the server logs an aborted one as an error.
    let tried = futures_util::future::join_all((0..PROBES).map(|_| once())).await;
    tried.into_iter().reduce(Result::or).unwrap_or(Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_cannot_be_forged() {
        let mut headers = HeaderMap::new();
        headers.insert("x-remote-user", HeaderValue::from_static("root"));
        headers.insert("x-remote-extra-a", HeaderValue::from_static("b"));
        headers.insert("authorization", HeaderValue::from_static("Bearer t"));
        let identity = Identity {
            user: "ann".into(),
            groups: vec!["g1".into(), "g2".into()],
            extra: [("example.org/Key".to_owned(), vec!["1".to_owned()])].into(),
            ..Identity::default()
        };
        identify(&mut headers, &identity);
        let all: Vec<(&str, &[u8])> = headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        assert!(all.contains(&("x-remote-user", b"ann")), "{all:?}");
        assert!(all.contains(&("x-remote-extra-example.org%2fkey", b"1")), "{all:?}");
        assert_eq!(all.len(), 4, "{all:?}");
    }
}
