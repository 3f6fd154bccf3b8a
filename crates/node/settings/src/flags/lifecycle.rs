//! The member's flags for snapshots and upgrades.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use engenho_backup::s3::{S3, Server};
use engenho_backup::{Passphrase, SnapshotConfig};
use engenho_cli::output::CommandError;
use engenho_cli::values::Seconds;
use engenho_s3::variables;
use revoada_core::format;

use super::cluster::ClusterFlags;
use super::volume_backup::VolumeBackupFlags;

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

/// Accepts the levels of existing clusters too, whose configuration files may name them.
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

    /// Format level of a new cluster; 6, the lowest, lets members of engenho 0.4.0 join; used only when the cluster is created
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
