//! `engenho join-secret`: generates a join secret, or adds one to a cluster.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use engenho_admin::access::ListAccess;
use engenho_admin::chain::GetChain;
use engenho_admin::{Client, Target};
use engenho_cli::output::note;
use engenho_member::os::OsEntropy;
use revoada_core::Class;
use revoada_core::join_secret::{EXPIRES_MS, JoinSecret};
use serde_json::json;

use super::role::print_result;
use super::{Invocation, LOG_HINT, Profile, Run, Scope, block_on};
use crate::cli::join_secret::{from_file, from_stdin, secret_path};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean};

/// Generate or add a join secret, with which machines form a cluster unattended
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "Examples:\n  \
    engenho join-secret generate --out join-secret\n  \
    engenho install --join-secret-file join-secret --join-peers n1,n2,n3  # on each machine\n\n\
    `engenho ticket list` and `engenho ticket revoke` also list and revoke join secrets.")]
pub enum JoinSecretCommand {
    /// Generate a join secret; needs no cluster
    #[command(after_help = "Examples:\n  \
        engenho join-secret generate --out join-secret\n  \
        engenho join-secret generate --node --out node-secret\n\n\
        Without --node, the secret grants full control of the cluster until it is revoked.")]
    Generate {
        /// Admit only members of the class node; such a secret creates no cluster, and needs `engenho join-secret add`
        #[arg(long)]
        node: bool,
        /// Write the secret to this new file, with mode 0600, instead of standard output
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Let a running cluster admit the machines that have a join secret
    #[command(after_help = "Examples:\n  engenho join-secret add node-secret")]
    Add {
        /// File with the secret, or `-` for standard input
        #[arg(value_name = "FILE", value_parser = secret_path())]
        file: PathBuf,
        #[command(flatten)]
        output: OutputFlag,
    },
}

impl Run for JoinSecretCommand {
    fn profile(&self) -> Profile {
        let profile = match self {
            Self::Generate { .. } => Profile::new(Scope::Offline),
            Self::Add { .. } => Profile::new(Scope::Cluster),
        };
        profile.hint(LOG_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        match self {
            Self::Generate { node, out, output } => generate(node, out.as_deref(), output.output),
            Self::Add { file, output } => block_on(add(&file, output.output, &cx.target)),
        }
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

#[cfg(test)]
mod tests {
    use engenho_cli::join_secret::misplaced;
    use revoada_core::join_secret::PREFIX;

    #[test]
    fn secret_in_place_of_its_path_is_refused_and_not_printed() {
        let secret = format!("{PREFIX}abcdef");
        for words in [
            ["up", "--join-secret-file"],
            ["up", "--ticket-file"],
            ["join-secret", "add"],
            ["up", "--witness"],
        ] {
            let line = ["engenho", words[0], words[1], &secret].map(std::ffi::OsString::from);
            let Err(crate::cli::ParseError::Usage(error)) = crate::cli::parse(&line) else {
                panic!("{words:?} was accepted");
            };
            assert!(error == misplaced(), "{error}");
        }
    }
}
