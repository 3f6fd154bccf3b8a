//! `engenho drain`, `release` and `reboot`. The leader does the work, and the commands follow its record.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use engenho_admin::api::{ChangeRole, RoleRequest};
use engenho_admin::{Client, ClientError, Target};
use engenho_admin_service::CheckDrain;
use engenho_maintenance::api::{
    Abort, Drain, GetOperation, Kind, Operation, Options, Outcome, Reboot, RebootWithCommand, Release, Started, Step,
};
use foundation::escape::escape_line;
use serde_json::{Value, json};

use super::role::{MemberArgs, print_result};
use super::{Invocation, Profile, ROLES_HINT, Run, Scope, block_on, confirm, print_json};
use crate::cli::values::Seconds;
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, note, print};

const POLL: Duration = Duration::from_millis(300);
/// Time for which the member may be unreachable, beyond the timeout of a step. A reboot restarts it too.
const UNREACHABLE_MARGIN: Duration = Duration::from_secs(60);
/// The default of `--timeout`, in seconds.
const TIMEOUT_S: u64 = 15 * 60;

/// The flags that `drain` and `reboot` share.
#[derive(Debug, Args)]
pub struct OperationFlags {
    /// Only show what would move, and what would stay
    #[arg(long, conflicts_with_all = ["watch", "abort"])]
    pub dry_run: bool,
    /// Time for each step on each machine, after which the operation fails [default: 15m]
    #[arg(long, value_name = "DURATION", conflicts_with_all = ["watch", "abort"])]
    pub timeout: Option<Seconds>,
    /// Follow the operation in progress, or show the result of the last one
    #[arg(long, group = "action")]
    pub watch: bool,
    /// Stop the operation in progress
    #[arg(long, group = "action")]
    pub abort: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

impl OperationFlags {
    fn options(&self, dry_run: bool, force: bool) -> Options {
        Options {
            dry_run,
            force,
            timeout_s: self.timeout.map_or(TIMEOUT_S, |timeout| timeout.0),
        }
    }
}

/// Move a member's role, pods, virtual IPs and volumes in use to other machines
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho drain n2 --dry-run\n  \
    engenho drain n2\n  \
    engenho drain --abort\n\n\
    The member stays drained until `engenho release n2`. The drain continues if this command is interrupted.")]
#[command(group(ArgGroup::new("action").required(true)))]
pub struct DrainArgs {
    /// Member name, ID or ID prefix
    #[arg(value_name = "MEMBER", group = "action")]
    pub member: Option<String>,
    /// Ignore disruption budgets and long grace periods, and drain even if the member has the last good copy of a volume, or another voter is unhealthy
    #[arg(long, conflicts_with_all = ["watch", "abort"])]
    pub force: bool,
    #[command(flatten)]
    pub flags: OperationFlags,
}

impl Run for DrainArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(drain(self, &cx.target))
    }
}

/// Undo drain, promote or demote: the member takes pods again, and the cluster chooses its role
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  engenho release n2")]
pub struct ReleaseArgs {
    #[command(flatten)]
    pub args: MemberArgs,
}

impl Run for ReleaseArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(release(self.args, &cx.target))
    }
}

/// Drain and reboot machines, one at a time
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho reboot n2\n  \
    engenho reboot --all --exec 'apt-get update && apt-get -y upgrade' --yes\n  \
    engenho reboot --watch\n\n\
    The reboot continues if this command is interrupted, and stops at the first failure.\n\
    A member that is not its host's installed service restarts only itself.")]
#[command(group(ArgGroup::new("action").required(true)))]
pub struct RebootArgs {
    /// Member name, ID or ID prefix
    #[arg(value_name = "MEMBER", group = "action")]
    pub member: Option<String>,
    /// Reboot every machine
    #[arg(long, group = "action")]
    pub all: bool,
    /// Shell command to run on each drained machine before its reboot; needs cluster-admin, and is recorded in the chain
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["watch", "abort"])]
    pub exec: Option<String>,
    /// Ignore disruption budgets and long grace periods
    #[arg(long, conflicts_with_all = ["watch", "abort"])]
    pub force: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub flags: OperationFlags,
}

impl Run for RebootArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(reboot(self, &cx.target))
    }
}

/// Plans a drain. A member of the previous release counts as outdated, like one that it would ask.
async fn plan_drain(client: &Client, member: Option<String>, options: Options) -> Result<Started, ClientError> {
    match client.call(&Drain { member, options }).await {
        Err(error) if error.is_usage() && client.is_previous_release().await => Ok(Started {
            outdated: vec!["the member that answers".to_owned()],
            ..Started::default()
        }),
        reply => reply,
    }
}

fn warn_of_outdated(started: &Started, node: &str) {
    note(&escape_line(&format!(
        "warning: no pods are moved while an older release runs on {}: run `kubectl drain {node} --ignore-daemonsets`",
        started.outdated.join(", ")
    )));
}

async fn drain(args: DrainArgs, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let output = args.flags.output.output;
    let Some(member) = args.member else {
        return watch_or_abort(&client, Kind::Drain, &args.flags).await;
    };
    let planned = plan_drain(&client, Some(member.clone()), args.flags.options(true, args.force)).await?;
    let is_outdated = !planned.outdated.is_empty();
    if is_outdated {
        warn_of_outdated(&planned, &member);
    }
    let mut result = json!({"member": member, "request": RoleRequest::Drain, "plan": planned.plan});
    let check = CheckDrain {
        member: member.clone(),
        force: args.force,
    };
    let lost_failover = match client.call(&check).await {
        Err(error) if error.is_usage() && client.is_previous_release().await => None,
        checked => checked?,
    };
    let mut warnings = Warnings::default();
    if args.flags.dry_run {
        warnings.print(lost_failover.map(|lost| format!("after the drain, {lost}")).iter());
        let role = format!("{} would give up any replica role", escape_line(&member));
        return print_result(output, &result, &[role, plan_text(&planned)].join("\n"));
    }
    let role = ChangeRole {
        member: member.clone(),
        request: RoleRequest::Drain,
        force: args.force,
    };
    warnings.print(planned.plan.iter().flat_map(|machine| &machine.warnings));
    client.call(&role).await?;
    warnings.print(lost_failover.iter());
    let name = escape_line(&member);
    if is_outdated {
        return print_result(output, &result, &format!("{name} is drained of its replica role only"));
    }
    let options = args.flags.options(false, args.force);
    result["operation"] = move_pods(&client, Some(member.clone()), options, output, &mut warnings).await?;
    let words = format!("{name} is drained; `engenho release {name}` brings it back");
    print_result(output, &result, &words)
}

/// Starts the part of a drain that the leader does, and follows it.
async fn move_pods(
    client: &Client,
    member: Option<String>,
    options: Options,
    output: Output,
    warnings: &mut Warnings,
) -> Result<Value, CommandError> {
    let started = plan_drain(client, member, options).await?;
    if !started.outdated.is_empty() {
        warn_of_outdated(&started, "NODE");
    }
    let Some(operation) = started.operation else {
        warnings.print(started.plan.iter().flat_map(|machine| &machine.warnings));
        return Ok(Value::Null);
    };
    let operation = follow(client, operation, output, warnings).await?;
    require_completed(&operation)?;
    Ok(json!(operation))
}

/// Moves this member's pods and virtual IPs away, before it leaves.
pub(super) async fn drain_self(client: &Client, output: Output) -> Result<(), CommandError> {
    let options = Options {
        dry_run: false,
        force: false,
        timeout_s: TIMEOUT_S,
    };
    move_pods(client, None, options, output, &mut Warnings::default())
        .await
        .map(drop)
}

async fn release(args: MemberArgs, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let member = args.member;
    let request = Release { member: member.clone() };
    let released = match client.call(&request).await {
        Err(error) if error.is_usage() && client.is_previous_release().await => Default::default(),
        reply => reply?,
    };
    let mut abilities = Vec::from_iter(released.was_drained.then_some("takes pods"));
    if !(released.is_node && released.was_drained) {
        let role = ChangeRole {
            member: member.clone(),
            request: RoleRequest::Release,
            force: false,
        };
        client.call(&role).await?;
        abilities.push("can take any role");
    }
    let words = format!("{} {} again", escape_line(&member), abilities.join(" and "));
    let result = json!({"member": member, "request": RoleRequest::Release});
    print_result(args.output.output, &result, &words)
}

async fn reboot(args: RebootArgs, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let output = args.flags.output.output;
    if args.flags.watch || args.flags.abort {
        return watch_or_abort(&client, Kind::Reboot, &args.flags).await;
    }
    let start = async |dry_run: bool| {
        let reboot = Reboot {
            member: args.member.clone(),
            options: args.flags.options(dry_run, args.force),
        };
        match args.exec.clone() {
            Some(command) => client.call(&RebootWithCommand { reboot, command }).await,
            None => client.call(&reboot).await,
        }
    };
    if args.flags.dry_run || !args.yes {
        let planned = start(true).await?;
        if args.flags.dry_run {
            return print_result(output, &json!({"plan": planned.plan}), &plan_text(&planned));
        }
        note(&plan_text(&planned));
        confirm(
            "a reboot",
            "Pods that stay are down during their machine's reboot.",
            "type `yes` to reboot",
        )?;
    }
    let Some(operation) = start(false).await?.operation else {
        return Err(CommandError::failed("the leader started no reboot", "see its log"));
    };
    report(
        &follow(&client, operation, output, &mut Warnings::default()).await?,
        output,
    )
}

async fn watch_or_abort(client: &Client, kind: Kind, flags: &OperationFlags) -> Result<(), CommandError> {
    let output = flags.output.output;
    let warnings = &mut Warnings::default();
    if flags.abort {
        let operation = follow(client, client.call(&Abort(kind)).await?, output, warnings).await?;
        let reason = operation.end.as_ref().map_or("", |end| &end.reason);
        let words = format!("the {kind} has stopped: {}", escape_line(reason));
        return print_result(output, &json!({"operation": operation}), &words);
    }
    match client.call(&GetOperation).await?.filter(|it| it.kind == kind) {
        Some(operation) => report(&follow(client, operation, output, warnings).await?, output),
        None => print_result(
            output,
            &json!({"operation": null}),
            &format!("no {kind} is in progress"),
        ),
    }
}

fn plan_text(started: &Started) -> String {
    let mut lines = Vec::new();
    for machine in &started.plan {
        lines.push(format!("{}:", machine.name));
        lines.extend(machine.actions.is_empty().then(|| "  nothing to move".to_owned()));
        lines.extend(machine.actions.iter().map(|action| format!("  {action}")));
        lines.extend(machine.warnings.iter().map(|warning| format!("  warning: {warning}")));
    }
    Vec::from_iter(lines.iter().map(|line| escape_line(line))).join("\n")
}

/// The warnings that a command has printed. A plan and its operation have some in common.
#[derive(Default)]
struct Warnings(BTreeSet<String>);

impl Warnings {
    fn print<'a>(&mut self, warnings: impl Iterator<Item = &'a String>) {
        for warning in warnings.filter(|warning| self.0.insert((*warning).clone())) {
            note(&format!("warning: {}", escape_line(warning)));
        }
    }
}

fn progress(operation: &Operation) -> Option<String> {
    let done = operation.machines.iter().filter(|machine| machine.is_done).count();
    let count = match operation.machines.len() {
        1 => String::new(),
        all => format!("[{}/{all}] ", all.min(done + 1)),
    };
    let step = operation.current.as_ref().map(|current| {
        let doing = match current.step {
            Step::Drain => "draining",
            Step::Command => "running the command on",
            Step::Reboot => "rebooting",
            Step::Recover => "restoring",
        };
        format!("{doing} {}", current.name)
    });
    let waiting = (!operation.waiting_for.is_empty()).then(|| format!("waiting for {}", operation.waiting_for));
    let parts = Vec::from_iter(step.into_iter().chain(waiting));
    (operation.end.is_none() && !parts.is_empty()).then(|| format!("{count}{}", parts.join(": ")))
}

/// Prints an operation's progress and warnings until it has finished.
async fn follow(
    client: &Client,
    mut operation: Operation,
    output: Output,
    warnings: &mut Warnings,
) -> Result<Operation, CommandError> {
    let kind = operation.kind;
    let hint = format!("it continues without this command: follow it with `engenho {kind} --watch`");
    let mut shown = None;
    let mut answered = Instant::now();
    loop {
        warnings.print(operation.warnings.iter());
        if operation.is_finished() {
            return Ok(operation);
        }
        let line = progress(&operation);
        if let Some(text) = line.as_ref().filter(|_| line != shown && output != Output::Json) {
            print(&escape_line(text))?;
            shown = line;
        }
        tokio::time::sleep(POLL).await;
        match client.call(&GetOperation).await {
            Ok(Some(latest)) if latest.id == operation.id => (operation, answered) = (latest, Instant::now()),
            Ok(_) => {
                let message = format!("the {kind} has ended, and another operation has taken its place");
                return Err(CommandError::failed(message, "see `engenho status`"));
            }
            Err(error) if answered.elapsed() > Duration::from_secs(operation.timeout_s) + UNREACHABLE_MARGIN => {
                return Err(CommandError::failed(format!("lost track of the {kind}: {error}"), hint));
            }
            Err(_) => {}
        }
    }
}

fn require_completed(operation: &Operation) -> Result<(), CommandError> {
    let Some(end) = operation.end.as_ref().filter(|end| end.outcome != Outcome::Completed) else {
        return Ok(());
    };
    let done = operation.machines.iter().filter(|machine| machine.is_done);
    let done = Vec::from_iter(done.map(|machine| machine.name.as_str())).join(", ");
    let hint = match done.is_empty() {
        true => "remove the cause, and run the command again".to_owned(),
        false => format!("remove the cause, and reboot the other machines; these are done: {done}"),
    };
    let message = format!("the {} has stopped: {}", operation.kind, end.reason);
    Err(CommandError::failed(message, hint))
}

fn report(operation: &Operation, output: Output) -> Result<(), CommandError> {
    if output == Output::Json {
        print_json(&json!({"operation": operation}))?;
        return require_completed(operation);
    }
    require_completed(operation)?;
    let done = operation.machines.iter().filter(|machine| machine.is_done);
    let names = Vec::from_iter(done.map(|machine| escape_line(&machine.name))).join(", ");
    print(&format!("the {} of {names} is complete", operation.kind))
}
