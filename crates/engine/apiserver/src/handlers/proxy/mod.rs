//! The `proxy` subresource of pods, services and nodes: requests that a server in a pod, or a kubelet, answers.

mod plan;
mod rewrite;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use engenho_catalog::{Catalog, Subresource};
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use serde_json::Value;

use self::plan::{Place, Wanted, is_proxied, path_below};
use self::rewrite::{Encoding, Rewriter};
use crate::admission;
use crate::base::random;
use crate::context::{Context, ServerState};
use crate::outbound::pass::{PassError, Passed, is_upgrade};
use crate::outbound::services::{self, ServiceRef};
use crate::outbound::{Destination, Roots, Tls};
use crate::protocol::body::{self, Body, BoxError};
use crate::protocol::request::RequestInfo;
use crate::protocol::status::{GroupResource, Status};
use crate::storage::parse_stored;

/// Longest page whose links are changed; longer ones go through as they are.
const PAGE_BYTES_MAX: usize = 8 << 20;
/// The client's address, and those of the proxies before.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// The path that the client asked for.
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// What a browser may do with an answer is not for the other server to say.
const CROSS_ORIGIN: [HeaderName; 4] = [
    header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
    header::ACCESS_CONTROL_ALLOW_HEADERS,
    header::ACCESS_CONTROL_ALLOW_METHODS,
    header::ACCESS_CONTROL_ALLOW_ORIGIN,
];

/// Whether a request streams to another server, by its body or by its connection: only one replica can be asked, and the
/// body may be of any length.
pub fn passes_through(request: &Request<Body>) -> bool {
    if is_proxied(&RequestInfo::decode(request.method(), request.uri())) {
        return true;
    }
    // Some clients offer another HTTP whenever they can; they get none.
    let protocol = request.headers().get(header::UPGRADE);
    let other_http = protocol.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"h2c"));
    is_upgrade(request.headers()) && !other_http
}

/// Passes a request on.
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
    // Without a majority, what is known here has to do: to reach a pod is needed most when little works.
    if let Err(status) = context.linearize().await {
        tracing::debug!(%status, "a request is passed on by what this replica knows");
    }
    let place = locate(context).await?;
    let permit = server.watches.clone().try_acquire_owned();
    let permit = permit.map_err(|_| Status::too_many_requests())?;
    let mut passed = Passed::new(context.take_request());
    let below = path_below(info);
    let reads = matches!(context.method, Method::GET | Method::HEAD);
    if below.is_empty() && reads && !passed.is_upgrade() {
        return Ok(redirect(passed.request.uri()));
    }
    let rewriter = Rewriter {
        prefix: plan::prefix(info),
        backend: authority(&place),
        asked: host(&passed),
    };
    prepare(context, &mut passed, &below, &rewriter);
    let upgrade = passed.is_upgrade();
    let to = destination(server, &place);
    let (mut response, permit) = match passed.send(&server.egress(), &to, None, permit).await {
        Ok((response, Some(permit))) => (response, permit),
        Ok((upgraded, None)) => return Ok(upgraded),
        Err(PassError::Outbound(error)) if upgrade => {
            return Err(Status::untyped(format!("error dialing backend: {error}")));
        }
        Err(PassError::Outbound(error)) => {
            let message = format!("error trying to reach service: {error}");
            return Err(Status::service_unavailable(&message));
        }
        Err(error @ PassError::NotUpgradable) => return Err(Status::bad_request(error.to_string())),
    };
    if upgrade && response.status().as_u16() < 400 {
        let code = response.status().as_u16();
        return Err(Status::untyped(format!("invalid upgrade response: status code {code}")));
    }
    for name in CROSS_ORIGIN {
        response.headers_mut().remove(name);
    }
    let response = if context.method == Method::HEAD {
        lead_back(&rewriter, response)
    } else {
        rewrite_page(rewriter, response).await
    };
    Ok(response.map(|answer| body::until_dropped(answer, permit)))
}

/// To the same path with a slash at its end, without which the links of a page would lead elsewhere.
fn redirect(uri: &Uri) -> Response<Body> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = Response::new(body::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(location) = HeaderValue::try_from(format!("{}/{query}", uri.path())) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// Host and port that the client asked for.
fn host(passed: &Passed) -> String {
    let named = passed.request.headers().get(header::HOST);
    let named = named.and_then(|host| host.to_str().ok()).map(str::to_owned);
    // HTTP/2 has it in the address.
    let authority = || passed.request.uri().authority().map(|authority| authority.to_string());
    named.or_else(authority).unwrap_or_default()
}

fn authority(place: &Place) -> String {
    if place.host.contains(':') {
        format!("[{}]:{}", place.host, place.port)
    } else {
        format!("{}:{}", place.host, place.port)
    }
}

/// Makes the request one to the other server.
fn prepare(context: &Context, passed: &mut Passed, below: &str, rewriter: &Rewriter) {
    let query = passed.request.uri().query();
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let path = plan::escape(below);
    let forwarded = format!("{}{path}", plan::escape(&rewriter.prefix));
    *passed.request.uri_mut() = format!("{path}{query}").parse().unwrap_or_default();
    let headers = passed.request.headers_mut();
    let mut put = |name: HeaderName, text: &str| {
        if let Ok(value) = HeaderValue::from_str(text) {
            headers.insert(name, value);
        }
    };
    put(header::HOST, &rewriter.asked);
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

fn destination(server: &ServerState, place: &Place) -> Destination {
    let certificates = server
        .deps
        .proxy_certificate
        .as_ref()
        .filter(|_| place.kubelet.is_some());
    let tls = place.tls.then(|| {
        Arc::new(Tls {
            // Whoever serves in a pod has no certificate for its address, and kubelets make their own.
            roots: Roots::Unverified,
            server_name: place.host.clone(),
            client: certificates.and_then(|certificates| certificates.for_kubelets()),
        })
    });
    Destination {
        host: place.host.clone(),
        port: place.port,
        tls,
        node: place.kubelet.clone(),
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

/// Where the request goes.
async fn locate(context: &Context) -> Result<Place, Status> {
    let id = &context.info.path_name;
    match context.info.resource.as_str() {
        "services" => service(context, &Wanted::read(id, "service")?),
        "pods" => {
            let wanted = Wanted::read(id, "pod")?;
            plan::pod(&found(context, "pods", wanted.name)?, &wanted)
        }
        _ => {
            let wanted = Wanted::read(id, "node")?;
            let place = plan::node(&found(context, "nodes", wanted.name)?, &wanted)?;
            judge(place).await
        }
    }
}

/// The kubelet of a node.
pub(crate) fn kubelet(context: &Context, node: &str) -> Result<Destination, Status> {
    kubelet_of(&context.server, node, &stored_node(&context.server, node)?)
}

/// A Node as this replica knows it.
pub(crate) fn stored_node(server: &ServerState, name: &str) -> Result<Value, Status> {
    let stored = match Catalog::builtin().resource("", "v1", "nodes") {
        Some(nodes) => server.storage.get(&nodes.storage_key("", name))?,
        None => None,
    };
    let stored = stored.ok_or_else(|| missing("nodes", name))?;
    parse_stored(&stored.bytes)
}

/// The kubelet of a Node with that name.
pub(crate) fn kubelet_of(server: &ServerState, name: &str, node: &Value) -> Result<Destination, Status> {
    let wanted = Wanted {
        id: name,
        tls: true,
        name,
        port: "",
    };
    Ok(destination(server, &plan::node(node, &wanted)?))
}

/// A place whose host has only addresses that requests may lead to.
async fn judge(place: Place) -> Result<Place, Status> {
    let refused = |why: &str| Status::bad_request(why);
    let resolved = tokio::net::lookup_host((place.host.as_str(), place.port)).await;
    let resolved: Vec<_> = resolved
        .map_err(|_| refused(&format!("lookup {}: no such host", place.host)))?
        .map(|address| address.ip())
        .collect();
    let first = *resolved.first().ok_or_else(|| refused("no addresses for hostname"))?;
    if !resolved.into_iter().all(plan::is_allowed) {
        return Err(refused("address not allowed"));
    }
    // The one that was judged, and not what the name may mean a moment later.
    let host = first.to_string();
    Ok(Place { host, ..place })
}

/// One of the pods that are ready behind a service.
fn service(context: &Context, wanted: &Wanted<'_>) -> Result<Place, Status> {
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
            return Ok(Place {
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

/// Leads a redirect back through the proxy.
fn lead_back(rewriter: &Rewriter, mut response: Response<Body>) -> Response<Body> {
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

/// Leads a redirect, or else the links of a page, back through the proxy.
async fn rewrite_page(rewriter: Rewriter, response: Response<Body>) -> Response<Body> {
    let headers = response.headers();
    let media = text(headers, &header::CONTENT_TYPE)
        .split(';')
        .next()
        .unwrap_or_default()
        .trim();
    let encoding = Encoding::parse(text(headers, &header::CONTENT_ENCODING));
    let Some(encoding) = encoding.filter(|_| media == "text/html" && !headers.contains_key(header::LOCATION)) else {
        return lead_back(&rewriter, response);
    };
    let (mut parts, incoming) = response.into_parts();
    let page = match collect(incoming).await {
        Ok(page) => page,
        Err(all) => return Response::from_parts(parts, all),
    };
    let bytes = page.clone();
    // A long page takes a while.
    let changed = tokio::task::spawn_blocking(move || rewriter.page(&bytes, encoding, PAGE_BYTES_MAX)).await;
    let page = changed.ok().flatten().map_or(page, Bytes::from);
    parts.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(parts, body::full(page))
}

/// A whole page; one that is too long, or breaks off, is given back as it came.
async fn collect(mut incoming: Body) -> Result<Bytes, Body> {
    let mut read = BytesMut::new();
    let rest = loop {
        let frame = match incoming.frame().await {
            None => return Ok(read.freeze()),
            Some(frame) => frame,
        };
        match frame.map(Frame::into_data) {
            Ok(Ok(data)) => read.extend_from_slice(&data),
            // Trailers say nothing of a page.
            Ok(Err(_)) => {}
            Err(error) => break body::boxed(StreamBody::new(stream::iter([Err::<Frame<Bytes>, BoxError>(error)]))),
        }
        if read.len() > PAGE_BYTES_MAX {
            break incoming;
        }
    };
    let read = stream::iter([Ok::<_, BoxError>(Frame::data(read.freeze()))]);
    Err(body::boxed(StreamBody::new(read.chain(BodyStream::new(rest)))))
}
