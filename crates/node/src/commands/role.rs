//! Commands that change one member's role or membership: `promote`, `demote`, `drain`, `release`, `leave` and `expel`.

use engenho_admin::api::RoleRequest;
use engenho_admin::{Client, Target};
use revoada_core::chain::{AccessChange, Block, Event};
use revoada_core::join_secret::EXPIRES_MS;
use serde_json::{Value, json};

use super::key_exposure::KeyExposure;
use super::print_json;
use crate::cli::{ExpelArgs, LeaveArgs, MemberArgs, Output};
use crate::output::{CommandError, clean, print};

/// Prefers a member as a voter.
pub async fn promote(args: MemberArgs, target: &Target) -> Result<(), CommandError> {
    request_role(args, RoleRequest::Promote, false, "is now preferred as a voter", target).await
}

/// Demotes a voter to standby, or a standby to worker.
pub async fn demote(args: MemberArgs, target: &Target) -> Result<(), CommandError> {
    request_role(args, RoleRequest::Demote, false, "is being demoted by one role", target).await
}

/// Removes a member's replica role. Its pods are not evicted.
pub async fn drain(args: MemberArgs, force: bool, target: &Target) -> Result<(), CommandError> {
    let done = "is drained of its replica role, but its pods are not evicted (`kubectl drain` does that)";
    request_role(args, RoleRequest::Drain, force, done, target).await
}

/// Removes the hold that `promote`, `demote` or `drain` set.
pub async fn release(args: MemberArgs, target: &Target) -> Result<(), CommandError> {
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
    client.role_with(&args.member, request, force).await?;
    let mut words = format!(
        "{} {done}; `engenho status --watch` shows role changes",
        clean(&args.member)
    );
    if matches!(request, RoleRequest::Promote)
        && let Ok(status) = client.status().await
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
pub async fn leave(args: LeaveArgs, force: bool, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    client.leave_with(force).await?;
    print_result(
        args.output.output,
        &json!({ "left": true }),
        "this member left the cluster and is shutting down",
    )
}

/// Bans a member's key permanently.
pub async fn expel(args: ExpelArgs, force: bool, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let before = client.chain().await?;
    // The member that answers may be the one that goes.
    let secrets = match before.blocks.iter().any(adds_join_secret) {
        true => super::join_secret::valid(&client, revoada_core::Class::Node).await?,
        false => Vec::new(),
    };
    let are_images_unchecked = match force {
        true => client
            .expel_with(&args.member, &args.reason, true)
            .await
            .map(|()| false)?,
        false => !client.expel_guarded(&args.member, &args.reason).await?,
    };
    let keys = KeyExposure::of(&before, &args.member);
    let mut words = format!(
        "{} is expelled: its key, and the kubeconfigs and tickets that it issued, are rejected from now on",
        clean(&args.member)
    );
    words += keys.warning();
    words += &super::join_secret::warnings(&secrets);
    let mut result = json!({
        "expelled": args.member,
        "reason": args.reason,
        "hadKeys": keys == KeyExposure::Certain,
        "mayHaveKeys": keys != KeyExposure::Never,
    });
    if are_images_unchecked {
        result["imagesUnchecked"] = json!(true);
        words += "\nwarning: its images could not be checked for last copies: import again any that only it had";
    }
    if !secrets.is_empty() {
        result["validJoinSecrets"] = json!(secrets);
    }
    print_result(args.output.output, &result, &words)
}

fn adds_join_secret(block: &Block) -> bool {
    matches!(
        &block.event,
        Event::Access { change: AccessChange::TicketIssued { expires_ms, .. }, .. } if *expires_ms == EXPIRES_MS
    )
}

pub(super) fn print_result(output: Output, value: &Value, words: &str) -> Result<(), CommandError> {
    match output {
        Output::Json => print_json(value),
        _ => print(words),
    }
}
