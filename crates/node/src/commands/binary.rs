//! `engenho binary`: listing and download of the binaries that members run.

use std::path::Path;

use clap::Subcommand;
use engenho_admin::api::{BinaryRow, GetStatus, ImageRequest};
use engenho_admin::images::ListBinaries;
use engenho_admin::{Client, Target};
use engenho_cli::output::note;
use serde_json::{Value, json};

use super::image::with_progress;
use super::release_keys::signer_cell;
use super::{Invocation, Profile, Run, Scope, block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, bytes, clean, print, table};

/// List or download the engenho binaries that members run
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  engenho binary list")]
pub enum BinaryCommand {
    /// List the version, platform and BLAKE3 hash of each member's binary
    #[command(
        alias = "ls",
        after_help = "Examples:\n  engenho binary list\n  engenho binary list -o json"
    )]
    List(OutputFlag),
    /// Download another member's binary into the data directory and print its path, without installing or running it
    #[command(
        after_help = "Examples:\n  engenho binary fetch 99d93d1924dd9c388d2ea629404bae4c1a36ef1b7da47dd2560a6c38c6694ed4"
    )]
    Fetch {
        /// Full BLAKE3 hash of the binary, as printed by `engenho binary list` or b3sum
        hash: revoada_core::Hash32,
        #[command(flatten)]
        output: OutputFlag,
    },
}

impl Run for BinaryCommand {
    fn profile(&self) -> Profile {
        let profile = match self {
            Self::List(_) => Profile::new(Scope::Cluster),
            Self::Fetch { .. } => Profile::new(Scope::Member).reaches_dev(),
        };
        profile.hint("run `engenho binary list` to see which members have which binary")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(binary(self, &cx.target))
    }
}

/// Runs a subcommand of `binary`.
async fn binary(command: BinaryCommand, target: &Target) -> Result<(), CommandError> {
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
