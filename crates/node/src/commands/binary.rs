//! `engenho binary`: listing and download of the binaries that members run.

use std::path::Path;

use engenho_admin::Client;
use engenho_admin::api::{BinaryRow, ImageRequest};
use serde_json::json;

use super::image::with_progress;
use super::print_json;
use crate::cli::{BinaryCommand, Output};
use crate::output::{CommandError, bytes, clean, print, table};

/// Runs a subcommand of `binary`.
pub async fn binary(command: BinaryCommand, data_dir: &Path) -> Result<(), CommandError> {
    let client = Client::connect(data_dir).await?;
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
