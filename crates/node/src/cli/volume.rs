//! Arguments of `engenho volume`.

use clap::{Arg, ArgAction, Subcommand};

use super::{OutputFlag, ReplicaCommand, VolumeBackupArgs, VolumeBackupsArgs, VolumeForgetArgs, VolumeRestoreArgs};

/// Returns a flag of `volume backup`. `Cli::effective` has its value, because a new field would break struct literals.
fn new_repository() -> Arg {
    let help = "Make this the repository that all schedules expect at its location, in place of a lost one";
    let flag = Arg::new("new_repository").long("new-repository");
    flag.action(ArgAction::SetTrue).help(help)
}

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
    #[command(arg = new_repository())]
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
}
