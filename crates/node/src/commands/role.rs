//! Commands that change one member's role or membership: `promote`, `demote` and `leave`.

use clap::Args;
use engenho_admin::api::{ChangeRole, CheckLeave, GetStatus, Leave, LeaveOptions, RoleRequest};
use engenho_admin::{Client, Target};
use serde_json::{Value, json};

use super::{Invocation, Profile, ROLES_HINT, Run, Scope, block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print};

/// Arguments of the commands that take one member.
#[derive(Debug, Args)]
pub struct MemberArgs {
    /// Member name, ID or ID prefix
    #[arg(value_name = "MEMBER")]
    pub member: String,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Make a member a voter when possible, in place of another
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho promote n4\n\n\
    The preference lasts until `engenho release n4`.")]
pub struct PromoteArgs {
    #[command(flatten)]
    pub args: MemberArgs,
}

impl Run for PromoteArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        let done = "is now preferred as a voter";
        block_on(request_role(self.args, RoleRequest::Promote, done, &cx.target))
    }
}

/// Demote a voter to standby, or a standby to worker
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho demote n2\n  \
    engenho demote n2 --worker\n\n\
    The demotion lasts until `engenho release n2`.")]
pub struct DemoteArgs {
    #[command(flatten)]
    pub args: MemberArgs,
    /// Demote all the way to worker, and wait for that
    #[arg(long)]
    pub worker: bool,
}

impl Run for DemoteArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        let (request, done) = match self.worker {
            true => (RoleRequest::Worker, "is a worker"),
            false => (RoleRequest::Demote, "is being demoted by one role"),
        };
        block_on(request_role(self.args, request, done, &cx.target))
    }
}

/// Drain this member, remove it from the cluster and stop it
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho leave\n\n\
    To rejoin, run `engenho reset --archive` and use a new ticket.")]
pub struct LeaveArgs {
    #[command(flatten)]
    pub output: OutputFlag,
    /// Leave without a drain, even if the cluster needs the member as a relay or for an imported image, and
    /// even if the member has the last good copy of a volume
    #[arg(long)]
    pub force: bool,
}

impl Run for LeaveArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Member).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(leave(self, &cx.target))
    }
}

async fn request_role(args: MemberArgs, request: RoleRequest, done: &str, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let member = args.member.clone();
    let force = false;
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
async fn leave(args: LeaveArgs, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let mut result = json!({ "left": true });
    let mut words = "this member left the cluster and is shutting down".to_owned();
    if let Some(lost) = drain_and_leave(&client, args.force, args.output.output).await? {
        words += &format!("\nwarning: {}", clean(&lost));
        result["lostFailover"] = json!(lost);
    }
    print_result(args.output.output, &result, &words)
}

/// Makes a member leave, after the checks and a drain unless `force`. Returns the failover that the cluster has lost.
pub(super) async fn drain_and_leave(
    client: &Client,
    force: bool,
    output: Output,
) -> Result<Option<String>, CommandError> {
    let mut lost = None;
    if !force {
        match client.call(&CheckLeave).await {
            Err(error) if error.is_usage() && client.is_previous_release().await => {}
            checked => lost = checked?,
        }
        super::maintenance::drain_self(client, output).await?;
    }
    client.call(&Leave(Some(LeaveOptions { force }))).await?;
    Ok(lost)
}

pub(super) fn print_result(output: Output, value: &Value, words: &str) -> Result<(), CommandError> {
    match output {
        Output::Json => print_json(value),
        _ => print(words),
    }
}
