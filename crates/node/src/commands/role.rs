//! Commands that change one member's role or membership: `promote`, `demote`, `drain`, `release` and `leave`.

use engenho_admin::api::{ChangeRole, GetStatus, Leave, LeaveOptions, RoleRequest};
use engenho_admin::{Client, Target};
use serde_json::{Value, json};

use super::print_json;
use crate::cli::{LeaveArgs, MemberArgs, Output};
use crate::output::{CommandError, clean, print};

/// Prefers a member as a voter.
pub(crate) async fn promote(args: MemberArgs, target: &Target) -> Result<(), CommandError> {
    request_role(args, RoleRequest::Promote, false, "is now preferred as a voter", target).await
}

/// Demotes a voter to standby, or a standby to worker.
pub(crate) async fn demote(args: MemberArgs, target: &Target) -> Result<(), CommandError> {
    request_role(args, RoleRequest::Demote, false, "is being demoted by one role", target).await
}

/// Removes a member's replica role. Its pods are not evicted.
pub(crate) async fn drain(args: MemberArgs, force: bool, target: &Target) -> Result<(), CommandError> {
    let done = "is drained of its replica role, but its pods are not evicted (`kubectl drain` does that)";
    request_role(args, RoleRequest::Drain, force, done, target).await
}

/// Removes the hold that `promote`, `demote` or `drain` set.
pub(crate) async fn release(args: MemberArgs, target: &Target) -> Result<(), CommandError> {
    request_role(args, RoleRequest::Release, false, "can take any role again", target).await
}

async fn request_role(
    args: MemberArgs,
    request: RoleRequest,
    force: bool,
    done: &str,
    target: &Target,
) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let member = args.member.clone();
    client.call(&ChangeRole { member, request, force }).await?;
    let mut words = format!(
        "{} {done}; `engenho status --watch` shows role changes",
        clean(&args.member)
    );
    if matches!(request, RoleRequest::Promote)
        && let Ok(status) = client.call(&GetStatus).await
    {
        let members = status.cluster.members.iter();
        let promoted = members.filter(|member| member.hold.as_deref() == Some("voter"));
        let names: Vec<&str> = promoted.map(|member| member.name.as_str()).collect();
        if names.len() > status.cluster.formation.voters {
            words += &format!(
                "\nwarning: only {} of the promoted members ({}) can vote; a promoted voter keeps its vote until `engenho release MEMBER`",
                status.cluster.formation.voters,
                clean(&names.join(", "))
            );
        }
    }
    print_result(
        args.output.output,
        &json!({ "member": args.member, "request": request }),
        &words,
    )
}

/// Removes this member from the cluster.
pub(crate) async fn leave(args: LeaveArgs, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    client.call(&Leave(Some(LeaveOptions { force: args.force }))).await?;
    print_result(
        args.output.output,
        &json!({ "left": true }),
        "this member left the cluster and is shutting down",
    )
}

pub(super) fn print_result(output: Output, value: &Value, words: &str) -> Result<(), CommandError> {
    match output {
        Output::Json => print_json(value),
        _ => print(words),
    }
}
