//! Authorization filter: runs the authorizer chain and builds the 403 response.

use std::sync::Arc;

use engenho_authz::{Verdict, node_name};
use http::{Response, StatusCode};
use tokio::time::Instant;

use crate::audit::AuditContext;
use crate::authorizer::Identity;
use crate::context::ServerState;
use crate::protocol::body::Body;
use crate::protocol::forbidden::refusal;
use crate::protocol::request::RequestInfo;
use crate::protocol::respond;
use crate::protocol::status::Status;

/// Rejection of a request by the authorization filter.
pub(crate) enum Refused {
    /// The request is not allowed.
    Forbidden(Status),
    /// An authorizer failed and none allowed the request.
    Failed(Response<Body>),
}

/// Authorizes a request.
pub(crate) async fn request(
    server: &ServerState,
    info: &RequestInfo,
    user: &Identity,
    audited: Option<&Arc<AuditContext>>,
) -> Result<(), Refused> {
    // Until the default roles exist, a 403 would hide from probes that the server is still starting.
    if matches!(info.path.as_str(), "/healthz" | "/livez" | "/readyz") && !crate::handlers::has_default_roles(server) {
        return Ok(());
    }
    let begun = Instant::now();
    let attributes = info.attributes(user);
    let mut decision = server.deps.authorizer.authorize(&attributes).await;
    // A kubelet may have seen its pod on a replica that is ahead of this one. Catch up before denying it.
    let is_node_refused =
        decision.verdict == Verdict::NoOpinion && decision.error.is_none() && node_name(user).is_some();
    if is_node_refused && server.storage.linearize().await.is_ok() {
        decision = server.deps.authorizer.authorize(&attributes).await;
    }
    let result = match decision.verdict {
        _ if decision.error.is_some() && !decision.allowed() => "error",
        Verdict::Allow => "allowed",
        Verdict::Deny => "denied",
        Verdict::NoOpinion => "no-opinion",
    };
    server.metrics.authorization(result, begun.elapsed());
    server.metrics.filter("authorization", begun.elapsed());
    if let Some(audited) = audited {
        audited.track_latency("authorization", begun.elapsed());
        let allowed = if decision.allowed() { "allow" } else { "forbid" };
        audited.annotate("authorization.k8s.io/decision", allowed);
        audited.annotate("authorization.k8s.io/reason", &decision.reason);
    }
    match decision.error {
        _ if decision.allowed() => Ok(()),
        Some(error) => Err(Refused::Failed(undecided(info, &error))),
        None => Err(Refused::Forbidden(refusal(&attributes, &decision.reason))),
    }
}

/// Returns the 500 for an authorizer error. As upstream, it is plain text instead of a Status.
fn undecided(info: &RequestInfo, error: &str) -> Response<Body> {
    let text = format!("Internal Server Error: {:?}: {error}\n", info.path);
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    respond::text(StatusCode::INTERNAL_SERVER_ERROR, text)
}
