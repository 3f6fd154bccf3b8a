//! Authentication filter: takes the identity that the listener found, or verifies the bearer token.

use std::sync::Arc;

use engenho_authn::Accepted;
use http::Request;
use tokio::time::Instant;

use super::timeout::REQUEST_TIMEOUT_MAX;
use crate::authn;
use crate::authorizer::Identity;
use crate::context::ServerState;
use crate::metrics::Attempted;
use crate::protocol::body::Body;
use crate::protocol::identity;
use crate::protocol::status::Status;
use crate::tokens::BearerToken;

/// Who sends a request. Others may have to be asked, which is bounded in number and time.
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
    let judged = verify(server, &token).await;
    let attempted = match &judged {
        Ok(accepted) => Attempted::Success(&accepted.identity.user),
        Err(_) => Attempted::Error,
    };
    server.deps.observers.door.attempted(attempted, begun.elapsed());
    let mut accepted = judged?;
    warnings.append(&mut accepted.warnings);
    Ok(accepted.identity)
}

async fn verify(server: &Arc<ServerState>, token: &BearerToken) -> Result<Accepted, Status> {
    let _permit = server.judging.try_acquire().map_err(|_| Status::too_many_requests())?;
    let audiences = authn::api_audiences(server);
    let judged = authn::authenticate(server, token.text(), audiences);
    let judged = tokio::time::timeout(REQUEST_TIMEOUT_MAX, judged).await;
    judged
        .map_err(|_| Status::unavailable("the sender of the request cannot be told in time"))??
        .map_err(|refused| {
            tracing::debug!(%refused, "a bearer token was refused");
            Status::unauthorized()
        })
}
