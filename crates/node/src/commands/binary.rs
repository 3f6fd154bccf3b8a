//! `engenho binary`: listing and download of the binaries that members run.

use std::path::Path;

use engenho_admin::api::{BinaryRow, GetStatus, ImageRequest};
use engenho_admin::images::ListBinaries;
use engenho_admin::{Client, Target};
use serde_json::{Value, json};

use super::image::with_progress;
use super::print_json;
use super::release_keys::signer_cell;
use super::snapshot::note;
use crate::cli::{BinaryCommand, Output};
use crate::output::{CommandError, bytes, clean, print, table};

/// Runs a subcommand of `binary`.
pub(crate) async fn binary(command: BinaryCommand, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    match command {
        BinaryCommand::List(output) => {
            let all = client.call(&ListBinaries).await?;
            // A remote user may be allowed to list binaries, and not to read the status.
            let reply = client.call(&GetStatus).await.ok();
            let members = reply.iter().flat_map(|reply| &reply.cluster.members);
            let silent = members.filter(|member| all.iter().all(|one| one.member != member.name));
            let silent = Vec::from_iter(silent.map(|member| clean(&member.name))).join(", ");
            if !silent.is_empty() {
                note(&format!("warning: these members did not report their binary: {silent}"));
            }
            let release = reply.and_then(|reply| reply.release);
            let signer = |one: &BinaryRow| {
                let mut verified = release.iter().flat_map(|release| &release.verified);
                let found = verified.find(|binary| binary.member == one.member && binary.hash == one.hash);
                found.map(|binary| binary.signer.clone())
            };
            let object = |one: &BinaryRow| {
                let mut value = json!(one);
                if let Some(signer) = signer(one) {
                    value["signer"] = signer.into();
                }
                value
            };
            let row = |one: &BinaryRow| {
                let mut cells = vec![
                    clean(&one.member),
                    clean(&one.version),
                    clean(&one.platform),
                    bytes(one.bytes),
                    one.hash.to_string(),
                ];
                if let Some(release) = &release {
                    cells.push(signer(one).map_or_else(|| "-".to_owned(), |signer| signer_cell(release, &signer)));
                }
                cells
            };
            let mut header = vec!["MEMBER", "VERSION", "PLATFORM", "SIZE", "BLAKE3"];
            header.extend(release.is_some().then_some("SIGNER"));
            match output.output {
                Output::Json => print_json(&json!({ "binaries": Value::from_iter(all.iter().map(object)) })),
                _ => print(&table(&header, all.iter().map(row).collect())),
            }
        }
        BinaryCommand::Fetch { hash, output } => {
            let path = with_progress(&client, hash.short(), &ImageRequest::Binary(hash))
                .await?
                .concat();
            let mut value = json!({ "path": path });
            if let Target::Member(data_dir) = target {
                match engenho_upgrade::check_binary(data_dir, Path::new(&path)) {
                    Ok(Some(signer)) => value["signer"] = signer.into(),
                    Ok(None) => {}
                    Err(error) => note(&clean(&format!("warning: the binary is not verified: {error:#}"))),
                }
            }
            match output.output {
                Output::Json => print_json(&value),
                _ => print(&path),
            }
        }
    }
}
