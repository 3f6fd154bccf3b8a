//! `snapshot`: save, list, inspect and restore.

use std::path::Path;

use anyhow::Context;
use serde_json::json;

use super::{confirm, print_json};
use crate::admin::api::SnapshotRequest;
use crate::admin::{Client, is_answered};
use crate::cli::{Output, SnapshotCommand, SnapshotFileArgs};
use crate::output::{CommandError, bytes, clean, print, rfc3339, table};
use crate::snapshot::offline::{self, Restore};
use crate::snapshot::{self, Manifest, Passphrase, Saved};

/// Runs the subcommand.
pub async fn snapshot(command: SnapshotCommand, data_dir: &Path) -> Result<(), CommandError> {
    match command {
        SnapshotCommand::Save(args) => save(&args, data_dir).await,
        SnapshotCommand::List { dir, output } => list(&dir.resolve(data_dir), output.output),
        SnapshotCommand::Inspect(args) => {
            let manifest = snapshot::inspect(&args.file, &Passphrase::read(&args.passphrase_file)?)?;
            report(&args, &manifest, "verified")
        }
        SnapshotCommand::Restore { file, yes } => restore(&file, yes, data_dir),
    }
}

async fn save(args: &SnapshotFileArgs, data_dir: &Path) -> Result<(), CommandError> {
    let passphrase = Passphrase::read(&args.passphrase_file)?;
    let path = std::path::absolute(&args.file).context("the snapshot has no path: give a file name")?;
    let manifest = match is_answered(data_dir) {
        true => {
            Client::new(data_dir)
                .snapshot(&SnapshotRequest { path, passphrase })
                .await?
        }
        false => offline::save(data_dir, &path, &passphrase).await?,
    };
    report(args, &manifest, "saved")
}

fn restore(args: &SnapshotFileArgs, yes: bool, data_dir: &Path) -> Result<(), CommandError> {
    let restore = Restore::prepare(&args.file, &Passphrase::read(&args.passphrase_file)?, data_dir)?;
    let manifest = restore.manifest().clone();
    if !yes {
        let question = format!(
            "{}\nThis machine continues as {}, the only voter of a new epoch. Later writes are given up.",
            describe(&manifest),
            clean(&manifest.member)
        );
        confirm("a restore", &question, "type `yes` to restore")?;
    }
    restore.run()?;
    report(args, &manifest, "restored")?;
    match args.output.output {
        Output::Json => Ok(()),
        _ => print("Run `engenho up` here, then start the other members."),
    }
}

fn list(dir: &Path, output: Output) -> Result<(), CommandError> {
    let all = snapshot::list(dir).with_context(|| format!("failed to read {}: check --snapshot-dir", dir.display()))?;
    let row = |saved: &Saved| {
        vec![
            clean(&saved.path.to_string_lossy()),
            rfc3339(saved.created_ms),
            bytes(saved.bytes),
        ]
    };
    match output {
        Output::Json => print_json(&json!({ "snapshots": all })),
        _ if all.is_empty() => print(&format!("no snapshots in {}", dir.display())),
        _ => print(&table(&["FILE", "SAVED", "SIZE"], all.iter().map(row).collect())),
    }
}

fn report(args: &SnapshotFileArgs, manifest: &Manifest, verb: &str) -> Result<(), CommandError> {
    match args.output.output {
        Output::Json => print_json(&json!(manifest)),
        _ => print(&format!("{verb} {}\n{}", args.file.display(), describe(manifest))),
    }
}

fn describe(manifest: &Manifest) -> String {
    let Manifest {
        epoch,
        format_level,
        revision,
        keys,
        ..
    } = manifest;
    let mut lines = vec![
        format!(
            "Cluster   {}, epoch {epoch}, format level {format_level}",
            manifest.cluster_id.short()
        ),
        format!(
            "Saved     {} on {}, engenho {}",
            rfc3339(manifest.created_ms),
            manifest.member,
            manifest.version
        ),
        format!("Store     revision {revision}, {keys} keys"),
        format!("Members   {}", manifest.members.join(", ")),
    ];
    if !manifest.confirmed {
        lines.push("Warning   saved without a quorum, so it may lack the latest writes".to_owned());
    }
    lines.iter().map(|line| clean(line)).collect::<Vec<_>>().join("\n")
}
