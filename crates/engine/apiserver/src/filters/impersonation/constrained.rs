//! Constrained impersonation: tries each mode against the authorizer.

use tokio::time::Instant;

use super::plan::{Mode, Step};
use crate::authorizer::{Attributes, Identity};
use crate::context::ServerState;
use crate::protocol::forbidden;
use crate::protocol::status::Status;

/// Returns the first mode that allows `request` as `target`, or the error of the first that applies. The requester's
/// last successful mode goes first.
pub(super) async fn permit(server: &ServerState, request: &Attributes, target: &Identity) -> Result<Mode, Status> {
    let (begun, metrics) = (Instant::now(), &server.metrics.impersonation);
    let key = *blake3::hash(request.identity.user.as_bytes()).as_bytes();
    let last = server.impersonation_modes.lock().get(&key, 0);
    let mut modes = Mode::ALL;
    modes.sort_by_key(|mode| Some(mode.name()) != last);
    let mut first_error = None;
    for mode in modes {
        if !mode.applies(&request.identity, target) {
            continue;
        }
        match run(server, mode, mode.steps(request, target)).await {
            Ok(()) => {
                server.impersonation_modes.lock().put(key, mode.name(), u64::MAX);
                metrics.attempts.record(mode.name(), true, begun.elapsed());
                return Ok(mode);
            }
            Err(status) => first_error = first_error.or(Some(status)),
        }
    }
    metrics.attempts.record("", false, begun.elapsed());
    Err(first_error.unwrap_or_else(|| Status::untyped("all impersonation modes failed")))
}

async fn run(server: &ServerState, mode: Mode, steps: Vec<Step>) -> Result<(), Status> {
    for step in steps {
        match step {
            Step::Check(attributes) => check(server, mode, &attributes).await?,
            Step::Each {
                mut attributes,
                wildcard,
                pairs,
            } => {
                if let Some((subresource, name)) = wildcard {
                    attributes.subresource = subresource.into();
                    attributes.name = name.into();
                    if check(server, mode, &attributes).await.is_ok() {
                        continue;
                    }
                }
                for pair in pairs {
                    (attributes.subresource, attributes.name) = pair;
                    check(server, mode, &attributes).await?;
                }
            }
            Step::Refuse(status) => return Err(status),
        }
    }
    Ok(())
}

async fn check(server: &ServerState, mode: Mode, attributes: &Attributes) -> Result<(), Status> {
    let begun = Instant::now();
    let decision = server.deps.authorizer.authorize(attributes).await;
    let checks = &server.metrics.impersonation.checks;
    checks.record(mode.name(), decision.allowed(), begun.elapsed());
    forbidden::unless_allowed(attributes, &decision)
}
