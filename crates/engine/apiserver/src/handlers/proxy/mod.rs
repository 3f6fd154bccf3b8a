//! The `proxy` subresource of pods, services and nodes.

mod plan;
mod rewrite;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use engenho_catalog::Subresource;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use serde_json::Value;

use self::plan::{Backend, ProxyTarget, is_proxied, path_below};
use self::rewrite::{Encoding, RewriteError, Rewriter};
use crate::admission;
use crate::base::random;
use crate::context::{Context, ServerState};
use crate::outbound::reverse_proxy::{ProxyError, ProxyRequest, is_upgrade};
use crate::outbound::services::{self, ServiceRef};
use crate::outbound::{Destination, Roots, Tls};
use crate::protocol::body::{self, Body, BoxError};
use crate::protocol::request::RequestInfo;
use crate::protocol::status::{GroupResource, Status};
use crate::storage::parse_stored;

/// Maximum size of an HTML page whose links are rewritten. Larger pages pass unchanged, with a warning.
const PAGE_BYTES_MAX: usize = 8 << 20;
/// Addresses of the client and of earlier proxies.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// The path that the client requested.
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// CORS headers, which are removed from the backend's response.
const CROSS_ORIGIN: [HeaderName; 4] = [
    header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
    header::ACCESS_CONTROL_ALLOW_HEADERS,
    header::ACCESS_CONTROL_ALLOW_METHODS,
    header::ACCESS_CONTROL_ALLOW_ORIGIN,
];

/// Returns whether a request streams to a backend: a `proxy` request or a connection upgrade. It cannot be retried on
/// another replica, and its body has no size limit.
pub fn passes_through(request: &Request<Body>) -> bool {
    if is_proxied(&RequestInfo::decode(request.method(), request.uri())) {
        return true;
    }
    // Some clients offer an h2c upgrade on every request. It is ignored.
    let protocol = request.headers().get(header::UPGRADE);
    let other_http = protocol.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"h2c"));
    is_upgrade(request.headers()) && !other_http
}

/// Proxies a request to a pod, service or node.
pub(crate) async fn handle(context: &Context, subresource: &Subresource) -> Result<Response<Body>, Status> {
    let (server, info) = (&context.server, &context.info);
    let served = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];
    if !served.contains(&context.method.as_str()) {
        return Err(Status::method_not_allowed());
    }
    if info.query.find("dryRun").is_some() {
        return Err(Status::bad_request("dryRun is not supported"));
    }
    admission::connect(context, subresource, &path_below(info)).await?;
    context.prepare_read(None).await?;
    let backend = locate(context).await?;
    let permit = server.open_stream(&context.identity)?;
    let mut proxied = ProxyRequest::new(context.take_request());
    let below = path_below(info);
    let reads = matches!(context.method, Method::GET | Method::HEAD);
    if below.is_empty() && reads && !proxied.is_upgrade() {
        return Ok(redirect(proxied.request.uri()));
    }
    let rewriter = Rewriter {
        prefix: plan::prefix(info),
        backend: authority(&backend),
        client_host: host(&proxied),
    };
    prepare(context, &mut proxied, &below, &rewriter);
    let upgrade = proxied.is_upgrade();
    let to = destination(server, &backend);
    let (mut response, permit) = match proxied.send(&server.egress(), &to, None, permit).await {
        Ok((response, Some(permit))) => (response, permit),
        Ok((upgraded, None)) => return Ok(upgraded),
        Err(ProxyError::Outbound(error)) if upgrade => {
            return Err(Status::untyped(format!("error dialing backend: {error}")));
        }
        Err(ProxyError::Outbound(error)) => {
            let message = format!("error trying to reach service: {error}");
            return Err(Status::service_unavailable(&message));
        }
        Err(error @ ProxyError::NotUpgradable) => return Err(Status::bad_request(error.to_string())),
    };
    if upgrade && response.status().as_u16() < 400 {
        let code = response.status().as_u16();
        return Err(Status::untyped(format!("invalid upgrade response: status code {code}")));
    }
    for name in CROSS_ORIGIN {
        response.headers_mut().remove(name);
    }
    let response = if context.method == Method::HEAD {
        rewrite_location(&rewriter, response)
    } else {
        rewrite_page(context, rewriter, response).await
    };
    Ok(response.map(|reply| body::until_dropped(reply, permit)))
}

/// Redirects to the same path with a trailing slash, without which a page's relative links would break.
fn redirect(uri: &Uri) -> Response<Body> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = Response::new(body::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(location) = HeaderValue::try_from(format!("{}/{query}", uri.path())) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// Returns the host and port that the client requested.
fn host(proxied: &ProxyRequest) -> String {
    let named = proxied.request.headers().get(header::HOST);
    let named = named.and_then(|host| host.to_str().ok()).map(str::to_owned);
    // HTTP/2 has the host in the URI's authority.
    let authority = || proxied.request.uri().authority().map(|authority| authority.to_string());
    named.or_else(authority).unwrap_or_default()
}

fn authority(backend: &Backend) -> String {
    if backend.host.contains(':') {
        format!("[{}]:{}", backend.host, backend.port)
    } else {
        format!("{}:{}", backend.host, backend.port)
    }
}

/// Rewrites the request's path and headers for the backend.
fn prepare(context: &Context, proxied: &mut ProxyRequest, below: &str, rewriter: &Rewriter) {
    let query = proxied.request.uri().query();
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let path = plan::escape(below);
    let forwarded = format!("{}{path}", plan::escape(&rewriter.prefix));
    *proxied.request.uri_mut() = format!("{path}{query}").parse().unwrap_or_default();
    let headers = proxied.request.headers_mut();
    let mut put = |name: HeaderName, text: &str| {
        if let Ok(value) = HeaderValue::from_str(text) {
            headers.insert(name, value);
        }
    };
    put(header::HOST, &rewriter.client_host);
    put(FORWARDED_URI, &forwarded);
    if let Some(peer) = context.peer {
        let before: Vec<&str> = context
            .headers
            .get_all(&FORWARDED_FOR)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .collect();
        let own = peer.0.to_string();
        put(FORWARDED_FOR, &[before.as_slice(), &[own.as_str()]].concat().join(", "));
    }
}

fn destination(server: &ServerState, backend: &Backend) -> Destination {
    let certificates = server
        .deps
        .proxy_certificate
        .as_ref()
        .filter(|_| backend.kubelet.is_some());
    let tls = backend.tls.then(|| {
        Arc::new(Tls {
            // Not verified: a pod has no certificate for its IP, and kubelets use self-signed ones.
            roots: Roots::Unverified,
            server_name: backend.host.clone(),
            client: certificates.and_then(|certificates| certificates.for_kubelets()),
        })
    });
    Destination {
        host: backend.host.clone(),
        port: backend.port,
        tls,
        node: backend.kubelet.clone(),
    }
}

fn read(context: &Context, plural: &str, name: &str) -> Result<Option<Value>, Status> {
    let Some(resource) = context.catalog.resource("", "v1", plural) else {
        return Ok(None);
    };
    let stored = context
        .storage()
        .get(&resource.storage_key(&context.info.namespace, name))?;
    stored.map(|stored| parse_stored(&stored.bytes)).transpose()
}

fn found(context: &Context, plural: &str, name: &str) -> Result<Value, Status> {
    read(context, plural, name)?.ok_or_else(|| missing(plural, name))
}

fn missing(plural: &str, name: &str) -> Status {
    let resource = GroupResource {
        group: "",
        resource: plural,
    };
    Status::not_found(resource, name)
}

/// Resolves the request's backend.
async fn locate(context: &Context) -> Result<Backend, Status> {
    let id = &context.info.path_name;
    match context.info.resource.as_str() {
        "services" => service(context, &ProxyTarget::read(id, "service")?),
        "pods" => {
            let wanted = ProxyTarget::read(id, "pod")?;
            plan::pod(&found(context, "pods", wanted.name)?, &wanted)
        }
        _ => {
            let wanted = ProxyTarget::read(id, "node")?;
            let backend = plan::node(&found(context, "nodes", wanted.name)?, &wanted)?;
            resolve_allowed(backend).await
        }
    }
}

/// Returns the address of a node's kubelet.
pub(crate) fn kubelet(context: &Context, node: &str) -> Result<Destination, Status> {
    kubelet_of(&context.server, node, &stored_node(&context.server, node)?)
}

/// Reads a Node from the local replica.
pub(crate) fn stored_node(server: &ServerState, name: &str) -> Result<Value, Status> {
    let stored = match server.builtin().resource("", "v1", "nodes") {
        Some(nodes) => server.storage.get(&nodes.storage_key("", name))?,
        None => None,
    };
    let stored = stored.ok_or_else(|| missing("nodes", name))?;
    parse_stored(&stored.bytes)
}

/// Returns the kubelet address in a Node object.
pub(crate) fn kubelet_of(server: &ServerState, name: &str, node: &Value) -> Result<Destination, Status> {
    let wanted = ProxyTarget {
        id: name,
        tls: true,
        name,
        port: "",
    };
    Ok(destination(server, &plan::node(node, &wanted)?))
}

/// Resolves the backend's host name, and rejects it unless all its addresses are allowed.
async fn resolve_allowed(backend: Backend) -> Result<Backend, Status> {
    let refused = |why: &str| Status::bad_request(why);
    let resolved = tokio::net::lookup_host((backend.host.as_str(), backend.port)).await;
    let resolved: Vec<_> = resolved
        .map_err(|_| refused(&format!("lookup {}: no such host", backend.host)))?
        .map(|address| address.ip())
        .collect();
    let first = *resolved.first().ok_or_else(|| refused("no addresses for hostname"))?;
    if !resolved.into_iter().all(plan::is_allowed) {
        return Err(refused("address not allowed"));
    }
    // Dial the checked address: a second lookup could return another one (DNS rebinding).
    let host = first.to_string();
    Ok(Backend { host, ..backend })
}

/// Picks a random ready pod of a Service.
fn service(context: &Context, wanted: &ProxyTarget<'_>) -> Result<Backend, Status> {
    let (namespace, name) = (&context.info.namespace, wanted.name);
    let service = read(context, "services", name)?;
    if service.is_none() && wanted.port.parse::<i64>().is_ok() {
        return Err(missing("services", name));
    }
    let port = plan::port_name(service.as_ref(), wanted)?;
    let of = ServiceRef {
        namespace,
        name,
        port: 0,
    };
    let slices = match context.catalog.resource("discovery.k8s.io", "v1", "endpointslices") {
        Some(resource) => services::slices(context.storage(), resource, &of)?,
        None => Vec::new(),
    };
    let endpoints = read(context, "endpoints", name)?;
    if service.is_none() && slices.is_empty() && endpoints.is_none() {
        return Err(missing("endpoints", name));
    }
    let mut ready = plan::endpoints(&slices, endpoints.as_ref(), namespace, port);
    while !ready.is_empty() {
        let one = ready.swap_remove(random::below(&*context.server.deps.entropy, ready.len()));
        if read(context, "pods", &one.pod)?.is_some_and(|pod| one.is_of(&pod)) {
            return Ok(Backend {
                host: one.ip,
                port: one.port,
                tls: wanted.tls,
                kubelet: None,
            });
        }
    }
    let message = format!("no endpoints available for service {:?}", wanted.id);
    Err(Status::service_unavailable(&message))
}

/// Rewrites the `Location` header to go through the proxy.
fn rewrite_location(rewriter: &Rewriter, mut response: Response<Body>) -> Response<Body> {
    let location = text(response.headers(), &header::LOCATION);
    if let Some(Ok(led)) = rewriter.address(location).map(HeaderValue::try_from) {
        response.headers_mut().insert(header::LOCATION, led);
    }
    response
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// Rewrites a redirect, or else the links of an HTML page, to go through the proxy.
async fn rewrite_page(context: &Context, rewriter: Rewriter, response: Response<Body>) -> Response<Body> {
    let headers = response.headers();
    let media = text(headers, &header::CONTENT_TYPE)
        .split(';')
        .next()
        .unwrap_or_default()
        .trim();
    if media != "text/html" || headers.contains_key(header::LOCATION) {
        return rewrite_location(&rewriter, response);
    }
    let Some(encoding) = Encoding::parse(text(headers, &header::CONTENT_ENCODING)) else {
        warn_of_links(context, &RewriteError::UnknownEncoding);
        return response;
    };
    let (mut parts, incoming) = response.into_parts();
    let page = match collect(context, incoming).await {
        Ok(page) => page,
        Err(all) => return Response::from_parts(parts, all),
    };
    let bytes = page.clone();
    // Rewriting a large page would block the runtime.
    let changed = tokio::task::spawn_blocking(move || rewriter.page(&bytes, encoding, PAGE_BYTES_MAX)).await;
    let changed = changed.unwrap_or_else(|panic| Err(RewriteError::Undecodable(panic.into())));
    let changed = changed.inspect_err(|error| warn_of_links(context, error));
    let page = changed.ok().flatten().map_or(page, Bytes::from);
    parts.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(parts, body::full(page))
}

/// Reports a page that keeps its links to the client, and to the log because browsers show no `Warning` header.
fn warn_of_links(context: &Context, error: &RewriteError) {
    tracing::warn!(path = %context.uri.path(), %error, "failed to rewrite the links of a proxied page");
    context.warn(format!(
        "the links of this page do not lead through the proxy, because {error}; use kubectl port-forward"
    ));
}

/// Buffers a page. If it is too large or fails midway, returns an equivalent of the original body as the error.
async fn collect(context: &Context, mut incoming: Body) -> Result<Bytes, Body> {
    let mut read = BytesMut::new();
    let rest = loop {
        let frame = match incoming.frame().await {
            None => return Ok(read.freeze()),
            Some(frame) => frame,
        };
        match frame.map(Frame::into_data) {
            Ok(Ok(data)) => read.extend_from_slice(&data),
            // Trailers are dropped.
            Ok(Err(_)) => {}
            Err(error) => break body::boxed(StreamBody::new(stream::iter([Err::<Frame<Bytes>, BoxError>(error)]))),
        }
        if read.len() > PAGE_BYTES_MAX {
            warn_of_links(
                context,
                &RewriteError::TooLarge {
                    bytes_max: PAGE_BYTES_MAX,
                },
            );
            break incoming;
        }
    };
    let read = stream::iter([Ok::<_, BoxError>(Frame::data(read.freeze()))]);
    Err(body::boxed(StreamBody::new(read.chain(BodyStream::new(rest)))))
}
