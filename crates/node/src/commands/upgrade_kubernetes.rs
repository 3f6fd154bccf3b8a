//! `engenho upgrade kubernetes`: lists the changes, raises the cluster's version and waits for the members.

use std::time::{Duration, Instant};

use engenho_admin::Client;
use engenho_admin::api::GetStatus;
use engenho_admin::kubernetes::{KubernetesRequest, KubernetesUpgrade, ObjectChange};
use engenho_features::KubernetesVersion;
use engenho_upgrade::kubernetes::{is_unreported, stops_pods};
use foundation::failure::FailureKind;
use serde_json::json;

use super::{confirm, print_json};
use crate::cli::Output;
use crate::output::{CommandError, clean, print};

const POLL: Duration = Duration::from_millis(250);

/// Maximum time for the live members to restart their components.
const SWITCH_DEADLINE: Duration = Duration::from_secs(120);

/// Maximum time for kubelets that have just started to report their static pods.
const REPORT_DEADLINE: Duration = Duration::from_secs(30);

/// Interval between checks for those reports. Each check reads all stored objects.
const REPORT_POLL: Duration = Duration::from_secs(2);

/// Runs the command.
pub(crate) async fn run(
    client: &Client,
    version: String,
    dry_run: bool,
    force: bool,
    yes: bool,
    output: Output,
) -> Result<(), CommandError> {
    let mut request = KubernetesRequest { version, dry_run: true };
    let mut report = client.call(&request).await?;
    let deadline = Instant::now() + REPORT_DEADLINE;
    while !dry_run && !force && report.objects.iter().any(is_unreported) && Instant::now() < deadline {
        tokio::time::sleep(REPORT_POLL).await;
        report = client.call(&request).await?;
    }
    if output != Output::Json {
        print(&changes(&report))?;
    }
    let refusal = if force { None } else { refusal(&report) };
    if !dry_run {
        if let Some(message) = refusal {
            let hint = "correct them and repeat the command, or pass --force; --dry-run lists them all";
            return Err(CommandError::new(FailureKind::Refused, message, hint));
        }
        if !yes && report.from != report.to {
            let question = "The version cannot be lowered, and binaries that do not serve it cannot run in this cluster \
                            afterwards. Pods keep running.";
            let is_preview = report.to.parse().is_ok_and(KubernetesVersion::is_preview);
            let preview = if is_preview { "This version is a preview. " } else { "" };
            confirm(
                "upgrading Kubernetes",
                &format!("{preview}{question}"),
                "type `yes` to upgrade",
            )?;
        }
        request.dry_run = false;
        report = client.call(&request).await?;
        if output != Output::Json
            && let (Some(path), Some(member)) = (&report.snapshot, &report.snapshot_member)
        {
            print(&clean(&format!(
                "saved a snapshot of {} on {member}: {path}",
                report.from
            )))?;
        }
        wait_for_members(client, &report.to).await?;
    }
    match output {
        Output::Json => print_json(&json!(report)),
        _ if refusal.is_some() => print(
            "this was a dry run; nothing was changed. Some of these changes stop pods, so the upgrade would need --force",
        ),
        _ if dry_run => print("this was a dry run; nothing was changed"),
        _ => print(&clean(&format!("all live members serve Kubernetes {}", report.to))),
    }
}

/// Returns why the upgrade needs `--force`, if it does.
fn refusal(report: &KubernetesUpgrade) -> Option<String> {
    let first = report.objects.iter().find(|change| stops_pods(change))?;
    Some(format!(
        "refusing an upgrade that cannot be undone, because objects may lose their pods: {}",
        describe(first)
    ))
}

fn describe(object: &ObjectChange) -> String {
    let path = format!("{}/{}", object.namespace, object.name);
    format!("{} {} {}", object.kind, path.trim_start_matches('/'), object.message)
}

fn changes(report: &KubernetesUpgrade) -> String {
    if report.from == report.to {
        return clean(&format!("the cluster is already at Kubernetes {}", report.to));
    }
    let mut lines = vec![format!("Changes from Kubernetes {} to {}:", report.from, report.to)];
    lines.extend(report.changes.iter().cloned());
    lines.extend(report.objects.iter().map(describe));
    if report.objects.is_empty() {
        lines.push("no stored object gets a new error or warning".to_owned());
    } else if report.objects_omitted > 0 {
        lines.push(format!("and {} more", report.objects_omitted));
    }
    lines.push("not checked: Secrets, Events, custom resources and changed defaults".to_owned());
    Vec::from_iter(lines.iter().map(|line| clean(line))).join("\n  ")
}

async fn wait_for_members(client: &Client, version: &str) -> Result<(), CommandError> {
    let deadline = Instant::now() + SWITCH_DEADLINE;
    loop {
        let status = client.call(&GetStatus).await.ok().and_then(|reply| reply.kubernetes);
        let pending = match status.filter(|status| status.version == version) {
            Some(status) if status.pending.is_empty() => return Ok(()),
            Some(status) => status.pending.join(", "),
            None => "this member".to_owned(),
        };
        if Instant::now() > deadline {
            return Err(CommandError::failed(
                format!("the cluster is at Kubernetes {version}, but {pending} did not switch to it in time"),
                "see `engenho status` and the members' logs",
            ));
        }
        tokio::time::sleep(POLL).await;
    }
}
