//! `keys` and `rotate`: status and rotation of the cluster's keys.

use std::path::Path;
use std::time::{Duration, Instant};

use engenho_admin::Client;
use engenho_admin::keys::{KeysRequest, KeysStatus};
use revoada_core::rotation::{KeyKinds, Phase};
use serde_json::json;

use super::{confirm, print_json};
use crate::cli::{KeyKind, KeysCommand, Output, RotateArgs};
use crate::output::{CommandError, clean, print, rfc3339};

/// Default grace period. Kubernetes clients read their token file again every minute.
const GRACE_S: u32 = 600;
/// How long the command waits for a rotation without a grace period.
const END_DEADLINE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(250);

/// Runs a subcommand of `keys`.
pub async fn keys(command: KeysCommand, data_dir: &Path) -> Result<(), CommandError> {
    let client = Client::connect(data_dir).await?;
    match command {
        KeysCommand::Status(output) => show(&client.keys().await?, output.output, &[]),
        KeysCommand::Finish(output) => show(&finish(&client).await?, output.output, &[]),
        KeysCommand::Passphrase => print(&client.snapshot_passphrase().await?),
    }
}

/// Starts a rotation. Without a grace period it waits for the end.
pub async fn rotate(args: RotateArgs, data_dir: &Path) -> Result<(), CommandError> {
    let client = &Client::connect(data_dir).await?;
    let has = |kind| args.keys.contains(&KeyKind::All) || args.keys.contains(&kind);
    let keys = KeyKinds {
        ca: has(KeyKind::Ca),
        service_account: has(KeyKind::ServiceAccountKey),
        encryption: has(KeyKind::EncryptionKey),
    };
    let default_s = if args.now || !(keys.ca || keys.service_account) {
        0
    } else {
        GRACE_S
    };
    let grace_s = args
        .grace
        .map_or(default_s, |grace| u32::try_from(grace.0).unwrap_or(u32::MAX));
    if !args.yes {
        let when = match grace_s {
            0 => "at once".to_owned(),
            seconds => format!("in {} s", 2 * u64::from(seconds)),
        };
        let question = format!("This replaces keys ({keys}). The old ones are dropped {when}.");
        confirm("a rotation", &question, "type `yes` to rotate")?;
    }
    let before = client.keys().await?;
    // The keys of a rotation under way may have been stolen too.
    if args.now && before.is_rotating() {
        finish(client).await?;
    }
    let reply = client.change_keys(&KeysRequest::Rotate { keys, grace_s }).await?;
    super::access::note_level(reply.raised_level);
    let status = if grace_s == 0 {
        until_ended(client).await?
    } else {
        client.keys().await?
    };
    let advice = [
        (
            keys.ca,
            "Issue kubeconfigs again once the new keys are in use: those of the old CA end with it. Each member renews its admin.kubeconfig.",
        ),
        (
            keys.ca && !before.ca_can_cross_sign,
            "The old CA cannot sign the new one, so restart the pods that read ca.crt only at their start.",
        ),
        (
            keys.service_account,
            "Pods get new tokens. Tokens that were copied from a Secret or made by `kubectl create token` must be replaced.",
        ),
        (
            keys.encryption,
            "The passphrase of automatic snapshots changes. Save the output of `engenho keys passphrase`, and keep the old one for old snapshots.",
        ),
    ];
    let advice: Vec<&str> = advice
        .into_iter()
        .filter_map(|(applies, text)| applies.then_some(text))
        .collect();
    show(&status, args.output.output, &advice)
}

async fn finish(client: &Client) -> Result<KeysStatus, CommandError> {
    client.change_keys(&KeysRequest::Finish).await?;
    until_ended(client).await
}

/// Waits for the end of the rotation, and for the replicas to have applied it.
async fn until_ended(client: &Client) -> Result<KeysStatus, CommandError> {
    let started = Instant::now();
    loop {
        let status = client.keys().await?;
        if !status.is_rotating() && status.waiting_for.is_empty() {
            return Ok(status);
        }
        if started.elapsed() > END_DEADLINE {
            let message = match status.waiting_for.is_empty() {
                true => "the rotation has not ended yet".to_owned(),
                false => format!("the rotation waits for {}", clean(&status.waiting_for.join(", "))),
            };
            let hint = "it goes on by itself: see `engenho keys status` and the leader's log, and start or expel members that it waits for";
            return Err(CommandError::failed(message, hint));
        }
        tokio::time::sleep(POLL).await;
    }
}

fn show(status: &KeysStatus, output: Output, advice: &[&str]) -> Result<(), CommandError> {
    if matches!(output, Output::Json) {
        return print_json(&json!(status));
    }
    let time = |unix_ms: u64| rfc3339(unix_ms / 1000 * 1000);
    let stored = match (&status.provider, status.has_keys) {
        (_, false) => "none".to_owned(),
        (Some(provider), true) => format!("wrapped by {}", clean(provider)),
        (None, true) => "in clear".to_owned(),
    };
    let mut lines = vec![
        format!("CA expires    {}", time(status.ca_expires_ms)),
        format!("Keys here     {stored}"),
    ];
    lines.push(match &status.rotation {
        None => "Rotation      never".to_owned(),
        Some(rotation) => {
            let grace_ms = u64::from(rotation.grace_seconds) * 1000;
            let after = |periods: u64| time(rotation.since_ms + periods * grace_ms);
            let state = match rotation.phase {
                Phase::Requested | Phase::Added => format!(
                    "new keys are used from {}, old ones refused from {}",
                    after(1),
                    after(2)
                ),
                Phase::Switched => format!("new keys are in use, old ones refused from {}", after(1)),
                Phase::Dropped => format!("ended {}", after(0)),
            };
            format!("Rotation      {}: {state}", rotation.keys)
        }
    });
    for (label, names) in [("Waiting for", &status.waiting_for), ("Behind", &status.behind)] {
        lines.extend((!names.is_empty()).then(|| format!("{label:<14}{}", clean(&names.join(", ")))));
    }
    lines.extend((!advice.is_empty()).then(|| format!("\n{}", advice.join("\n"))));
    print(&lines.join("\n"))
}
