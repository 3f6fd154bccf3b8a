//! `engenho volume`: the volumes on this machine.

use std::path::Path;
use std::time::Duration;

use clap::Subcommand;
use engenho_admin::Target;
use engenho_cli::output::note;
use engenho_install::volume_images;
use engenho_mounts::local_path::{DEFAULT_ROOT, Inventory, LocalVolume, VolumeState};
use engenho_volume_api::backups::VolumeBackup;
use foundation::failure::FailureKind;
use foundation::paths::Paths;
use foundation::task::Thread;
use serde_json::json;

use super::volume_backup::{self, VolumeBackupArgs, VolumeBackupsArgs, VolumeForgetArgs, VolumeRestoreArgs};
use super::volume_check::{self, VolumeCheckArgs, VolumeRehearseArgs};
use super::volume_claims::{self, ClaimCommand};
use super::volume_move::{self, VolumeAdoptArgs, VolumeMoveArgs};
use super::volume_replicas::{self, ReplicaCommand};
use super::{Invocation, Profile, Run, Scope, block_on, confirm, print_json, volume_usage};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print, table};

/// Time to read the directories of volumes, which may be on a server that does not answer.
const DISK_DEADLINE: Duration = Duration::from_secs(60);

/// List, back up, restore, move and repair volumes
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  engenho volume list")]
pub enum VolumeCommand {
    /// List the volumes and replicas on this machine, including orphaned ones
    #[command(
        alias = "ls",
        after_help = "Examples:\n  engenho volume list\n  engenho volume list -o json"
    )]
    List(OutputFlag),
    /// Delete the data of an orphaned volume, which has no PersistentVolume
    #[command(
        alias = "rm",
        after_help = "Examples:\n  engenho volume delete pvc-3f6c1d0e-8a52-4b7e-9c41-5d2e7a90b1c3"
    )]
    Delete {
        /// Name of the volume, as printed by `engenho volume list`
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Back up a claim to a restic repository, which is created if it is missing
    #[command(after_help = "Examples:\n  \
        engenho volume backup shop/data --repository /mnt/backups --passphrase-file passphrase\n  \
        engenho volume backup --all --repository /mnt/backups --passphrase-file passphrase")]
    Backup(VolumeBackupArgs),
    /// List the backups in a repository
    #[command(after_help = "Examples:\n  \
        engenho volume backups shop/data --repository /mnt/backups --passphrase-file passphrase")]
    Backups(VolumeBackupsArgs),
    /// Restore a claim from a backup onto this machine
    #[command(after_help = "Examples:\n  \
        engenho volume restore shop/data --repository /mnt/backups --passphrase-file passphrase\n  \
        engenho volume restore --all --repository /mnt/backups --passphrase-file passphrase")]
    Restore(VolumeRestoreArgs),
    /// Delete backups from a repository
    #[command(after_help = "Examples:\n  \
        engenho volume forget 4f2a9c1e --repository /mnt/backups --passphrase-file passphrase")]
    Forget(VolumeForgetArgs),
    #[command(flatten)]
    Replicas(ReplicaCommand),
    /// Make an orphaned or retained volume on this machine the volume of a claim
    #[command(after_help = "Examples:\n  \
        engenho volume adopt pvc-3f6c1d0e-8a52-4b7e-9c41-5d2e7a90b1c3\n  \
        engenho volume adopt pvc-3f6c1d0e-8a52-4b7e-9c41-5d2e7a90b1c3 shop/data --yes")]
    Adopt(VolumeAdoptArgs),
    /// Move a claim to another StorageClass, or change its number of replicas
    #[command(after_help = "Examples:\n  \
        engenho volume move shop/data --storage-class replicated\n  \
        engenho volume move shop/data --storage-class sized --size 20Gi\n  \
        engenho volume move shop/data --replicas 1")]
    Move(VolumeMoveArgs),
    #[command(flatten)]
    Claims(ClaimCommand),
    /// Show what takes the space on the disk of this machine's sized and replicated volumes
    #[command(after_help = "Examples:\n  engenho volume usage")]
    Usage(OutputFlag),
    /// Check a backup repository for damage
    #[command(after_help = "Examples:\n  \
        engenho volume check --repository /mnt/backups --passphrase-file passphrase\n  \
        engenho volume check --read-data --repair --repository /mnt/backups --passphrase-file passphrase")]
    Check(VolumeCheckArgs),
    /// Read a claim's backup as a restore would, without changing anything
    #[command(after_help = "Examples:\n  \
        engenho volume rehearse shop/data --repository /mnt/backups --passphrase-file passphrase")]
    Rehearse(VolumeRehearseArgs),
}

impl Run for VolumeCommand {
    fn profile(&self) -> Profile {
        let backup_hint = "check the claim, --repository and --passphrase-file";
        match self {
            Self::List(_) | Self::Delete { .. } => {
                Profile::new(Scope::Member).hint("run `engenho volume list` to see this machine's volumes")
            }
            Self::Backup(_) => Profile::new(Scope::Member).hint(backup_hint),
            Self::Backups(_) | Self::Forget(_) => Profile::new(Scope::Repository).hint(backup_hint),
            Self::Restore(_) => Profile::new(Scope::MemberAndCluster).hint(backup_hint),
            Self::Replicas(_) => {
                Profile::new(Scope::Cluster).hint("see `engenho status` and `engenho volume status`, and try again")
            }
            Self::Claims(_) => Profile::new(Scope::Cluster),
            Self::Adopt(_) | Self::Move(_) => Profile::new(Scope::MemberAndCluster),
            Self::Usage(_) | Self::Check(_) | Self::Rehearse(_) => Profile::new(Scope::Member),
        }
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        volume(self, cx.data_dir(), &cx.target)
    }
}

/// Runs a subcommand of `volume`.
fn volume(command: VolumeCommand, data_dir: &Path, target: &Target) -> Result<(), CommandError> {
    if matches!(
        command,
        VolumeCommand::List(_) | VolumeCommand::Delete { .. } | VolumeCommand::Backup(_) | VolumeCommand::Restore(_)
    ) {
        require_root()?;
    }
    let inventory = engenho_pods::volume_inventory(&Paths::new(data_dir));
    match command {
        VolumeCommand::List(output) => list(&directories(&inventory)?, data_dir, output.output),
        VolumeCommand::Backup(args) => volume_backup::backup(&args, data_dir),
        VolumeCommand::Backups(args) => volume_backup::backups(&args, data_dir),
        VolumeCommand::Restore(args) => volume_backup::restore(&args, data_dir, target, inventory.clone()),
        VolumeCommand::Forget(args) => volume_backup::forget(&args, data_dir),
        VolumeCommand::Replicas(command) => block_on(volume_replicas::run(command, target)),
        VolumeCommand::Claims(command) => block_on(Box::pin(volume_claims::run(&command, target))),
        VolumeCommand::Adopt(args) => volume_move::adopt(&args, data_dir, target),
        VolumeCommand::Move(args) => volume_move::move_claim(&args, data_dir, target),
        VolumeCommand::Usage(output) => volume_usage::run(data_dir, output.output),
        VolumeCommand::Check(args) => volume_check::check(&args, data_dir),
        VolumeCommand::Rehearse(args) => volume_check::rehearse(&args, data_dir),
        VolumeCommand::Delete { name, yes } => {
            let (volumes, images) = (directories(&inventory)?, volume_images::list(data_dir)?);
            let image = images.iter().find(|image| image.volume.name == name);
            let volume = match image {
                Some(image) => image.check_orphaned().map(|()| &image.volume)?,
                None => orphan(&volumes, &name)?,
            };
            let path = clean(&volume.path.to_string_lossy());
            if !yes {
                let question = format!("This permanently deletes all data in {path}.");
                confirm("deleting a volume", &question, "type `yes` to delete it")?;
            }
            match image {
                Some(_) => volume_images::delete(data_dir, &name)?,
                None => inventory.delete(volume).map_err(anyhow::Error::from)?,
            }
            print(&format!("deleted {path}"))
        }
    }
}

pub(super) fn require_root() -> Result<(), CommandError> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    Err(CommandError::usage(
        "managing volumes requires root",
        "run the command with sudo",
    ))
}

/// Returns the local-path volumes.
fn directories(inventory: &Inventory) -> Result<Vec<LocalVolume>, CommandError> {
    let (sender, listed) = std::sync::mpsc::sync_channel(1);
    let inventory = inventory.clone();
    let read = move || {
        let _ = sender.send(inventory.list(&[DEFAULT_ROOT.into()]));
    };
    Thread::isolated("volume listing")
        .spawn(read)
        .map_err(anyhow::Error::from)?;
    listed.recv_timeout(DISK_DEADLINE).map_err(|_| {
        CommandError::failed(
            "failed to read the directories of local-path volumes in time",
            "check the disk or the server of each StorageClass's nodePath",
        )
    })
}

fn list(volumes: &[LocalVolume], data_dir: &Path, output: Output) -> Result<(), CommandError> {
    let records = engenho_volume_backup::saved_records(data_dir);
    let verifications = engenho_volume_backup::saved_verifications(data_dir);
    let backup = |name: &str| records.iter().find(|record| record.volume == name);
    let images = volume_images::list(data_dir)?;
    let images = images
        .iter()
        .map(|image| (&image.volume, image.persistent_volume().and_then(backup), Some(image)));
    let volumes = volumes
        .iter()
        .map(|volume| (volume, backup(&volume.name), None))
        .chain(images);
    let inventory = engenho_pods::volume_inventory(&Paths::new(data_dir));
    let is_kept = |volume: &LocalVolume| volume.state != VolumeState::Missing && inventory.is_kept(&volume.name);
    if output != Output::Json {
        let has_orphans = volumes
            .clone()
            .any(|(volume, ..)| volume.state == VolumeState::Orphaned && !is_kept(volume));
        let lacks_backup = volumes
            .clone()
            .any(|(_, record, _)| record.is_none_or(|record| record.last.is_none()));
        let rows = volumes
            .map(|(volume, record, _)| row(volume, is_kept(volume), record))
            .collect();
        print(&table(&["VOLUME", "STATE", "CLAIM", "PATH", "LAST BACKUP"], rows))?;
        if lacks_backup {
            note(volume_backup::UNRECORDED_NOTE);
        }
        if has_orphans {
            note("`engenho volume adopt NAME` binds an orphan to a claim, and `engenho volume delete NAME` deletes it");
        }
        return Ok(());
    }
    let values = volumes.map(|(volume, record, image)| {
        let mut value = json!(volume);
        value["backup"] = json!(record);
        value["kept"] = json!(is_kept(volume));
        let is_own = |claim: &String| Some(claim) == volume.claim.as_ref();
        value["verification"] = json!(verifications.iter().find(|found| is_own(&found.claim)));
        if let Some(image) = image {
            value["image"] = image.details();
        }
        value
    });
    print_json(&json!({ "volumes": Vec::from_iter(values) }))
}

fn row(volume: &LocalVolume, is_kept: bool, backup: Option<&VolumeBackup>) -> Vec<String> {
    vec![
        clean(&volume.name),
        if is_kept {
            "Kept".to_owned()
        } else {
            format!("{:?}", volume.state)
        },
        clean(volume.claim.as_deref().unwrap_or("-")),
        clean(&volume.path.to_string_lossy()),
        volume_backup::age(backup),
    ]
}

/// Returns the volume with this name if it is orphaned.
fn orphan<'a>(volumes: &'a [LocalVolume], name: &str) -> Result<&'a LocalVolume, CommandError> {
    let Some(volume) = volumes.iter().find(|volume| volume.name == name) else {
        return Err(CommandError::failed(
            format!("this machine has no volume {name}"),
            "run `engenho volume list` on the node that holds the data",
        ));
    };
    let (reason, hint) = match volume.state {
        VolumeState::Orphaned => return Ok(volume),
        VolumeState::Present => (
            "it has a PersistentVolume",
            "delete its claim and its PersistentVolume with kubectl",
        ),
        VolumeState::Missing => (
            "its directory does not exist",
            "mount its disk, or delete its claim with kubectl",
        ),
        VolumeState::Unknown => (
            "it may have a PersistentVolume",
            "start the member and wait a minute, so that it can look for one; on a network file system, check that no \
             other cluster uses the directory, and remove it yourself",
        ),
    };
    let message = format!("refusing to delete volume {name}: {reason}");
    Err(CommandError::new(FailureKind::Refused, message, hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_orphaned_volume_can_be_deleted() {
        use VolumeState::{Missing, Orphaned, Present, Unknown};
        for (state, expected) in [
            (Orphaned, None),
            (Present, Some(4)),
            (Missing, Some(4)),
            (Unknown, Some(4)),
        ] {
            let volumes = [LocalVolume {
                name: "pvc-1".into(),
                state,
                claim: None,
                path: "/v/pvc-1".into(),
            }];
            assert_eq!(orphan(&volumes, "pvc-1").err().map(|error| error.exit_code()), expected);
            assert_eq!(orphan(&volumes, "../pvc-1").unwrap_err().exit_code(), 1);
        }
    }
}
