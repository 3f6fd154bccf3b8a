//! `engenho upgrade keys`: lists, adds and removes the cluster's release keys.

use std::path::Path;

use engenho_admin::Client;
use engenho_admin::api::GetStatus;
use engenho_admin::release::{ReleaseRequest, ReleaseStatus};
use revoada_core::format;
use revoada_core::release::{KEY_FILE_BYTES_MAX, ReleaseKey};
use serde_json::json;

use super::snapshot::note;
use super::{confirm, print_json};
use crate::cli::{Output, ReleaseKeysCommand};
use crate::output::{CommandError, clean, print};

const PREFIX: &str = "sha256:";
/// Minimum number of digits that select a key.
const DIGITS_MIN: usize = 8;
/// Number of digits of a fingerprint in a table.
const DIGITS_SHOWN: usize = 16;

/// Runs the command.
pub(crate) async fn run(command: &ReleaseKeysCommand, client: &Client) -> Result<(), CommandError> {
    let output = match command {
        ReleaseKeysCommand::List(output) => output,
        ReleaseKeysCommand::Add { file, output } => {
            send(client, &ReleaseRequest::AddKeys(read_keys(file)?)).await?;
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
            send(client, &ReleaseRequest::RemoveKey(key.to_owned())).await?;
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

/// Sends a request that needs release keys.
pub(super) async fn send(client: &Client, request: &ReleaseRequest) -> Result<(), CommandError> {
    match client.call(request).await {
        // The advice of an older member is to use its own version of the command.
        Err(error) if client.is_too_old(&error, format::RELEASE_KEYS).await => Err(CommandError::usage(
            "this member's version has no release keys",
            "upgrade all members without --manifest and --rollback, run `engenho upgrade finalize`, then add a key",
        )),
        sent => Ok(sent?),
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
        CommandError::usage(format!("failed to read {name}: {error}"), hint)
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
