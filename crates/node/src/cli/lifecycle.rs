//! Arguments of `snapshot` and `upgrade`, and the member's flags for both.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use engenho_backup::s3::{S3, Server};
use engenho_backup::{Passphrase, SnapshotConfig};
use engenho_member::keys::Protection;
use engenho_s3::variables;
use revoada_core::format;

use super::cluster_flags::ClusterFlags;
use super::values::Seconds;
use super::volume_backup::VolumeBackupFlags;
use super::{OutputFlag, ReleaseKeysCommand};
use crate::output::CommandError;

/// Subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the store, the chain and the cluster's keys to an encrypted file
    #[command(
        after_help = "Examples:\n  engenho snapshot save cluster.snapshot --passphrase-file /root/passphrase\n\n\
        Run it on a voter or standby. The member may be running, stopped, or excluded by `engenho recover`."
    )]
    Save {
        #[command(flatten)]
        file: SnapshotFileArgs,
        /// Save the readable part of a stopped member's damaged replica, and report the lost data
        #[arg(long)]
        salvage: bool,
    },
    /// List the automatic snapshots on this machine or in S3
    #[command(
        alias = "ls",
        after_help = "Examples:\n  engenho snapshot list\n  engenho snapshot list --snapshot-s3 s3://backups/cluster"
    )]
    List {
        #[command(flatten)]
        dir: SnapshotDirFlag,
        #[command(flatten)]
        s3: S3FolderFlags,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Verify a snapshot and show its metadata
    #[command(after_help = "Examples:\n  engenho snapshot inspect cluster.snapshot --passphrase-file /root/passphrase")]
    Inspect(SnapshotFileArgs),
    /// Restore a snapshot into a new data directory, or replace the state of a stopped member
    #[command(after_help = "Examples:\n  \
        engenho snapshot restore cluster.snapshot --passphrase-file /root/passphrase --yes && engenho up\n  \
        engenho snapshot restore cluster.snapshot --passphrase-file /root/passphrase --replace\n\n\
        Stop all members first. This machine takes over the identity of the member that saved the snapshot.\n\
        On a new machine, this revokes all tickets, join secrets and kubeconfigs, and rotates the keys.\n\
        Only the members in --keep-members can then return.")]
    Restore {
        #[command(flatten)]
        file: SnapshotFileArgs,
        /// Move the stopped member's state to DATA_DIR/replaced-TIME; volumes, images, snapshots and their passphrase
        /// stay in place
        #[arg(long)]
        replace: bool,
        /// State that nothing was revoked or rotated after the snapshot, so that its tickets, join secrets, kubeconfigs
        /// and keys stay valid on a new machine
        #[arg(long)]
        keep_credentials: bool,
        /// Members that may return after a restore on a new machine, separated by commas; the others are fenced, because
        /// they may have been expelled after the snapshot
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        keep_members: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Provider that encrypts the restored keys on this disk, as for `engenho up` [default: that of the replaced
        /// member, or `none`]
        #[arg(long, value_name = "PROVIDER")]
        key_provider: Option<Protection>,
    },
}

/// A snapshot file and its passphrase.
#[derive(Debug, Args)]
pub struct SnapshotFileArgs {
    /// Snapshot path, or s3://BUCKET/KEY
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// File that contains the snapshot's encryption passphrase, or the output of `engenho keys passphrase --all`
    #[arg(long, value_name = "FILE", required = true)]
    pub passphrase_file: PathBuf,
    #[command(flatten)]
    pub s3: S3ServerFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Flags that select the S3 server.
#[derive(Debug, Clone, Args)]
pub struct S3ServerFlags {
    /// S3 endpoint URL [default: $AWS_ENDPOINT_URL, $AWS_ENDPOINT_URL_S3, or Amazon S3]
    #[arg(long, value_name = "URL")]
    pub(super) s3_endpoint: Option<String>,
    /// S3 region [default: $AWS_REGION, $AWS_DEFAULT_REGION, or us-east-1]
    #[arg(long, value_name = "REGION")]
    pub(super) s3_region: Option<String>,
}

impl S3ServerFlags {
    /// Opens the folder at `url`.
    pub fn open(&self, url: &str) -> Result<S3, CommandError> {
        let server = Server {
            endpoint: self.s3_endpoint.clone(),
            region: self.s3_region.clone(),
        };
        S3::new(url, &server).map_err(|error| {
            let error = CommandError::from(error).or_hint("check the s3:// URL, --s3-endpoint and the AWS_* variables");
            CommandError::usage(error.message, error.hint)
        })
    }
}

/// `--snapshot-s3` and its server.
#[derive(Debug, Clone, Args)]
pub struct S3FolderFlags {
    /// S3 location of automatic snapshots, as s3://BUCKET/FOLDER; requires S3 credentials, such as AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "URL")]
    snapshot_s3: Option<String>,
    #[command(flatten)]
    server: S3ServerFlags,
}

impl S3FolderFlags {
    /// Opens the folder, if one is given.
    pub fn open(&self) -> Result<Option<S3>, CommandError> {
        self.snapshot_s3.as_ref().map(|url| self.server.open(url)).transpose()
    }
}

/// The `--snapshot-dir` flag.
#[derive(Debug, Clone, Args)]
pub struct SnapshotDirFlag {
    /// Directory of automatic snapshots [default: DATA_DIR/snapshots]
    #[arg(long, value_name = "DIR")]
    snapshot_dir: Option<PathBuf>,
}

impl SnapshotDirFlag {
    /// Returns the directory.
    pub fn resolve(self, data_dir: &Path) -> PathBuf {
        self.snapshot_dir.unwrap_or_else(|| data_dir.join("snapshots"))
    }
}

/// Arguments of `upgrade`.
#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub struct UpgradeArgs {
    /// New engenho binary, one for each CPU architecture in the cluster
    #[arg(value_name = "BINARY", required = true)]
    pub binaries: Vec<PathBuf>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(subcommand)]
    pub command: Option<UpgradeCommand>,
    /// Release manifest, with its signature in FILE.sig [default: MANIFEST beside the binary, or up to two directories
    /// above]
    #[arg(long, value_name = "FILE")]
    pub manifest: Option<String>,
    /// In a cluster with a release key, return without a signature to the binary that each member ran before
    #[arg(long, conflicts_with = "manifest")]
    pub rollback: bool,
}

/// Subcommands of `upgrade`.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the cluster's data format level and the latest upgrade
    #[command(after_help = "Examples:\n  engenho upgrade status -o json")]
    Status(OutputFlag),
    /// Abort the running upgrade; members that were already upgraded keep the new binary
    #[command(after_help = "Examples:\n  engenho upgrade abort")]
    Abort(OutputFlag),
    /// Raise the cluster's data format level; older binaries cannot run in the cluster afterwards
    #[command(after_help = "Examples:\n  engenho upgrade finalize --yes")]
    Finalize {
        /// Go on without members that are down; those not known to support the new level are drained
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Raise the cluster's Kubernetes version; it cannot be lowered afterwards
    #[command(after_help = "Examples:\n  \
        engenho upgrade kubernetes 1.36 --dry-run\n  \
        engenho upgrade kubernetes 1.36 --yes\n\n\
        Run it on a voter or standby, which saves a snapshot first. Pods keep running.")]
    Kubernetes {
        /// New Kubernetes version, such as 1.36
        #[arg(value_name = "VERSION")]
        new_version: String,
        /// Only check the members, and list the changes for this cluster's objects
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
        /// Upgrade even if that stops static pods, or if a workload's new pods would be refused
        #[arg(long)]
        force: bool,
    },
    /// List, add or remove the keys that must have signed a new binary
    #[command(after_help = "Examples:\n  engenho upgrade keys add release.pub\n  engenho upgrade keys list")]
    Keys {
        #[command(flatten)]
        output: OutputFlag,
        #[command(subcommand)]
        command: Option<ReleaseKeysCommand>,
    },
}

/// A duration, or `off`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Interval(pub(super) Option<Duration>);

pub(super) fn interval(text: &str) -> Result<Interval, String> {
    match text {
        "off" | "0" => Ok(Interval(None)),
        _ => text
            .parse()
            .map(|Seconds(seconds)| Interval(Some(Duration::from_secs(seconds)))),
    }
}

fn format_level() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(i64::from(format::SUPPORTED.min)..=i64::from(format::SUPPORTED.max))
}

/// Member flags for snapshots and upgrades.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Snapshots and upgrades")]
pub struct LifecycleFlags {
    /// Interval between automatic snapshots on a voter or standby, or `off`
    #[arg(long, value_name = "DURATION", value_parser = interval, default_value = "12h")]
    snapshot_interval: Interval,

    /// Number of automatic snapshots to keep on this member
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    snapshot_keep: u16,

    #[command(flatten)]
    dir: SnapshotDirFlag,

    #[command(flatten)]
    s3: S3FolderFlags,

    /// File with the lines AWS_ACCESS_KEY_ID=ID and AWS_SECRET_ACCESS_KEY=KEY, for snapshots and volume backups in S3
    /// [default: the AWS_* variables or profile]
    #[arg(long, value_name = "FILE")]
    s3_credentials_file: Option<PathBuf>,

    /// File that contains the passphrase of automatic snapshots [default: the one that `engenho keys passphrase` prints]
    #[arg(long, value_name = "FILE")]
    snapshot_passphrase_file: Option<PathBuf>,

    /// Prevent `engenho upgrade` from replacing this member's binary, such as when a package manager owns it
    #[arg(long)]
    pub no_self_upgrade: bool,

    /// Format level of a new cluster; 1 lets members of engenho 0.1.0 join; used only when the cluster is created
    #[arg(long, value_name = "LEVEL", default_value_t = format::SUPPORTED.max, value_parser = format_level())]
    pub format_level: u32,

    #[command(flatten)]
    pub cluster: ClusterFlags,

    #[command(flatten)]
    volume_backup: VolumeBackupFlags,
}

impl LifecycleFlags {
    /// Returns the settings of volume backups.
    pub fn volume_backups(&self) -> Result<engenho_volume_backup::BackupConfig, CommandError> {
        variables::scope(self.s3_credentials()?, || self.volume_backup.config(&self.s3.server))
    }

    fn s3_credentials(&self) -> Result<Option<&Path>, CommandError> {
        let file = self.s3_credentials_file.as_deref();
        let read = file.map(variables::read).transpose();
        read.map_err(|error| {
            CommandError::bad_file("--s3-credentials-file", "lines of the form AWS_NAME=VALUE", error)
        })?;
        Ok(file)
    }

    /// Returns the settings of automatic snapshots.
    pub fn snapshots(self, data_dir: &Path) -> Result<SnapshotConfig, CommandError> {
        if let Some(file) = &self.snapshot_passphrase_file {
            Passphrase::read(file).map_err(|error| {
                CommandError::bad_file("--snapshot-passphrase-file", "a non-empty passphrase", error)
            })?;
        }
        let s3 = variables::scope(self.s3_credentials()?, || self.s3.open())?;
        Ok(SnapshotConfig {
            interval: self.snapshot_interval.0,
            keep: self.snapshot_keep.into(),
            dir: self.dir.resolve(data_dir),
            passphrase_file: self.snapshot_passphrase_file,
            s3: s3.map(Arc::new),
        })
    }
}
