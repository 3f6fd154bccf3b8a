//! `engenho binary`: listing and download of the binaries that members run.

use engenho_admin::api::{BinaryRow, ImageRequest};
use engenho_admin::{Client, Target};
use serde_json::json;

use super::image::with_progress;
use super::print_json;
use crate::cli::{BinaryCommand, Output};
use crate::output::{CommandError, bytes, clean, print, table};

/// Runs a subcommand of `binary`.
pub async fn binary(command: BinaryCommand, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    match command {
        BinaryCommand::List(output) => {
            let all = client.binaries().await?;
            let row = |one: &BinaryRow| {
                vec![
                    clean(&one.member),
                    clean(&one.version),
                    clean(&one.platform),
                    bytes(one.bytes),
                    one.hash.to_string(),
                ]
            };
            match output.output {
                Output::Json => print_json(&json!({ "binaries": all })),
                _ => print(&table(
                    &["MEMBER", "VERSION", "PLATFORM", "SIZE", "BLAKE3"],
                    all.iter().map(row).collect(),
                )),
            }
        }
        BinaryCommand::Fetch { hash, output } => {
            let path = with_progress(&client, hash.short(), &ImageRequest::Binary(hash))
                .await?
                .concat();
            match output.output {
                Output::Json => print_json(&json!({ "path": path })),
                _ => print(&path),
            }
        }
    }
}
