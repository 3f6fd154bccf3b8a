//! Requests to aggregated APIs, passed on with the identity of their sender.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, StreamBody};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::authorizer::Identity;
use crate::context::ServerState;
use crate::discovery::aggregated::Remote;
use crate::outbound::pass::{PassError, Passed};
use crate::outbound::{Call, Destination, OutboundError, Roots, Tls, call, services};
use crate::protocol::body::Body;
use crate::protocol::request::RequestInfo;
use crate::protocol::respond::text;
use crate::protocol::status::Status;

/// How long a document of discovery may take.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an API is tried before it counts as unavailable.
const PROBES: usize = 5;
/// Longest answer to a probe.
const PROBE_BYTES_MAX: usize = 16 << 20;
/// What header names may hold as they are (RFC 7230).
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

/// Where a remote API is reached now.
fn destination(server: &ServerState, remote: &Remote) -> Result<Destination, Status> {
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

/// Says who sends a request.
fn identify(headers: &mut HeaderMap, who: &Identity) {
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
    put("x-remote-user", &who.user);
    if !who.uid.is_empty() {
        put("x-remote-uid", &who.uid);
    }
    for group in &who.groups {
        put("x-remote-group", group);
    }
    for (key, values) in &who.extra {
        let name = format!("x-remote-extra-{}", utf8_percent_encode(key, HEADER_KEY)).to_lowercase();
        values.iter().for_each(|value| put(&name, value));
    }
}

/// Whether another server may read a path otherwise than it was authorised.
fn is_ambiguous(path: &str) -> bool {
    let mut segments = path.split('/').map(str::to_ascii_lowercase);
    segments.any(|segment| segment.contains("%2f") || matches!(segment.replace("%2e", ".").as_str(), "." | ".."))
}

/// An error as upstream's proxy tells it: text, not a Status.
fn failed(code: StatusCode, message: &str) -> Response<Body> {
    let mut response = text(code, format!("{message}\n"));
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    response
}

/// Passes a request on. What it answers streams through for as long as it takes.
pub(crate) async fn handle(
    server: &Arc<ServerState>,
    remote: &Remote,
    info: &RequestInfo,
    who: &Identity,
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
    let mut passed = Passed::new(request);
    let long = passed.is_upgrade() || info.verb == "watch";
    let Ok(permit) = long.then(|| server.watches.clone().try_acquire_owned()).transpose() else {
        return Status::too_many_requests().into_response();
    };
    let asked = &mut passed.request;
    let path = asked
        .uri()
        .path_and_query()
        .map_or("/", |path| path.as_str())
        .to_owned();
    *asked.uri_mut() = path.parse::<Uri>().unwrap_or_default();
    asked.headers_mut().remove(header::HOST);
    identify(asked.headers_mut(), who);
    // `/apis/GROUP/VERSION` is asked for by everybody, and has to be cheap.
    let discovery = !info.resource_request && info.path.trim_matches('/').split('/').count() == 3;
    let mut until = deadline;
    if discovery {
        until = until.min(Instant::now() + DISCOVERY_TIMEOUT);
    }
    // A watch may say nothing before its first event; the head of any other answer has to come in time.
    let head_until = (info.verb != "watch").then_some(until);
    let (response, permit) = match passed.send(&server.egress(), &to, head_until, permit).await {
        Ok((response, Some(permit))) => (response, permit),
        Ok((upgraded, None)) => return upgraded,
        Err(PassError::Outbound(error)) => {
            let message = format!("error trying to reach service: {error}");
            return failed(StatusCode::SERVICE_UNAVAILABLE, &message);
        }
        Err(error @ PassError::NotUpgradable) => return failed(StatusCode::BAD_REQUEST, &error.to_string()),
    };
    let end = match info.verb.as_str() {
        "watch" => End::Drain(server.drain.clone()),
        _ => End::At(until),
    };
    // A watch counts until it ends.
    response.map(|answer| ending(answer, end, permit))
}

/// When an answer that is passed on ends, if not by itself.
enum End {
    /// Cleanly, when this server stops.
    Drain(CancellationToken),
    /// In the middle, when its time is over.
    At(Instant),
}

/// The answer for as long as it may last; holds what `kept` is until then.
fn ending<T: Send + 'static>(answer: Body, end: End, kept: T) -> Body {
    let end = Arc::new(end);
    let frames = stream::unfold(Some((answer, kept)), move |state| {
        let end = Arc::clone(&end);
        async move {
            let (mut answer, kept) = state?;
            let frame = match &*end {
                End::Drain(drain) => tokio::select! {
                    frame = answer.frame() => frame?,
                    () = drain.cancelled() => return None,
                },
                End::At(deadline) => match tokio::time::timeout_at(*deadline, answer.frame()).await {
                    Ok(frame) => frame?,
                    Err(_) => Err(OutboundError::Deadline.into()),
                },
            };
            let rest = frame.is_ok().then_some((answer, kept));
            Some((frame, rest))
        }
    });
    crate::protocol::body::boxed(StreamBody::new(frames))
}

/// Who asks on behalf of the server itself.
fn aggregator() -> Identity {
    Identity {
        user: "system:kube-aggregator".into(),
        groups: vec!["system:masters".into()],
        ..Identity::default()
    }
}

/// Reads a document of a remote API.
pub(super) async fn fetch(
    server: &ServerState,
    remote: &Remote,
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
    let asked = Call {
        to,
        request,
        timeout: DISCOVERY_TIMEOUT,
        answer_bytes_max: PROBE_BYTES_MAX,
    };
    call(&**outbound, asked).await
}

/// Whether the server behind an APIService answers.
pub(crate) async fn probe(server: &ServerState, object: &serde_json::Value) -> Result<(), String> {
    let Some(mut remote) = Remote::read(object) else {
        return Ok(());
    };
    // Nothing but its life is asked for.
    remote.roots = Roots::Unverified;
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
                Ok(answer) if answer.status().is_success() => return Ok(()),
                Ok(answer) => format!("bad status from {url}: {}", answer.status().as_u16()),
                Err(error) => format!("Get {url:?}: {error}"),
            };
            Err(format!("failing or missing response from {url}: {why}"))
        })
    };
    let tried = futures_util::future::select_ok((0..PROBES).map(|_| once())).await;
    tried.map(drop)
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
        let who = Identity {
            user: "ann".into(),
            groups: vec!["g1".into(), "g2".into()],
            extra: [("example.org/Key".to_owned(), vec!["1".to_owned()])].into(),
            ..Identity::default()
        };
        identify(&mut headers, &who);
        let all: Vec<(&str, &[u8])> = headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        assert!(all.contains(&("x-remote-user", b"ann")), "{all:?}");
        assert!(all.contains(&("x-remote-extra-example.org%2fkey", b"1")), "{all:?}");
        assert_eq!(all.len(), 4, "{all:?}");
    }
}
