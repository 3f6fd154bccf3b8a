//! Arguments of `engenho volume`.

use clap::{Args, Subcommand};
use engenho_volume_backup::ClaimName;
use engenho_volume_backup::verify::{ReadData, parse_subset};

use super::{
    ClaimCommand, OutputFlag, ReplicaCommand, RepositoryFlags, VolumeBackupArgs, VolumeBackupsArgs, VolumeForgetArgs,
    VolumeRestoreArgs,
};

/// Subcommands of `volume`.
#[derive(Debug, Subcommand)]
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

/// Arguments of `volume adopt`.
#[derive(Debug, Args)]
pub struct VolumeAdoptArgs {
    /// Name of the volume, as printed by `engenho volume list`
    pub name: String,
    /// Claim that gets the volume; it is created if it does not exist [default: the volume's last claim]
    #[arg(value_name = "NAMESPACE/CLAIM")]
    pub claim: Option<ClaimName>,
    /// StorageClass of a claim that is created [default: local-path, sized or replicated]
    #[arg(long, alias = "class", value_name = "NAME")]
    pub storage_class: Option<String>,
    /// Set aside the data that the claim has now
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `volume move`.
#[derive(Debug, Args)]
pub struct VolumeMoveArgs {
    /// Claim to move; its data must be on this machine
    #[arg(value_name = "NAMESPACE/CLAIM")]
    pub claim: ClaimName,
    /// StorageClass to move to
    #[arg(long, alias = "class", value_name = "NAME")]
    pub storage_class: Option<String>,
    /// Number of copies [default: that of the StorageClass]
    #[arg(long, alias = "copies", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub replicas: Option<u8>,
    /// Size to request in the new StorageClass, such as 20Gi [default: the claim's]
    #[arg(long, value_name = "SIZE")]
    pub size: Option<String>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `volume check`.
#[derive(Debug, Args)]
pub struct VolumeCheckArgs {
    /// Also read and verify all data
    #[arg(long)]
    pub read_data: bool,
    /// Also read and verify a part of the data: N/M for the Nth of M parts, or a percentage
    #[arg(long, value_name = "PART", value_parser = parse_subset, conflicts_with = "read_data")]
    pub read_data_subset: Option<ReadData>,
    /// Repair the index, so that the next backups store lost data again
    #[arg(long)]
    pub repair: bool,
    #[command(flatten)]
    pub repository: RepositoryFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `volume rehearse`.
#[derive(Debug, Args)]
pub struct VolumeRehearseArgs {
    /// Claim whose backup to read
    #[arg(value_name = "NAMESPACE/CLAIM")]
    pub claim: ClaimName,
    /// Backup to read, as printed by `engenho volume backups` [default: the newest]
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    #[command(flatten)]
    pub repository: RepositoryFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}
