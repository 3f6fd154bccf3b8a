//! Handlers of authorized requests: they decode the request, call the registry or another server, and encode the response.

pub(crate) mod aggregate;
mod component_statuses;
mod decode;
mod derived;
mod dispatch;
mod endpoint;
mod health;
mod item;
mod metrics;
mod nonresource;
mod openid;
mod pods;
pub(crate) mod proxy;
mod replay;
mod resource_metrics;
mod response;
mod reviews;
mod scale;
mod streams;
mod table;
mod token_request;
mod token_review;
mod unserved;
mod verbs;
mod websocket;
mod zpages;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use engenho_catalog::{Resource, Verb};
use http::request::Parts;
use http::{Method, Request, Response};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::endpoint::Endpoint;
pub(crate) use self::health::has_default_roles;
use crate::audit::AuditContext;
use crate::authorizer::Identity;
use crate::context::extension::Loopback;
use crate::context::{Context, ServerState};
use crate::discovery::custom::ServedApis;
use crate::outbound::reverse_proxy::ProxiedResponse;
use crate::protocol::body::Body;
use crate::protocol::identity::Peer;
use crate::protocol::negotiate::{self, Media, Offer, Output};
use crate::protocol::request::RequestInfo;
use crate::protocol::respond;
use crate::protocol::status::Status;
use crate::storage::Fence;
use crate::storage::retry::RetryMode;
use crate::tenants::tokens;

/// Attributes of a request that has passed the filters.
pub(crate) struct Authorized<'a> {
    pub server: &'a Arc<ServerState>,
    pub info: &'a RequestInfo,
    /// The user, after impersonation.
    pub user: Identity,
    /// The name that the history gives the request's writes. `None` for a read.
    pub author: Option<String>,
    /// Retry mode of a forwarded write.
    pub retry_mode: &'a RetryMode,
    pub audited: Option<&'a Arc<AuditContext>>,
    pub deadline: Instant,
}

/// Serves a request here or through an aggregated API server.
pub(crate) async fn handle(authorized: Authorized<'_>, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (server, info) = (authorized.server, authorized.info);
    if unserved::is_ambiguous(info) {
        return Err(Status::no_such_resource());
    }
    if let Some(handler) = server
        .deps
        .options
        .extensions
        .handlers
        .iter()
        .find(|handler| handler.handles(info))
    {
        let mut response = handler
            .serve(&Loopback(Arc::clone(server)), info, &authorized.user, request)
            .await?;
        // This keeps the body, which may hold credentials, out of the audit log.
        response.extensions_mut().insert(ProxiedResponse);
        return Ok(response);
    }
    if let Some(remote) = server.aggregator.remote(&server.storage, &info.path)? {
        let proxied = aggregate::handle(server, &remote, info, &authorized.user, request, authorized.deadline);
        return Ok(Box::pin(proxied).await);
    }
    if info.resource_request {
        handle_resource(authorized, request).await
    } else {
        nonresource::handle(server, info, request).await
    }
}

async fn handle_resource(authorized: Authorized<'_>, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (server, info) = (authorized.server, authorized.info);
    let (served, found) = find(server, info).await;
    let Some(resource) = found.filter(|resource| !unserved::wrong_scope(resource, info)) else {
        return unserved::unknown(server, info);
    };
    check_scope(&resource, info)?;
    let endpoint = Endpoint::of(&resource, &info.subresource);
    let (mut parts, incoming) = request.into_parts();
    let output = negotiate_output(&resource, endpoint, info, &parts)?;
    let storage = match authorized.retry_mode {
        RetryMode::Plain | RetryMode::HalfDone => parts
            .extensions
            .get::<Fence>()
            .map(|fence| server.storage.fenced(*fence)),
        RetryMode::Slots(slots) => Some(server.storage.in_slots(Arc::clone(slots))),
        RetryMode::Applied(applied) => Some(server.storage.replaying(applied.revision)),
    };
    let storage = match crate::storage::quota_writer(&authorized.user, info) {
        Some(writer) => {
            let storage = storage.unwrap_or_else(|| server.storage.clone());
            Some(storage.with_quota(server.deps.options.store_quota.clone(), writer))
        }
        None => storage,
    };
    let storage = match &authorized.author {
        Some(author) => Some(storage.unwrap_or_else(|| server.storage.clone()).by(author)),
        None => storage,
    };
    let mut context = Context {
        server: server.clone(),
        catalog: served.catalog.clone(),
        served,
        info: info.clone(),
        identity: authorized.user,
        storage_override: storage.map(Arc::new),
        resource,
        method: parts.method,
        headers: parts.headers,
        peer: parts.extensions.remove::<Peer>(),
        uri: parts.uri,
        output,
        body: Mutex::new(Some(incoming)),
        upgrade: Mutex::new(parts.extensions.remove()),
        deadline: authorized.deadline,
        warnings: Mutex::default(),
        annotations: Mutex::default(),
        audited: authorized.audited.cloned(),
        stale: Mutex::default(),
        behind: AtomicBool::default(),
        pod_security: Mutex::default(),
        withholds_tokens: false,
    };
    if tokens::is_for_secrets(&context) {
        let withholds_tokens = Box::pin(tokens::screen(&context)).await?;
        context.withholds_tokens = withholds_tokens;
    }
    warn_if_deprecated(&context);
    let served = match authorized.retry_mode {
        RetryMode::Applied(applied) => Box::pin(replay::respond(&context, endpoint, applied)).await,
        RetryMode::Plain | RetryMode::Slots(_) | RetryMode::HalfDone => dispatch::run(&context, endpoint).await,
    };
    let served = served.map_err(|status| crate::registry::corrupt::explain(&context, status));
    let mut response =
        served.unwrap_or_else(|status| respond::error(&status, negotiate::error_output(&context.headers)));
    context.finish(&mut response);
    Ok(response)
}

fn negotiate_output(
    resource: &Resource,
    endpoint: Option<Endpoint>,
    info: &RequestInfo,
    parts: &Parts,
) -> Result<Output, Status> {
    if endpoint == Some(Endpoint::Proxy) {
        // The `Accept` header is meant for the backend.
        let media = negotiate::plain_output(&parts.headers, true).unwrap_or(Media::Json);
        return Ok(Output { media, ..Output::JSON });
    }
    if parts.method == Method::HEAD && !resource.is_custom() {
        return Err(Status::method_not_allowed());
    }
    let offer = Offer {
        list: info.path_name.is_empty() && matches!(parts.method, Method::GET | Method::HEAD),
        protobuf: !resource.is_custom(),
        table: endpoint.is_none_or(Endpoint::allows_table),
    };
    negotiate::object_output(&parts.headers, info.query.bool("pretty"), offer)
}

fn warn_if_deprecated(context: &Context) {
    let (info, resource) = (&context.info, &context.resource);
    let is_verb_served = Verb::parse(&info.verb).is_some_and(|verb| resource.verbs.contains(verb));
    if let Some(text) = endpoint::deprecation(resource).filter(|_| is_verb_served || !info.subresource.is_empty()) {
        context.warn(text);
        let metrics = &context.server.metrics;
        metrics.deprecated(&resource.group, &resource.version, &resource.plural, &info.subresource);
        context.annotate("k8s.io/deprecated".into(), "true".into());
    }
    if let Some(text) = context
        .custom_version()
        .and_then(|(_, version)| version.deprecation.clone())
    {
        context.warn(text);
    }
}

/// Returns the served APIs and the requested resource. A stale replica may not have a new CRD yet, so it catches up
/// before a resource is reported as unknown.
async fn find(server: &ServerState, info: &RequestInfo) -> (Arc<ServedApis>, Option<Arc<Resource>>) {
    let look = || {
        let served = server.served();
        let found = served.catalog.resource(&info.group, &info.version, &info.resource);
        let found = found.cloned();
        (served, found)
    };
    let (served, found) = look();
    if found.is_some() || unserved::is_builtin(server, &info.group) || server.storage.linearize().await.is_err() {
        return (served, found);
    }
    look()
}

/// Outside a namespace, a namespaced resource can only be listed and watched.
fn check_scope(resource: &Resource, info: &RequestInfo) -> Result<(), Status> {
    let review = !resource.is_stored();
    if resource.namespaced && info.namespace.is_empty() && !matches!(info.verb.as_str(), "list" | "watch") && !review {
        return Err(Status::method_not_allowed());
    }
    Ok(())
}
