//! `engenho class`, and the `list` and `revoke` subcommands of `ticket` and `kubeconfig`.

use std::io::Write;

use engenho_admin::access::{AccessRequest, KubeconfigRow, ListAccess, TicketRow};
use engenho_admin::api::GetStatus;
use engenho_admin::chain::GetChain;
use engenho_admin::{Client, Target};
use revoada_core::Class;
use revoada_core::join_secret;
use serde_json::json;

use super::key_exposure::KeyExposure;
use super::print_json;
use crate::cli::{ClassArgs, CredentialCommand, NewClass, Output};
use crate::output::{CommandError, clean, print, rfc3339, table};

/// Number of ID digits shown in tables.
const ID_DIGITS: usize = 10;

/// Prints a notice on standard error if the format level was raised, which locks out older binaries.
pub(crate) fn note_level(was_raised: bool) {
    if was_raised {
        let level = revoada_core::format::IMPLICIT_MAX;
        let _ = writeln!(
            std::io::stderr(),
            "raised the cluster's format level to {level}: older releases can no longer run in this cluster"
        );
    }
}

/// Repeats the status's warning about the API's virtual IP, for a command that hands out that address.
pub(crate) async fn note_api_vip(client: &Client) {
    const WAIT: std::time::Duration = std::time::Duration::from_secs(2);
    let Ok(Ok(status)) = tokio::time::timeout(WAIT, client.call(&GetStatus)).await else {
        return;
    };
    let mut warnings = status.warnings.iter();
    if let Some(warning) = warnings.find(|warning| warning.starts_with(engenho_admin_service::API_VIP_WARNING)) {
        let _ = writeln!(std::io::stderr(), "warning: {}", clean(warning));
    }
}

/// Changes a member's class.
pub(crate) async fn class(args: ClassArgs, target: &Target) -> Result<(), CommandError> {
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
    note_level(Client::open(target).await?.call(&request).await?.raised_level);
    Ok(())
}

pub(super) fn short(id: &str) -> String {
    id.chars().take(ID_DIGITS).collect()
}

fn time(unix_ms: u64) -> String {
    rfc3339(unix_ms / 1000 * 1000)
}
