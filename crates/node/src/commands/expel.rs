//! `engenho expel`: bans a member's key, and reports the credentials that end with it.

use clap::Args;
use engenho_admin::access::{ExpelReply, ExpelRequest, TicketRow};
use engenho_admin::chain::GetChain;
use engenho_admin::{Client, Target};
use revoada_core::join_secret::EXPIRES_MS;
use revoada_core::rotation::KeyKinds;
use serde_json::json;

use super::access::short;
use super::key_exposure::KeyExposure;
use super::keys::{key_names, until_ended};
use super::role::print_result;
use super::{Invocation, Profile, ROLES_HINT, Run, Scope, block_on};
use crate::cli::OutputFlag;
use crate::output::{CommandError, clean};

/// Remove a lost or stolen member, and revoke the credentials on its disk
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho expel n3 --reason 'disk stolen'\n  \
    engenho expel n3 --disk-is-safe  # it has failed, or is being reinstalled\n\n\
    This revokes the tickets and join secrets that the machine may have. For a control member it also rotates\n\
    the cluster's keys, which ends every kubeconfig.")]
pub struct ExpelArgs {
    /// Member name, ID or ID prefix
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// Reason to record in the chain
    #[arg(long, value_name = "TEXT", default_value = "expelled by an operator")]
    pub reason: String,
    /// State that the machine's disk is destroyed or still yours, so that only the member's key, and the kubeconfigs and
    /// tickets that it issued, are revoked
    #[arg(long)]
    pub disk_is_safe: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    /// Expel even if the cluster needs the member as a relay or for an imported image, and
    /// even if the member has the last good copy of a volume
    #[arg(long)]
    pub force: bool,
}

impl Run for ExpelArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(expel(self, &cx.target))
    }
}

/// Runs the command.
async fn expel(args: ExpelArgs, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let keys = KeyExposure::of(&client.call(&GetChain).await?, &args.member);
    let request = ExpelRequest {
        member: args.member,
        reason: args.reason,
        force: args.force,
        disk_is_safe: args.disk_is_safe,
    };
    let reply = client.expel(&request).await?;
    let valid_secrets = reply.kept.iter().filter(|row| is_join_secret(row));
    let valid_secrets = Vec::from_iter(valid_secrets.map(|row| row.id.as_str()));
    let is_rotating = reply.rotated != KeyKinds::default();
    let reissue = reissue(&reply, request.disk_is_safe);
    let (secrets, tickets): (Vec<_>, Vec<_>) = reply.revoked.iter().partition(|row| is_join_secret(row));
    let ids = |rows: &[&TicketRow]| Vec::from_iter(rows.iter().map(|row| row.id.clone()));

    let mut result = json!({
        "expelled": request.member,
        "reason": request.reason,
        "diskIsSafe": request.disk_is_safe,
        "hadKeys": keys == KeyExposure::Certain,
        "mayHaveKeys": keys != KeyExposure::Never,
        "revokedTickets": ids(&tickets),
        "revokedJoinSecrets": ids(&secrets),
        "rotatedKeys": reply.rotated,
        "reissue": Vec::from_iter(reissue.iter().map(|(kind, _)| kind)),
    });
    let mut lines = vec![format!(
        "{} is expelled: its key, and the kubeconfigs and tickets that it issued, are rejected from now on",
        clean(&request.member)
    )];
    for (kind, rows) in [("ticket", &tickets), ("join secret", &secrets)] {
        lines.extend(rows.iter().map(|row| format!("revoked the {kind} {}", short(&row.id))));
    }
    if is_rotating {
        lines.push(format!("rotating {}, without a grace period", key_names(reply.rotated)));
    }
    if !valid_secrets.is_empty() {
        lines.extend(
            valid_secrets
                .iter()
                .map(|id| format!("the join secret {} stays valid", short(id))),
        );
        result["validJoinSecrets"] = json!(valid_secrets);
    }
    if let Some(lost) = &reply.lost_failover {
        result["lostFailover"] = json!(lost);
        lines.push(format!("warning: {}", clean(lost)));
    }
    if reply.images_unchecked {
        result["imagesUnchecked"] = json!(true);
        lines
            .push("warning: its images could not be checked for last copies: import again any that only it had".into());
    }
    lines.extend((!reissue.is_empty()).then(|| "\nReissue:".to_owned()));
    lines.extend(reissue.iter().map(|(_, advice)| format!("  {advice}")));
    print_result(args.output.output, &result, &lines.join("\n"))?;

    // A kubeconfig does not outlive the rotation, so only a local command can wait for it.
    if is_rotating && matches!(target, Target::Member(_)) {
        until_ended(&client).await?;
    }
    Ok(())
}

fn is_join_secret(row: &TicketRow) -> bool {
    row.expires_ms == EXPIRES_MS
}

/// Returns what the operator must replace: its name in JSON, and its line of text.
fn reissue(reply: &ExpelReply, disk_is_safe: bool) -> Vec<(&'static str, &'static str)> {
    let all = [
        (
            reply.revoked.iter().any(|row| !is_join_secret(row)),
            "tickets",
            "tickets that are still needed: `engenho ticket`",
        ),
        (
            reply.revoked.iter().any(is_join_secret),
            "joinSecrets",
            "join secrets, for machines that have yet to join: `engenho join-secret generate`, then `add`",
        ),
        (
            reply.rotated.ca,
            "kubeconfigs",
            "every kubeconfig and client certificate: `engenho kubeconfig`; members renew their own admin.kubeconfig",
        ),
        (
            reply.rotated.service_account,
            "serviceAccountTokens",
            "service account tokens that were copied from a Secret or `kubectl create token`; pods get new ones",
        ),
        (
            reply.rotated.encryption,
            "snapshotPassphrase",
            "your copy of the snapshots' passphrases: `engenho keys passphrase --all`",
        ),
        (
            !disk_is_safe,
            "secrets",
            match reply.rotated == KeyKinds::default() {
                true => "the Secrets of the pods that ran there, and the credentials in its configuration",
                false => "every Secret, and the credentials in its configuration and the cluster's settings",
            },
        ),
    ];
    let needed = all.into_iter().filter(|(is_needed, ..)| *is_needed);
    needed.map(|(_, kind, advice)| (kind, advice)).collect()
}
