//! The pod subresources `log`, `exec`, `attach` and `portforward`. The API server locates the pod's kubelet and relays
//! the bytes; the kubelet speaks the client's streaming protocol.

mod plan;

use engenho_catalog::Subresource;
use engenho_features::Feature;
use http::{Request, Response, StatusCode};
use serde_json::Value;

use crate::context::Context;
use crate::handlers::proxy;
use crate::outbound::reverse_proxy::{ProxyError, ProxyRequest};
use crate::protocol::body::{self, Body};
use crate::protocol::status::Status;
use crate::storage::parse_stored;
use crate::{admission, tenants};

/// Maximum size of a kubelet's error response that is relayed.
const ERROR_BYTES_MAX: usize = 50_000;

/// Serves a log, exec, attach or port-forward request.
pub(crate) async fn handle(context: &Context, subresource: &Subresource) -> Result<Response<Body>, Status> {
    let (server, info) = (&context.server, &context.info);
    let is_log = !subresource.connect;
    if is_log {
        plan::validate_log_options(&info.path_name, &info.query)?;
    } else {
        authorize_create(context).await?;
    }
    // As upstream, look the pod up before admission. Logs matter most during an outage, and change nothing.
    let unconfirmed = if is_log {
        context.linearize_or_stale().await
    } else {
        context.prepare_read(None).await?;
        None
    };
    let Some(stored) = context.storage().get(&context.key(&info.path_name))? else {
        // The pod may exist on a fresher replica, so do not report a 404.
        return Err(unconfirmed.unwrap_or_else(|| context.not_found(&info.path_name)));
    };
    let pod: Value = parse_stored(&stored.bytes)?;
    if subresource.connect {
        Box::pin(tenants::connect(context, &pod)).await?;
        admission::connect(context, subresource, "").await?;
    }
    let path = plan::location(&pod, &info.subresource, &info.query)?;
    let Some(node) = plan::node_of(&pod) else {
        if is_log {
            let mut nothing = Response::new(body::empty());
            *nothing.status_mut() = StatusCode::NO_CONTENT;
            return Ok(nothing);
        }
        let message = format!("pod {} does not have a host assigned", info.path_name);
        return Err(Status::bad_request(message));
    };
    let to = proxy::kubelet(context, node)?;
    if !is_log && context.features().enabled(Feature::ExtendWebSocketsToKubelet) {
        let labels = [info.subresource.as_str(), "proxied_to_kubelet"];
        server.metrics.streams.with_label_values(&labels).inc();
    }
    let permit = server.open_stream(&context.identity)?;
    let mut request = context.take_request();
    let mut handshake = None;
    if is_log {
        // This server speaks WebSocket with the client. The kubelet gets a plain GET with all options in its URL.
        handshake = super::websocket::Handshake::for_log(&mut request)?;
        request = Request::new(body::empty());
    }
    let mut proxied = ProxyRequest::new(request);
    if !is_log && !proxied.is_upgrade() {
        return Err(Status::bad_request("Upgrade request required"));
    }
    *proxied.request.uri_mut() = path.parse().map_err(Status::internal)?;
    proxied.request.headers_mut().remove(http::header::HOST);
    let (response, permit) = match proxied.send(&server.egress(), &to, None, permit).await {
        Ok((response, Some(permit))) => (response, permit),
        Ok((upgraded, None)) => return Ok(upgraded),
        Err(ProxyError::Outbound(error)) if is_log => {
            return Err(Status::internal(format!("Get \"https://{}{path}\": {error}", to.host)));
        }
        Err(ProxyError::Outbound(error)) => return Err(Status::untyped(format!("error dialing backend: {error}"))),
        Err(error @ ProxyError::NotUpgradable) => return Err(Status::bad_request(error.to_string())),
    };
    if is_log && !response.status().is_success() {
        return Err(refusal(context, response).await);
    }
    let response = response.map(|reply| body::until_dropped(reply, permit));
    Ok(match handshake {
        Some(handshake) => handshake.accept(response.into_body(), server.drain.clone()),
        None => response,
    })
}

/// Requires the verb `create`. A WebSocket handshake is a GET, so the filter chain has only checked `get`.
async fn authorize_create(context: &Context) -> Result<(), Status> {
    let gate = Feature::AuthorizePodWebsocketUpgradeCreatePermission;
    if context.info.verb == "create" || !context.features().enabled(gate) {
        return Ok(());
    }
    let mut attributes = context.info.attributes(&context.identity);
    attributes.verb = "create".into();
    let decision = context.server.deps.authorizer.authorize(&attributes).await;
    match &decision.error {
        Some(error) => Err(Status::untyped(error.as_str())),
        None if decision.allowed() => Ok(()),
        None => Err(Status::forbidden(context.gr(), &attributes.name, &decision.reason)),
    }
}

/// Converts a kubelet's error response for a log request to a Status.
async fn refusal(context: &Context, response: Response<Body>) -> Status {
    let (head, reply) = response.into_parts();
    let message = body::read(reply, ERROR_BYTES_MAX).await.unwrap_or_default();
    let message = String::from_utf8_lossy(&message).trim().to_owned();
    let name = &context.info.path_name;
    match head.status.as_u16() {
        400 => Status::bad_request(message),
        404 => {
            let mut status = context.not_found(name);
            status.message = format!("the server could not find the requested resource ( {message} )");
            status
        }
        401 => Status {
            code: 401,
            reason: "Unauthorized".into(),
            ..Status::untyped(format!(
                "the server has asked for the client to provide credentials ( pods/log {name})"
            ))
        },
        403 => Status {
            code: 403,
            reason: "Forbidden".into(),
            ..Status::untyped(format!("{message} ( pods/log {name})"))
        },
        _ => Status::internal(message),
    }
}
