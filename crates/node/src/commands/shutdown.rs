//! `engenho shutdown --all`: stops applications, then volumes, then members.

use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use engenho_admin::{Client, ClientError, Target};
use engenho_maintenance::api::{GetShutdown, MemberShutdown, Shutdown, Stage};
use foundation::escape::escape_line;
use serde_json::json;

use super::role::print_result;
use super::{Invocation, Profile, ROLES_HINT, Run, Scope, block_on, confirm};
use crate::cli::values::Seconds;
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, note, print};

const POLL: Duration = Duration::from_millis(250);
/// The default of `--timeout`, in seconds.
const TIMEOUT_S: u64 = 120;
/// Time after which a member whose socket is closed has ended.
const GONE_AFTER: Duration = Duration::from_secs(5);
/// Time beyond the timeout for which the command follows the members.
const MARGIN: Duration = Duration::from_secs(10);

/// Stop all applications, then their volumes, and power off every machine
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho shutdown --all --dry-run\n  \
    engenho shutdown --all --timeout 90s --yes\n\n\
    It needs no quorum, and continues if this command is interrupted. Power the machines on in any order.\n\
    A member that is not its host's installed service stops only itself.")]
#[command(group(ArgGroup::new("action").required(true)))]
pub struct ShutdownArgs {
    /// Shut down every machine
    #[arg(long, group = "action")]
    pub all: bool,
    /// Stop the shutdown in progress, and start the pods again
    #[arg(long, group = "action")]
    pub abort: bool,
    /// Only show what each member would do
    #[arg(long, conflicts_with = "abort")]
    pub dry_run: bool,
    /// Time until the last machine powers off, of which pods get three fifths [default: 2m]
    #[arg(long, value_name = "DURATION", conflicts_with = "abort")]
    pub timeout: Option<Seconds>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

impl Run for ShutdownArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(shutdown(self, &cx.target))
    }
}

fn plan_text(members: &[MemberShutdown]) -> String {
    let line = |member: &MemberShutdown| {
        let action = match member.stage {
            None if member.is_outdated => "runs an older release, and must be shut down by hand",
            None => "does not answer, and is left as it is",
            Some(_) if member.controls_host => "stops its pods and volumes, and powers its host off",
            Some(_) => {
                "stops its pods, its volumes and itself; the host keeps running, as it is not the installed service"
            }
        };
        format!("{} {action}", escape_line(&member.name))
    };
    Vec::from_iter(members.iter().map(line)).join("\n")
}

fn names(members: &[MemberShutdown], is_wanted: impl Fn(&MemberShutdown) -> bool) -> String {
    let wanted = members.iter().filter(|member| is_wanted(member));
    Vec::from_iter(wanted.map(|member| escape_line(&member.name))).join(", ")
}

async fn shutdown(args: ShutdownArgs, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let output = args.output.output;
    if args.abort {
        let members = client.call(&Shutdown::Abort).await?;
        let off = names(&members, |member| member.stage.is_none());
        if !off.is_empty() {
            note(&format!("warning: these may be off already, so start them: {off}"));
        }
        let words = "the shutdown is aborted; the members restart, and so do their pods";
        return print_result(output, &json!({"members": members}), words);
    }
    if args.dry_run || !args.yes {
        let members = client.call(&GetShutdown).await?;
        if args.dry_run {
            return print_result(output, &json!({"members": members}), &plan_text(&members));
        }
        note(&plan_text(&members));
        confirm("a shutdown", "Every application stops.", "type `yes` to shut down")?;
    }
    let timeout_s = args.timeout.map_or(TIMEOUT_S, |timeout| timeout.0);
    let members = client.call(&Shutdown::Begin { timeout_s }).await?;
    follow(&client, Duration::from_secs(timeout_s) + MARGIN, output).await?;
    let stopped = names(&members, |member| member.stage.is_some());
    print_result(output, &json!({"members": members}), &format!("shut down: {stopped}"))?;
    let silent = names(&members, |member| member.stage.is_none() && !member.is_outdated);
    if !silent.is_empty() {
        note(&format!(
            "warning: these did not answer, so check that they are off: {silent}"
        ));
    }
    match names(&members, |member| member.is_outdated) {
        outdated if outdated.is_empty() => Ok(()),
        outdated => Err(CommandError::failed(
            format!("these run an older release, and are still running: {outdated}"),
            "run `systemctl poweroff` on each",
        )),
    }
}

/// Prints the earliest stage that a member is in, until all power off. The member that answers is one of them.
async fn follow(client: &Client, limit: Duration, output: Output) -> Result<(), CommandError> {
    let began = Instant::now();
    let mut answered = began;
    let mut shown = String::new();
    let mut earliest = Stage::StoppingPods;
    while began.elapsed() < limit {
        let members = match client.call(&GetShutdown).await {
            Ok(members) => members,
            // An aborted shutdown restarts the member, which is back sooner.
            Err(ClientError::NotRunning { .. }) if answered.elapsed() > GONE_AFTER => return Ok(()),
            Err(_) if earliest >= Stage::VolumesStopped => return Ok(()),
            Err(_) => {
                tokio::time::sleep(POLL).await;
                continue;
            }
        };
        let stages = members.iter().filter_map(|member| member.stage);
        let Some(stage) = stages.filter(|stage| *stage != Stage::Running).min() else {
            return Err(CommandError::failed("the shutdown was aborted", "see `engenho status`"));
        };
        (earliest, answered) = (stage, Instant::now());
        let doing = match stage {
            Stage::Running | Stage::StoppingPods => "stopping pods",
            Stage::PodsStopped | Stage::StoppingVolumes => "stopping volumes",
            Stage::VolumesStopped | Stage::PoweringOff => "stopping members",
        };
        let line = format!("{doing} on {}", names(&members, |member| member.stage == Some(stage)));
        if output != Output::Json && line != shown {
            print(&line)?;
            shown = line;
        }
        if stage == Stage::PoweringOff {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    let message = "lost track of the shutdown, which continues without this command";
    Err(CommandError::failed(message, "check that the machines are off"))
}
