//! `engenho upgrade`: starts, follows, shows or aborts a rolling upgrade, or raises the format level.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Args, Subcommand};
use engenho_admin::api::{FullStatus, GetStatus, UpgradeRequest, UpgradeStatus};
use engenho_admin::release::{ReleaseRequest, ReleaseStatus};
use engenho_admin::{Client, Target};
use foundation::failure::refused;
use revoada::member::MemberStatus;
use revoada::older_members::OlderMember;
use serde_json::json;

use super::release_keys::{self, ReleaseKeysCommand, signer_cell};
use super::{Invocation, Profile, Run, Scope, block_on, confirm, print_json, upgrade_kubernetes};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print, table, upgrade_words};

const POLL: Duration = Duration::from_millis(500);

/// Maximum time that the local member may be unreachable. The upgrade restarts this member too.
const UNREACHABLE_MAX: Duration = Duration::from_secs(10 * 60);

/// Upgrade all members to a new binary, one at a time
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho upgrade ./engenho-new\n  \
    engenho upgrade ./engenho-amd64 ./engenho-arm64 --yes\n  \
    engenho upgrade ./engenho-new --manifest ./release/MANIFEST\n  \
    engenho upgrade kubernetes 1.36 --dry-run\n  \
    engenho upgrade status\n\n\
    The upgrade continues if this command is interrupted.")]
#[command(subcommand_negates_reqs = true)]
pub struct UpgradeArgs {
    /// New engenho binary, one for each CPU architecture in the cluster
    #[arg(value_name = "BINARY", required = true)]
    pub binaries: Vec<PathBuf>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(subcommand)]
    pub command: Option<UpgradeCommand>,
    /// Release manifest, with its signature in FILE.sig [default: MANIFEST beside the binary, or up to two directories
    /// above]
    #[arg(long, value_name = "FILE")]
    pub manifest: Option<String>,
    /// In a cluster with a release key, return without a signature to the binary that each member ran before
    #[arg(long, conflicts_with = "manifest")]
    pub rollback: bool,
}

impl Run for UpgradeArgs {
    fn profile(&self) -> Profile {
        let scope = match &self.command {
            None => Scope::Member,
            Some(UpgradeCommand::Keys {
                command: Some(ReleaseKeysCommand::Add { .. } | ReleaseKeysCommand::Remove { .. }),
                ..
            }) => Scope::Member,
            Some(_) => Scope::Cluster,
        };
        Profile::new(scope).hint("see `engenho upgrade status` and the leader's log")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(upgrade(self, &cx.target))
    }
}

/// Subcommands of `upgrade`.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the cluster's data format level and the latest upgrade
    #[command(after_help = "Examples:\n  engenho upgrade status -o json")]
    Status(OutputFlag),
    /// Abort the running upgrade; members that were already upgraded keep the new binary
    #[command(after_help = "Examples:\n  engenho upgrade abort")]
    Abort(OutputFlag),
    /// Raise the cluster's data format level; older binaries cannot run in the cluster afterwards
    #[command(after_help = "Examples:\n  engenho upgrade finalize --yes")]
    Finalize {
        /// Go on without members that are down; those not known to support the new level are drained
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Raise the cluster's Kubernetes version; it cannot be lowered afterwards
    #[command(after_help = "Examples:\n  \
        engenho upgrade kubernetes 1.36 --dry-run\n  \
        engenho upgrade kubernetes 1.36 --yes\n\n\
        Run it on a voter or standby, which saves a snapshot first. Pods keep running.")]
    Kubernetes {
        /// New Kubernetes version, such as 1.36
        #[arg(value_name = "VERSION")]
        new_version: String,
        /// Only check the members, and list the changes for this cluster's objects
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
        /// Upgrade even if that stops static pods, or if a workload's new pods would be refused
        #[arg(long)]
        force: bool,
    },
    /// List, add or remove the keys that must have signed a new binary
    #[command(after_help = "Examples:\n  engenho upgrade keys add release.pub\n  engenho upgrade keys list")]
    Keys {
        #[command(flatten)]
        output: OutputFlag,
        #[command(subcommand)]
        command: Option<ReleaseKeysCommand>,
    },
}

/// Runs the command.
async fn upgrade(args: UpgradeArgs, target: &Target) -> Result<(), CommandError> {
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
    files.try_for_each(engenho_cli::stream::require_file)?;
    let members = client.call(&GetStatus).await?.cluster.members;
    // The only member of a cluster restarts with all members stopped.
    if let Some(older) = OlderMember::among(&members).filter(|_| members.len() > 1) {
        return Err(refused(older.to_string()).into());
    }
    if !args.yes {
        let question = "Members restart with the new binary one at a time. Pods keep running.";
        confirm("upgrade", question, "type `yes` to upgrade")?;
    }
    let paths: Result<Vec<_>, _> = args.binaries.iter().map(std::path::absolute).collect();
    let binaries = paths.context("failed to resolve the binary's path: pass a file name")?;
    if args.rollback {
        client.call(&ReleaseRequest::RollBack(binaries)).await?;
    } else if let Some(manifest) = &args.manifest {
        let manifest =
            std::path::absolute(manifest).context("failed to resolve the manifest's path: pass a file name")?;
        client.call(&ReleaseRequest::Start { binaries, manifest }).await?;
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
