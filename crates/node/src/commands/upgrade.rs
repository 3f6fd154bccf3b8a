//! `engenho upgrade`: starts, follows, shows or aborts a rolling upgrade, or raises the format level.

use std::time::{Duration, Instant};

use anyhow::Context;
use engenho_admin::api::{FullStatus, GetStatus, UpgradeRequest, UpgradeStatus};
use engenho_admin::release::{ReleaseRequest, ReleaseStatus};
use engenho_admin::{Client, Target};
use revoada::member::MemberStatus;
use serde_json::json;

use super::release_keys::{self, send, signer_cell};
use super::{confirm, print_json, upgrade_kubernetes};
use crate::cli::{Output, ReleaseKeysCommand, UpgradeArgs, UpgradeCommand};
use crate::output::{CommandError, clean, print, table, upgrade_words};

const POLL: Duration = Duration::from_millis(500);

/// Maximum time that the local member may be unreachable. The upgrade restarts this member too.
const UNREACHABLE_MAX: Duration = Duration::from_secs(10 * 60);

/// Runs the command.
pub(crate) async fn upgrade(args: UpgradeArgs, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let output = match args.command {
        None => return roll_out(&client, args).await,
        Some(UpgradeCommand::Status(output)) => output,
        Some(UpgradeCommand::Kubernetes {
            new_version,
            dry_run,
            yes,
            output,
            force,
        }) => {
            return upgrade_kubernetes::run(&client, new_version, dry_run, force, yes, output.output).await;
        }
        Some(UpgradeCommand::Keys { output, command }) => {
            return release_keys::run(&command.unwrap_or(ReleaseKeysCommand::List(output)), &client).await;
        }
        Some(UpgradeCommand::Abort(output)) => {
            client.call(&UpgradeRequest::Abort).await?;
            output
        }
        Some(UpgradeCommand::Finalize { force, yes, output }) => {
            if !yes {
                let question =
                    "Binaries that do not support the new format level cannot run in this cluster afterwards.";
                let absent = " Members that are down and not known to support it are drained. Upgrade each of them \
                              before it starts again, and then run `engenho release` for it.";
                let question = format!("{question}{}", if force { absent } else { "" });
                confirm("raising the format level", &question, "type `yes` to raise it")?;
            }
            let request = match force {
                true => UpgradeRequest::ForceFinalize,
                false => UpgradeRequest::Finalize,
            };
            client.call(&request).await?;
            super::cluster_settings::report_upgrade(&client).await;
            output
        }
    };
    show(&client.call(&GetStatus).await?, output.output)
}

async fn roll_out(client: &Client, args: UpgradeArgs) -> Result<(), CommandError> {
    let manifest = args.manifest.iter().map(std::path::Path::new);
    let mut files = args.binaries.iter().map(|path| path.as_path()).chain(manifest);
    files.try_for_each(super::stream::require_file)?;
    if !args.yes {
        let question = "Members restart with the new binary one at a time. Pods keep running. \
                        engenho 0.1.0 cannot run in this cluster afterwards.";
        confirm("upgrade", question, "type `yes` to upgrade")?;
    }
    let paths: Result<Vec<_>, _> = args.binaries.iter().map(std::path::absolute).collect();
    let binaries = paths.context("failed to resolve the binary's path: pass a file name")?;
    if args.rollback {
        send(client, &ReleaseRequest::RollBack(binaries)).await?;
    } else if let Some(manifest) = &args.manifest {
        let manifest =
            std::path::absolute(manifest).context("failed to resolve the manifest's path: pass a file name")?;
        send(client, &ReleaseRequest::Start { binaries, manifest }).await?;
    } else {
        client.call(&UpgradeRequest::Start(binaries)).await?;
    }
    let (output, mut shown, mut answered) = (args.output.output, String::new(), Instant::now());
    loop {
        match client.call(&GetStatus).await {
            Ok(reply) => {
                answered = Instant::now();
                let upgrade = reply
                    .upgrade
                    .as_ref()
                    .context("this member has not seen the upgrade yet; run `engenho upgrade status` to follow it")?;
                let line = progress(upgrade, &reply.cluster.members);
                match upgrade.phase.as_str() {
                    "Completed" => return show(&reply, output),
                    "Stopped" => {
                        let hint = "see the log of the member that failed; members that were already upgraded keep the new binary";
                        return Err(CommandError::failed(format!("the upgrade {line}"), hint));
                    }
                    _ if output != Output::Json && line != shown => print(&line)?,
                    _ => {}
                }
                shown = line;
            }
            Err(error) if answered.elapsed() > UNREACHABLE_MAX => return Err(error.into()),
            Err(_) => {}
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Describes an upgrade. A running one also names the members that are down, because it waits for them.
fn progress(upgrade: &UpgradeStatus, members: &[MemberStatus]) -> String {
    let is_restarting = |member: &MemberStatus| upgrade.restarting.as_ref() == Some(&member.name);
    let down = members
        .iter()
        .filter(|member| member.state != "alive" && !is_restarting(member));
    let down = Vec::from_iter(down.map(|member| clean(&member.name)));
    match upgrade.phase == "Running" && !down.is_empty() {
        true => format!("{}; not reachable: {}", upgrade_words(upgrade), down.join(", ")),
        false => upgrade_words(upgrade),
    }
}

/// Returns the lines about release keys and the latest upgrade's signature.
fn release_lines(release: &ReleaseStatus) -> String {
    let mut lines = match &release.signer {
        Some(signer) => format!("Signer      {}\n", signer_cell(release, signer)),
        None if release.rollback => "Signer      none: a rollback without a signature\n".to_owned(),
        None => String::new(),
    };
    if !release.verified.is_empty() {
        let names = Vec::from_iter(release.verified.iter().map(|binary| clean(&binary.member)));
        lines += &format!("Verified    at their last upgrade: {}\n", names.join(", "));
    }
    let keys = Vec::from_iter(release.keys.iter().map(|key| signer_cell(release, key))).join(", ");
    format!("{lines}Keys        {}\n", if keys.is_empty() { "none" } else { &keys })
}

fn show(status: &FullStatus, output: Output) -> Result<(), CommandError> {
    let level = status.cluster.format_level;
    if output == Output::Json {
        let mut value = json!({ "formatLevel": level, "upgrade": status.upgrade });
        if let Some(release) = &status.release {
            value["release"] = json!(release);
        }
        return print_json(&value);
    }
    let members = &status.cluster.members;
    let row = |member: &MemberStatus| {
        let commit = member.commit.chars().take(7).collect();
        let cells = [
            member.name.clone(),
            member.version.clone(),
            commit,
            member.format_levels.to_string(),
        ];
        cells.iter().map(|cell| clean(cell)).collect()
    };
    // `finalize` goes to the highest level of the member that is asked, or fails.
    let own = members.iter().find(|member| member.is_self);
    let goal = own.map_or(level, |own| own.format_levels.max);
    let can_raise = goal > level && members.iter().all(|member| member.format_levels.max >= goal);
    print(&format!(
        "Format      level {level}{}\nUpgrade     {}\n{}\n{}",
        if can_raise {
            "; `engenho upgrade finalize` raises it"
        } else {
            ""
        },
        status
            .upgrade
            .as_ref()
            .map_or_else(|| "none".to_owned(), |upgrade| progress(upgrade, members)),
        status.release.as_ref().map(release_lines).unwrap_or_default(),
        table(
            &["NAME", "VERSION", "COMMIT", "SUPPORTS"],
            members.iter().map(row).collect()
        )
    ))
}
