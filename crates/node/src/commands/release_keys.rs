//! `engenho upgrade keys`: lists, adds and removes the cluster's release keys.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use engenho_admin::Client;
use engenho_admin::api::GetStatus;
use engenho_admin::release::{ReleaseRequest, ReleaseStatus};
use engenho_cli::output::note;
use revoada_core::release::{KEY_FILE_BYTES_MAX, ReleaseKey};
use serde_json::json;

use super::{confirm, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print};

const PREFIX: &str = "sha256:";
/// Minimum number of digits that select a key.
const DIGITS_MIN: usize = 8;
/// Number of digits of a fingerprint in a table.
const DIGITS_SHOWN: usize = 16;

/// Subcommands of `upgrade keys`.
#[derive(Debug, Clone, Subcommand)]
pub enum ReleaseKeysCommand {
    /// Trust a public key to sign releases; from the first key on, members verify every upgrade
    #[command(after_help = "Examples:\n  engenho upgrade keys add release.pub")]
    Add {
        /// Ed25519 public keys in PEM
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// List the fingerprints of the release keys
    #[command(alias = "ls", after_help = "Examples:\n  engenho upgrade keys list")]
    List(OutputFlag),
    /// Remove a release key; a running upgrade that it signed stops
    #[command(
        alias = "rm",
        after_help = "Examples:\n  engenho upgrade keys remove sha256:1f3a9c0e"
    )]
    Remove {
        /// Fingerprint of the key, or at least its first 8 digits
        #[arg(value_name = "FINGERPRINT")]
        fingerprint: String,
        /// Do not ask for confirmation before removing the last key
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
}

/// Runs the command.
pub(crate) async fn run(command: &ReleaseKeysCommand, client: &Client) -> Result<(), CommandError> {
    let output = match command {
        ReleaseKeysCommand::List(output) => output,
        ReleaseKeysCommand::Add { file, output } => {
            client.call(&ReleaseRequest::AddKeys(read_keys(file)?)).await?;
            output
        }
        ReleaseKeysCommand::Remove {
            fingerprint,
            yes,
            output,
        } => {
            let keys = status(client).await?.keys;
            let key = select(&keys, fingerprint)?;
            if keys.len() == 1 && !yes {
                let question = "Without a release key, the members run any binary that `engenho upgrade` is given.";
                confirm("removing the last release key", question, "add the next key first")?;
            }
            client.call(&ReleaseRequest::RemoveKey(key.to_owned())).await?;
            output
        }
    };
    let status = status(client).await?;
    if !status.keys.is_empty() && !status.opted_out.is_empty() {
        note(&format!(
            "warning: these members opted out of upgrades, and do not verify a binary that is replaced by other means: {}",
            clean(&status.opted_out.join(", "))
        ));
    }
    match output.output {
        Output::Json => print_json(&json!({ "keys": status.keys })),
        _ if status.keys.is_empty() => print("no release key: upgrades are not verified"),
        _ => print(&Vec::from_iter(status.keys.iter().map(|key| clean(key))).join("\n")),
    }
}

async fn status(client: &Client) -> Result<ReleaseStatus, CommandError> {
    Ok(client.call(&GetStatus).await?.release.unwrap_or_default())
}

/// Returns the public keys of a file as PEM, so that nothing else in it leaves this process.
fn read_keys(file: &Path) -> Result<String, CommandError> {
    let name = file.display();
    let pem = foundation::input::read(file, KEY_FILE_BYTES_MAX as u64).map_err(|error| {
        let hint = "give a file with an Ed25519 public key in PEM";
        CommandError::usage(format!("failed to read {name}: {error}"), hint).caused_by(&error)
    })?;
    let keys = ReleaseKey::parse_all(foundation::text::decode_lossy(&pem).as_bytes()).map_err(|error| {
        let error = CommandError::from(anyhow::anyhow!("{name} is refused, because {error}"));
        CommandError::usage(error.message, error.hint)
    })?;
    Ok(keys.iter().map(ReleaseKey::to_pem).collect())
}

/// Returns the one fingerprint that starts with `wanted`.
fn select<'a>(keys: &'a [String], wanted: &str) -> Result<&'a str, CommandError> {
    let digits = wanted.strip_prefix(PREFIX).unwrap_or(wanted).to_ascii_lowercase();
    let start = format!("{PREFIX}{digits}");
    match Vec::from_iter(keys.iter().filter(|key| key.starts_with(&start)))[..] {
        [key] if digits.len() >= DIGITS_MIN => Ok(key.as_str()),
        _ => Err(CommandError::usage(
            format!("{wanted:.80} does not name one release key"),
            format!("give at least {DIGITS_MIN} digits of a fingerprint from `engenho upgrade keys list`"),
        )),
    }
}

/// Formats a signer for a table, and marks one that is no longer a release key.
pub(super) fn signer_cell(status: &ReleaseStatus, signer: &str) -> String {
    let is_current = status.keys.iter().any(|key| key == signer);
    let (width, mark) = (PREFIX.len() + DIGITS_SHOWN, if is_current { "" } else { " (removed)" });
    clean(&format!("{signer:.width$}{mark}"))
}
