//! Logs of pods, and streams into them: `log`, `exec`, `attach`, `portforward`. The agent of the pod's node answers, in the
//! protocol that the client speaks; this server finds it and carries the bytes.

mod plan;
mod websocket;

use engenho_catalog::Subresource;
use http::{Request, Response, StatusCode};
use serde_json::Value;

use crate::admission;
use crate::context::Context;
use crate::handlers::proxy;
use crate::outbound::pass::{PassError, Passed};
use crate::protocol::body::{self, Body};
use crate::protocol::status::Status;
use crate::storage::parse_stored;

/// Longest refusal of an agent that is passed on.
const REFUSAL_BYTES_MAX: usize = 50_000;

/// Answers a request for a stream.
pub(crate) async fn handle(context: &Context, subresource: &Subresource) -> Result<Response<Body>, Status> {
    let (server, info) = (&context.server, &context.info);
    let is_log = !subresource.connect;
    if is_log {
        plan::validate_log_options(&info.path_name, &info.query)?;
    }
    // The pod is looked up first, as upstream does: what isn't there cannot be connected to. Without a majority, what is
    // known here has to do: logs are needed most when little works.
    let known = context.linearize().await;
    let Some(stored) = context.storage().get(&context.key(&info.path_name))? else {
        // Another replica may know the pod.
        known?;
        return Err(context.not_found(&info.path_name));
    };
    if let Err(status) = known {
        tracing::debug!(%status, "a stream is opened by what this replica knows");
    }
    let pod: Value = parse_stored(&stored.bytes)?;
    if subresource.connect {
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
    let permit = server.watches.clone().try_acquire_owned();
    let permit = permit.map_err(|_| Status::too_many_requests())?;
    let mut request = context.take_request();
    let mut handshake = None;
    if is_log {
        // This server speaks WebSocket with the client. The kubelet gets a plain GET with all options in its URL.
        handshake = websocket::Handshake::read(&mut request)?;
        request = Request::new(body::empty());
    }
    let mut passed = Passed::new(request);
    if !is_log && !passed.is_upgrade() {
        return Err(Status::bad_request("Upgrade request required"));
    }
    *passed.request.uri_mut() = path.parse().map_err(Status::internal)?;
    passed.request.headers_mut().remove(http::header::HOST);
    let (response, permit) = match passed.send(&server.egress(), &to, None, permit).await {
        Ok((response, Some(permit))) => (response, permit),
        Ok((upgraded, None)) => return Ok(upgraded),
        Err(PassError::Outbound(error)) if is_log => {
            return Err(Status::internal(format!("Get \"https://{}{path}\": {error}", to.host)));
        }
        Err(PassError::Outbound(error)) => return Err(Status::untyped(format!("error dialing backend: {error}"))),
        Err(error @ PassError::NotUpgradable) => return Err(Status::bad_request(error.to_string())),
    };
    if is_log && !response.status().is_success() {
        return Err(refusal(context, response).await);
    }
    let response = response.map(|answer| body::until_dropped(answer, permit));
    Ok(match handshake {
        Some(handshake) => handshake.accept(response.into_body(), server.drain.clone()),
        None => response,
    })
}

/// What an agent says instead of a log, in the form that clients of the API know.
async fn refusal(context: &Context, response: Response<Body>) -> Status {
    let (head, answer) = response.into_parts();
    let said = body::read(answer, REFUSAL_BYTES_MAX).await.unwrap_or_default();
    let said = String::from_utf8_lossy(&said).trim().to_owned();
    match head.status.as_u16() {
        400 => Status::bad_request(said),
        404 => {
            let mut status = context.not_found(&context.info.path_name);
            status.message = format!("the server could not find the requested resource ( {said} )");
            status
        }
        _ => Status::internal(said),
    }
}
