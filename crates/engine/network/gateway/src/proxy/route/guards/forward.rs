//! Forward authentication: nginx's `auth_request`, with the headers of ingress-nginx.

use std::sync::Arc;
use std::time::Duration;

use engenho_gateway_config::ForwardAuth;
use http::header::TRAILER;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode};
use http_body_util::BodyExt;

use super::login_route;
use crate::fairness::Asking;
use crate::proxy::headers::{FORWARDED_FOR, FORWARDED_PORT, FORWARDED_PROTO, REAL_IP};
use crate::proxy::reply::Refusal;
use crate::proxy::route::backend::{Backends, Destination};
use crate::proxy::route::variables::{Variables, invalid};
use crate::proxy::route::{Subject, modify_headers, reentry, subrequest};
use crate::proxy::{Client, claims, upstream};
use crate::tables::Frontend;
use crate::tables::external::Fault;

/// Time for which a request may wait for its client's earlier ones.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits for reading the response's body, which only serves to keep the connection.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
const DRAIN_FRAMES_MAX: usize = 8;

/// Unlike with ingress-nginx, the server also gets `X-Forwarded-Host` and `-Proto`, for which a snippet is needed there.
/// The host is always the one that selected the route, because the server chooses its policy by it.
const HEADERS: [(&str, &str); 6] = [
    ("x-original-url", "$scheme://$http_host$request_uri"),
    ("x-original-method", "$request_method"),
    ("x-forwarded-host", "$http_host"),
    ("x-auth-request-redirect", "$request_uri"),
    ("x-request-id", "$req_id"),
    ("x-sent-from", "nginx-ingress-controller"),
];

/// The status and the headers of the server's response.
type Answer = (StatusCode, HeaderMap);

/// Waits until the client may ask the server about another request.
pub(crate) async fn queue(auth: &ForwardAuth, subject: &Subject<'_>) -> Result<Asking, Refusal> {
    let server = auth.backend.clone().unwrap_or_else(|| subject.route.namespace().into());
    let waiting = subject.client.worker.shared.logins.ask(subject.origin.ip, server);
    let asking = tokio::time::timeout(QUEUE_TIMEOUT, waiting).await.ok().flatten();
    asking.ok_or_else(|| {
        Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "this client has sent too many requests",
        )
    })
}

/// Asks the server about a request.
///
/// A name that leads to this cluster's gateway is served from the routes. DNS decides that, and the routes do not,
/// because any namespace can write an Ingress with the name of an outside server.
pub(crate) async fn ask(
    auth: &ForwardAuth,
    backends: &Backends,
    variables: &mut Variables<'_>,
    head: &Parts,
) -> Result<Answer, Refusal> {
    let client = variables.subject.client;
    let Some(key) = &auth.backend else {
        return Box::pin(ask_route(auth, &backends.frontend, variables, head)).await;
    };
    let destination = backends.auxiliary(key, auth.is_tls).ok_or_else(invalid)?;
    let Some(external) = destination.backend.external.clone() else {
        return exchange(client, destination, request(auth, variables, head)?).await;
    };
    let frontend_at = |address| login_route::frontend_at(&client.worker.shared.tables.load(), address);
    let resolved = upstream::resolve(&external).await?;
    let frontend = match resolved.own.iter().copied().find_map(frontend_at) {
        Some(frontend) => frontend,
        None => {
            let answer = exchange(client, destination, request(auth, variables, head)?).await?;
            match reentry::returned_to(&external.perimeter, &answer.1).and_then(frontend_at) {
                Some(frontend) => frontend,
                None => {
                    external.set_fault(None);
                    return Ok(answer);
                }
            }
        }
    };
    let answer = Box::pin(ask_route(auth, &frontend, variables, head)).await;
    let is_missing = answer
        .as_ref()
        .is_err_and(|refusal| refusal.status() == StatusCode::NOT_FOUND);
    external.set_fault(is_missing.then_some(Fault::NoLoginRoute));
    answer
}

/// Asks the backend of the route that serves the URL.
async fn ask_route(
    auth: &ForwardAuth,
    frontend: &Arc<Frontend>,
    variables: &mut Variables<'_>,
    head: &Parts,
) -> Result<Answer, Refusal> {
    let subject = variables.subject;
    let mut asked = request(auth, variables, head)?;
    let server = login_route::find(subject, &head.method, frontend, &mut asked)?;
    let answer = exchange(subject.client, server.destination, asked).await?;
    drop(server.slot);
    if server.is_doubtful && answer.0.is_success() {
        let mut asked = request(auth, variables, &without_credentials(head))?;
        let server = login_route::find(subject, &head.method, frontend, &mut asked)?;
        let (status, _) = exchange(subject.client, server.destination, asked).await?;
        if !matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            return Err(login_route::missing());
        }
    }
    Ok(answer)
}

fn without_credentials(head: &Parts) -> Parts {
    let (mut bare, ()) = Request::new(()).into_parts();
    bare.method = head.method.clone();
    for name in [FORWARDED_FOR, FORWARDED_PORT, FORWARDED_PROTO, REAL_IP] {
        bare.headers
            .extend(head.headers.get(&name).cloned().map(|value| (name, value)));
    }
    bare
}

async fn exchange(client: &Client, destination: Destination, asked: Parts) -> Result<Answer, Refusal> {
    let (answer, mut body) = subrequest::send(client, destination, asked).await?.into_parts();
    let draining = async move {
        for _ in 0..DRAIN_FRAMES_MAX {
            let Some(Ok(_)) = body.frame().await else { break };
        }
    };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, draining).await;
    Ok((answer.status, answer.headers))
}

fn request(auth: &ForwardAuth, variables: &mut Variables<'_>, head: &Parts) -> Result<Parts, Refusal> {
    let (mut asked, target) = (subrequest::like(head), variables.expand(&auth.target, head)?);
    let slash = if target.starts_with('/') { "" } else { "/" };
    // A path may have a quote, and becomes part of the query with `?rd=$request_uri`.
    let target = format!("{slash}{}", target.replace('"', "%22"));
    asked.uri = PathAndQuery::try_from(target).map_err(|_| invalid())?.into();
    let headers = &mut asked.headers;
    if variables.subject.origin.is_vouched {
        // Most proxies pass these on from their clients, who could then choose the server's policy.
        claims::remove_target(headers);
    }
    variables.set(headers, "host", &auth.host, head)?;
    for (name, value) in HEADERS {
        variables.set(headers, name, &value.into(), head)?;
    }
    if let Some(method) = &auth.method {
        asked.method = Method::from_bytes(method.as_bytes()).map_err(|_| invalid())?;
        variables.set(headers, "x-original-uri", &"$request_uri".into(), head)?;
        variables.set(headers, "x-scheme", &"$scheme".into(), head)?;
    }
    for (name, value) in &auth.request_headers {
        variables.set(headers, name, value, head)?;
    }
    Ok(asked)
}

/// Turns a failure into 500, and keeps its reason for the access log.
pub(crate) fn failure(refusal: Refusal) -> Refusal {
    let reason = refusal
        .cause
        .as_deref()
        .or(refusal.reply.error())
        .unwrap_or("unexpected status");
    Refusal {
        cause: Some(format!("the authentication request got {}: {reason}", refusal.status())),
        ..Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "the authentication server failed")
    }
}

/// Replaces the listed headers of a request with those of the server's answer, or removes them.
pub(crate) fn copy_identity(auth: &ForwardAuth, answer: &HeaderMap, request: &mut HeaderMap) {
    // HTTP/1 backends, some of which merge trailers into the headers, get only the declared ones.
    request.remove(TRAILER);
    for name in auth
        .response_headers
        .iter()
        .filter_map(|name| name.parse::<HeaderName>().ok())
    {
        // nginx reads the header through a variable, in whose name `_` also stands for `-`.
        let dashed = (!answer.contains_key(&name)).then(|| name.as_str().replace('_', "-"));
        let found = answer.get_all(dashed.as_deref().unwrap_or(name.as_str()));
        let values: Vec<&[u8]> = found.iter().map(HeaderValue::as_bytes).collect();
        modify_headers::replace(request, &name, HeaderValue::from_bytes(&values.join(&b", "[..])).ok());
    }
}
