//! Authentication filter: takes the user that the listener authenticated, or verifies the bearer token.

use std::sync::Arc;

use engenho_authn::Accepted;
use http::Request;
use tokio::time::Instant;

use crate::authn;
use crate::authorizer::Identity;
use crate::context::ServerState;
use crate::context::deps::REQUEST_TIMEOUT_MAX;
use crate::metrics::AuthnResult;
use crate::protocol::body::Body;
use crate::protocol::identity::{self, Peer};
use crate::protocol::status::Status;
use crate::tokens::BearerToken;

/// Returns the request's user. Token verification may call external services, so its concurrency and duration are
/// bounded.
pub(super) async fn authenticate(
    server: &Arc<ServerState>,
    request: &mut Request<Body>,
    warnings: &mut Vec<String>,
) -> Result<Identity, Status> {
    if let Some(known) = request.extensions_mut().remove::<Identity>() {
        return Ok(known);
    }
    let Some(token) = request.extensions_mut().remove::<BearerToken>() else {
        return Ok(identity::anonymous());
    };
    let begun = Instant::now();
    let peer = request.extensions().get::<Peer>();
    let client = peer.map(|peer| peer.0.to_string()).unwrap_or_default();
    let result = verify(server, &token, &client).await;
    let attempted = match &result {
        Ok(accepted) => AuthnResult::Success(&accepted.identity.user),
        Err(_) => AuthnResult::Error,
    };
    server.deps.observers.listener.attempted(attempted, begun.elapsed());
    let mut accepted = result?;
    warnings.append(&mut accepted.warnings);
    Ok(accepted.identity)
}

async fn verify(server: &Arc<ServerState>, token: &BearerToken, client: &str) -> Result<Accepted, Status> {
    let audiences = authn::api_audiences(server);
    let result = authn::authenticate(server, token.text(), audiences, client);
    let result = tokio::time::timeout(REQUEST_TIMEOUT_MAX, result).await;
    result
        .map_err(|_| Status::unavailable("timed out authenticating the request"))??
        .map_err(|refused| {
            tracing::debug!(%refused, "bearer token authentication failed");
            Status::unauthorized()
        })
}
