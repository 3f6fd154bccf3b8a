//! `engenho join-secret`: generates a join secret, or adds one to a cluster.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use engenho_admin::access::ListAccess;
use engenho_admin::chain::GetChain;
use engenho_admin::{Client, Target};
use engenho_member::os::OsEntropy;
use revoada_core::Class;
use revoada_core::join_secret::{EXPIRES_MS, JoinSecret};
use serde_json::json;

use super::block_on;
use super::role::print_result;
use super::snapshot::note;
use crate::cli::join_secret::{from_file, from_stdin};
use crate::cli::{JoinSecretCommand, Output};
use crate::output::{CommandError, clean};

/// Runs the command.
pub(super) fn run(command: &JoinSecretCommand, target: &Target) -> Result<(), CommandError> {
    match command {
        JoinSecretCommand::Generate { node, out, output } => generate(*node, out.as_deref(), output.output),
        JoinSecretCommand::Add { file, output } => block_on(add(file, output.output, target)),
    }
}

fn generate(is_for_nodes: bool, out: Option<&Path>, output: Output) -> Result<(), CommandError> {
    let secret = match is_for_nodes {
        true => JoinSecret::generate_for_nodes(&OsEntropy),
        false => JoinSecret::generate(&OsEntropy),
    };
    let (id, class, text) = (secret.id(), secret.class(), secret.encode());
    if !is_for_nodes {
        note(
            "warning: this secret gives full control of its cluster, and never expires; once the machines have joined, \
             revoke it with `engenho ticket revoke`",
        );
    }
    let Some(path) = out else {
        return print_result(output, &json!({"id": id, "class": class, "secret": text}), &text);
    };
    let shown = path.display().to_string();
    write_new(path, &text).map_err(|error| {
        CommandError::failed(
            format!("failed to write {shown}: {error}"),
            "set --out to a new file in a writable directory; a cluster may depend on an existing secret",
        )
    })?;
    let words = format!("wrote the join secret {} to {}", id.short(), clean(&shown));
    print_result(output, &json!({"id": id, "class": class, "file": shown}), &words)
}

/// Creates the file. `foundation::file` would replace an existing one.
fn write_new(path: &Path, text: &str) -> std::io::Result<()> {
    let mut options = std::fs::File::options();
    let mut file = options.write(true).create_new(true).mode(0o600).open(path)?;
    let written = writeln!(file, "{text}").and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(std::fs::remove_file(path)))
}

async fn add(file: &Path, output: Output, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let secret = match file == Path::new("-") {
        true => from_stdin()?,
        false => from_file(file)?,
    };
    let registration = secret.registration(client.call(&GetChain).await?.genesis.cluster_id());
    client.call(&registration).await?;
    let (id, class) = (registration.id, registration.class);
    let admitted = if class == Class::Node {
        "nodes"
    } else {
        "control members"
    };
    let words = format!(
        "the join secret {0} admits {admitted} until you run `engenho ticket revoke {0}`",
        id.short()
    );
    print_result(output, &json!({"id": id, "class": class}), &words)
}

/// Returns the ids of the valid join secrets that admit control members. A member that becomes a node may have them.
pub(super) async fn valid(client: &Client) -> Result<Vec<String>, CommandError> {
    let mut tickets = client.call(&ListAccess).await?.tickets;
    tickets.retain(|row| row.expires_ms == EXPIRES_MS && row.class == Class::Control);
    Ok(Vec::from_iter(tickets.into_iter().map(|row| row.id)))
}

/// Returns a line of warning for each result of [`valid`].
pub(super) fn warnings(ids: &[String]) -> String {
    let line = |id: &String| {
        format!(
            "\nwarning: the join secret {0} is still valid; if that machine had it and is not to be trusted, run \
             `engenho ticket revoke {0}`, or it can join again with a new key",
            super::access::short(id)
        )
    };
    ids.iter().map(line).collect()
}
