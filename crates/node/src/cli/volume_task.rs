//! Arguments of `engenho volume adopt`, `move`, `check` and `rehearse`.
//!
//! The released enum [`VolumeCommand`](super::VolumeCommand) cannot get new variants, so [`Cli`](super::Cli) adds these
//! subcommands, and its field `effective` has their arguments.

use clap::{ArgMatches, FromArgMatches, Subcommand};
use engenho_volume_backup::ClaimName;
use engenho_volume_backup::verify::{ReadData, parse_subset};

use super::volume_backup::RepositoryFlags;
use super::{ClaimTask, OutputFlag};

// A doc comment here would replace the help text of `volume`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum VolumeTask {
    /// Make an orphaned or retained volume on this machine the volume of a claim
    #[command(after_help = "Examples:\n  \
        engenho volume adopt pvc-3f6c1d0e-8a52-4b7e-9c41-5d2e7a90b1c3\n  \
        engenho volume adopt pvc-3f6c1d0e-8a52-4b7e-9c41-5d2e7a90b1c3 shop/data --yes")]
    Adopt {
        /// Name of the volume, as printed by `engenho volume list`
        name: String,
        /// Claim that gets the volume; it is created if it does not exist [default: the volume's last claim]
        #[arg(value_name = "NAMESPACE/CLAIM")]
        claim: Option<ClaimName>,
        /// StorageClass of a claim that is created [default: local-path, sized or replicated]
        #[arg(long, alias = "class", value_name = "NAME")]
        storage_class: Option<String>,
        /// Set aside the data that the claim has now
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Move a claim to another StorageClass, or change its number of replicas
    #[command(after_help = "Examples:\n  \
        engenho volume move shop/data --storage-class replicated\n  \
        engenho volume move shop/data --storage-class sized --size 20Gi\n  \
        engenho volume move shop/data --replicas 1")]
    Move {
        /// Claim to move; its data must be on this machine
        #[arg(value_name = "NAMESPACE/CLAIM")]
        claim: ClaimName,
        /// StorageClass to move to
        #[arg(long, alias = "class", value_name = "NAME")]
        storage_class: Option<String>,
        /// Number of copies [default: that of the StorageClass]
        #[arg(long, alias = "copies", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
        replicas: Option<u8>,
        /// Size to request in the new StorageClass, such as 20Gi [default: the claim's]
        #[arg(long, value_name = "SIZE")]
        size: Option<String>,
        #[command(flatten)]
        output: OutputFlag,
    },
    #[command(flatten)]
    Claims(ClaimTask),
    /// Show what takes the space on the disk of this machine's sized and replicated volumes
    #[command(after_help = "Examples:\n  engenho volume usage")]
    Usage {
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Check a backup repository for damage
    #[command(after_help = "Examples:\n  \
        engenho volume check --repository /mnt/backups --passphrase-file passphrase\n  \
        engenho volume check --read-data --repair --repository /mnt/backups --passphrase-file passphrase")]
    Check {
        /// Also read and verify all data
        #[arg(long)]
        read_data: bool,
        /// Also read and verify a part of the data: N/M for the Nth of M parts, or a percentage
        #[arg(long, value_name = "PART", value_parser = parse_subset, conflicts_with = "read_data")]
        read_data_subset: Option<ReadData>,
        /// Repair the index, so that the next backups store lost data again
        #[arg(long)]
        repair: bool,
        #[command(flatten)]
        repository: RepositoryFlags,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Read a claim's backup as a restore would, without changing anything
    #[command(after_help = "Examples:\n  \
        engenho volume rehearse shop/data --repository /mnt/backups --passphrase-file passphrase")]
    Rehearse {
        /// Claim whose backup to read
        #[arg(value_name = "NAMESPACE/CLAIM")]
        claim: ClaimName,
        /// Backup to read, as printed by `engenho volume backups` [default: the newest]
        #[arg(long, value_name = "ID")]
        backup: Option<String>,
        #[command(flatten)]
        repository: RepositoryFlags,
        #[command(flatten)]
        output: OutputFlag,
    },
}

impl VolumeTask {
    /// Returns the task that the matches of the whole command line name, if they do.
    pub(super) fn of(matches: &ArgMatches) -> Result<Option<Box<Self>>, clap::Error> {
        match matches.subcommand() {
            Some(("volume", inner)) if inner.subcommand_name().is_some_and(Self::has_subcommand) => {
                Ok(Some(Box::new(Self::from_arg_matches(inner)?)))
            }
            _ => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;

    #[test]
    fn task_and_global_flags_are_parsed() {
        let line = "engenho volume move shop/data --replicas 2 --data-dir /d --config /dev/null";
        let cli = crate::cli::parse(&Vec::from_iter(line.split(' ').map(OsString::from))).unwrap();
        assert_eq!(cli.invoked, "engenho volume move");
        assert_eq!(cli.common.data_dir.to_str(), Some("/d"));
        assert!(matches!(
            cli.effective.volume_task.as_deref(),
            Some(VolumeTask::Move { replicas: Some(2), .. })
        ));
    }
}
