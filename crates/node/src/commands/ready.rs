//! `engenho status --ready`: a health check of one member, for container engines and scripts.

use engenho_admin::api::{FullStatus, GetStatus};
use engenho_admin::{Client, Target};
use foundation::failure::FailureKind;
use revoada_core::Class;
use serde_json::json;

use super::print_json;
use super::status::StatusArgs;
use crate::cli::Output;
use crate::output::{CommandError, print};

/// Succeeds if the member is ready. Every failure has exit code 1, because Docker reserves the others.
pub(crate) async fn ready(args: &StatusArgs, target: &Target) -> Result<(), CommandError> {
    let asking = async { Ok::<_, CommandError>(Client::open(target).await?.call(&GetStatus).await?) };
    let reply = asking.await.map_err(|error| error.with_kind(FailureKind::Failed))?;
    if let Some(problem) = problem(&reply) {
        let message = format!("the member is not ready: {problem}");
        return Err(CommandError::failed(message, "see `engenho status`"));
    }
    match args.output.output {
        Output::Json => print_json(&json!({ "ready": true })),
        _ => print("ready"),
    }
}

fn problem(status: &FullStatus) -> Option<String> {
    if let Some(reason) = &status.halted {
        return Some(format!("it has halted: {reason}"));
    }
    if !status.cluster.quorum {
        return Some("it reaches no quorum".to_owned());
    }
    let own = status.cluster.members.iter().find(|member| member.is_self);
    let Some(own) = own.filter(|own| own.api_ready || own.class == Class::Witness) else {
        return Some("it does not serve the API".to_owned());
    };
    if status.unhealthy.iter().any(|it| it.member == own.id) {
        return Some("it is unhealthy".to_owned());
    }
    let reason = status.pods_not_ready.as_ref()?;
    Some(format!("it cannot run pods: {reason}"))
}
