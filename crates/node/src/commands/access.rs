//! `engenho class`, and the `list` and `revoke` subcommands of `ticket` and `kubeconfig`.

use std::io::Write;

use clap::{Args, Subcommand, ValueEnum};
use engenho_admin::access::{AccessRequest, KubeconfigRow, ListAccess, TicketRow};
use engenho_admin::api::GetStatus;
use engenho_admin::chain::GetChain;
use engenho_admin::{Client, Target};
use revoada_core::{Class, join_secret};
use serde_json::json;

use super::key_exposure::KeyExposure;
use super::{Invocation, Profile, ROLES_HINT, Run, Scope, block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print, rfc3339, table};

/// Number of ID digits shown in tables.
const ID_DIGITS: usize = 10;

/// Subcommands of `ticket` and `kubeconfig`.
#[derive(Debug, Subcommand)]
pub enum CredentialCommand {
    /// List those that were issued and have not expired
    #[command(after_help = "Examples:\n  engenho ticket list\n  engenho kubeconfig list -o json")]
    List(OutputFlag),
    /// Revoke one by its ID, on all members
    #[command(after_help = "Examples:\n  engenho ticket revoke 3f9a1c07be\n  engenho kubeconfig revoke 5d02e7aa41")]
    Revoke {
        /// ID shown by `list`, or the serial number of a kubeconfig's certificate
        #[arg(value_name = "ID")]
        id: String,
        #[command(flatten)]
        output: OutputFlag,
    },
}

/// Change a member's class to control or node
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho class n2 control                   # allow n2 to hold a replica\n  \
    engenho demote n3 --worker && engenho class n3 node  # restrict n3 to running pods")]
pub struct ClassArgs {
    /// Member name, ID or ID prefix
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// New class
    #[arg(value_name = "CLASS", value_enum)]
    pub class: NewClass,
    #[command(flatten)]
    pub output: OutputFlag,
}

impl Run for ClassArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(class(self, &cx.target))
    }
}

/// The classes that a member can be given after it has joined.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum NewClass {
    /// Can hold a replica and the cluster's keys, and administer the cluster
    Control,
    /// Only runs pods
    Node,
}

/// Repeats the status's warning about the API's virtual IP, for a command that hands out that address.
pub(crate) async fn note_api_vip(client: &Client) {
    const WAIT: std::time::Duration = std::time::Duration::from_secs(2);
    let Ok(Ok(status)) = tokio::time::timeout(WAIT, client.call(&GetStatus)).await else {
        return;
    };
    let mut findings = status.findings.iter();
    if let Some(finding) = findings.find(|finding| finding.subject == "setting/api-vip") {
        let _ = writeln!(std::io::stderr(), "warning: {}", clean(&finding.to_string()));
    }
}

/// Changes a member's class.
async fn class(args: ClassArgs, target: &Target) -> Result<(), CommandError> {
    let (class, words) = match args.class {
        NewClass::Control => (Class::Control, "is now a control member"),
        NewClass::Node => (
            Class::Node,
            "is now a node; the kubeconfigs and tickets that it issued are revoked",
        ),
    };
    let mut words = format!("{} {words}", clean(&args.member));
    if class == Class::Node {
        let client = Client::open(target).await?;
        words += KeyExposure::of(&client.call(&GetChain).await?, &args.member).warning();
        let secrets = super::join_secret::valid(&client).await;
        words += &super::join_secret::warnings(&secrets?);
    }
    let json = json!({"member": args.member, "class": class});
    change(
        target,
        AccessRequest::Class {
            member: args.member,
            class,
        },
    )
    .await?;
    super::role::print_result(args.output.output, &json, &words)
}

/// Lists or revokes tickets.
pub(crate) async fn tickets(command: CredentialCommand, target: &Target) -> Result<(), CommandError> {
    let output = match command {
        CredentialCommand::List(output) => output.output,
        CredentialCommand::Revoke { id, output } => {
            return revoke(target, AccessRequest::RevokeTicket, id, output.output).await;
        }
    };
    let tickets = Client::open(target).await?.call(&ListAccess).await?.tickets;
    let row = |ticket: &TicketRow| {
        let issuer = ticket.issuer.clone().unwrap_or_else(|| "-".to_owned());
        let [uses, expires, issuer] = match ticket.expires_ms {
            join_secret::EXPIRES_MS => ["unlimited", "never", "(join secret)"].map(str::to_owned),
            expires_ms => [ticket.uses_left.to_string(), time(expires_ms), issuer],
        };
        vec![short(&ticket.id), ticket.class.to_string(), uses, expires, issuer]
    };
    let object = |ticket: &TicketRow| {
        let mut object = json!(ticket);
        if ticket.expires_ms == join_secret::EXPIRES_MS {
            object["joinSecret"] = json!(true);
        }
        object
    };
    match output {
        Output::Json => print_json(&tickets.iter().map(object).collect()),
        _ => print(&table(
            &["ID", "CLASS", "USES LEFT", "EXPIRES", "ISSUER"],
            tickets.iter().map(row).collect(),
        )),
    }
}

/// Lists or revokes kubeconfigs.
pub(crate) async fn kubeconfigs(command: CredentialCommand, target: &Target) -> Result<(), CommandError> {
    let output = match command {
        CredentialCommand::List(output) => output.output,
        CredentialCommand::Revoke { id, output } => {
            return revoke(target, AccessRequest::RevokeKubeconfig, id, output.output).await;
        }
    };
    let lists = Client::open(target).await?.call(&ListAccess).await?;
    if !lists.recorded {
        let _ = writeln!(
            std::io::stderr(),
            "kubeconfigs are not recorded at this format level: run `engenho upgrade finalize`"
        );
    }
    let row = |row: &KubeconfigRow| {
        let state = if row.revoked { "revoked" } else { "valid" }.to_owned();
        vec![
            short(&row.id),
            row.user.clone(),
            row.groups.join(","),
            time(row.expires_ms),
            row.issuer.clone(),
            state,
        ]
    };
    match output {
        Output::Json => print_json(&json!(lists.kubeconfigs)),
        _ => print(&table(
            &["ID", "USER", "GROUPS", "EXPIRES", "ISSUER", "STATE"],
            lists.kubeconfigs.iter().map(row).collect(),
        )),
    }
}

async fn revoke(
    target: &Target,
    request: fn(String) -> AccessRequest,
    id: String,
    output: Output,
) -> Result<(), CommandError> {
    change(target, request(id.clone())).await?;
    super::role::print_result(output, &json!({"revoked": id}), &format!("{} is revoked", clean(&id)))
}

async fn change(target: &Target, request: AccessRequest) -> Result<(), CommandError> {
    Client::open(target).await?.call(&request).await?;
    Ok(())
}

pub(super) fn short(id: &str) -> String {
    id.chars().take(ID_DIGITS).collect()
}

fn time(unix_ms: u64) -> String {
    rfc3339(unix_ms / 1000 * 1000)
}
