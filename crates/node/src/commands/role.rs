//! What an operator asks of single members: `promote`, `demote`, `drain`, `release`, `leave`, `expel`.

use std::path::Path;

use engenho_admin::Client;
use engenho_admin::api::RoleRequest;
use revoada_core::Role;
use revoada_core::chain::{Bundle, Event};
use serde_json::{Value, json};

use super::print_json;
use crate::cli::{ExpelArgs, LeaveArgs, MemberArgs, Output};
use crate::output::{ChainNames, CommandError, clean, print};

/// Prefers a member as a voter.
pub async fn promote(args: MemberArgs, data_dir: &Path) -> Result<(), CommandError> {
    ask(args, RoleRequest::Promote, "is preferred as a voter now", data_dir).await
}

/// Puts a member one role down.
pub async fn demote(args: MemberArgs, data_dir: &Path) -> Result<(), CommandError> {
    ask(args, RoleRequest::Demote, "goes one role down", data_dir).await
}

/// Takes all replica roles off a member.
pub async fn drain(args: MemberArgs, data_dir: &Path) -> Result<(), CommandError> {
    ask(args, RoleRequest::Drain, "gives up its replica roles", data_dir).await
}

/// Lifts what was asked of a member.
pub async fn release(args: MemberArgs, data_dir: &Path) -> Result<(), CommandError> {
    ask(args, RoleRequest::Release, "is free for any role again", data_dir).await
}

async fn ask(args: MemberArgs, request: RoleRequest, done: &str, data_dir: &Path) -> Result<(), CommandError> {
    let client = Client::connect(data_dir).await?;
    client.role(&args.member, request).await?;
    let words = format!(
        "{} {done}; `engenho status --watch` shows it happen",
        clean(&args.member)
    );
    answer(
        args.output.output,
        &json!({ "member": args.member, "request": request }),
        &words,
    )
}

/// Takes this member out of the cluster.
pub async fn leave(args: LeaveArgs, data_dir: &Path) -> Result<(), CommandError> {
    let client = Client::connect(data_dir).await?;
    client.leave().await?;
    answer(
        args.output.output,
        &json!({ "left": true }),
        "this member left the cluster and stops",
    )
}

/// Refuses a member's key for good.
pub async fn expel(args: ExpelArgs, data_dir: &Path) -> Result<(), CommandError> {
    let client = Client::connect(data_dir).await?;
    let before = client.chain().await?;
    client.expel(&args.member, &args.reason).await?;
    let had_keys = had_keys(&before, &args.member);
    let mut words = format!(
        "{} is expelled: its key, and the kubeconfigs and tickets that it issued, are refused from now on",
        clean(&args.member)
    );
    if had_keys {
        words += "\nwarning: it has held the cluster's keys, which stay valid: if its disk was stolen, run `engenho rotate all --now` and replace every Secret";
    }
    answer(
        args.output.output,
        &json!({ "expelled": args.member, "reason": args.reason, "hadKeys": had_keys }),
        &words,
    )
}

/// Returns whether the member with this name, or beginning of an id, has ever been a voter or a standby.
fn had_keys(chain: &Bundle, wanted: &str) -> bool {
    let names = ChainNames::of(chain);
    let promoted = chain.blocks.iter().filter_map(|block| match block.event {
        Event::Transition {
            member,
            to: Role::Voter | Role::Standby,
            ..
        } => Some(member),
        _ => None,
    });
    let mut holders = promoted.chain([chain.genesis.founder]);
    holders
        .any(|id| names.name(&id) == wanted || wanted.len() >= 4 && id.to_string().starts_with(&wanted.to_lowercase()))
}

pub(super) fn answer(output: Output, value: &Value, words: &str) -> Result<(), CommandError> {
    match output {
        Output::Json => print_json(value),
        _ => print(words),
    }
}
