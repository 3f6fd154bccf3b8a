//! The flags that name a backup repository, and the member's flags for the schedule of volume backups.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use engenho_backup::Passphrase;
use engenho_cli::output::CommandError;
use engenho_cli::values::Seconds;
use engenho_volume_backup::{BackupConfig, Keep, RepositoryConfig, Schedule};

use super::lifecycle::{Interval, S3ServerFlags, interval};

/// Flags that name a repository.
#[derive(Debug, Clone, Args)]
pub struct RepositoryFlags {
    /// restic repository: a directory, or s3://BUCKET/FOLDER
    #[arg(long, value_name = "LOCATION", required = true)]
    repository: Option<String>,
    /// File that contains the repository's passphrase
    #[arg(long, value_name = "FILE", required = true)]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    s3: S3ServerFlags,
}

impl RepositoryFlags {
    /// Returns the repository's address.
    pub fn config(&self) -> Result<RepositoryConfig, CommandError> {
        match (&self.repository, &self.passphrase_file) {
            (Some(location), Some(file)) => repository(location, file.clone(), &self.s3),
            (Some(_), None) => Err(CommandError::usage(
                "--repository requires a passphrase",
                "pass --passphrase-file",
            )),
            (None, _) => Err(CommandError::usage(
                "no backup repository is given, and this member has no backup schedule",
                "pass --repository and --passphrase-file",
            )),
        }
    }

    /// Returns whether `--repository` is given.
    pub fn has_location(&self) -> bool {
        self.repository.is_some()
    }

    /// Returns `default`, with the settings that the other flags replace.
    pub fn apply_to(&self, default: RepositoryConfig) -> RepositoryConfig {
        RepositoryConfig {
            location: default.location,
            passphrase_file: self.passphrase_file.clone().unwrap_or(default.passphrase_file),
            s3_endpoint: self.s3.s3_endpoint.clone().or(default.s3_endpoint),
            s3_region: self.s3.s3_region.clone().or(default.s3_region),
        }
    }
}

fn repository(location: &str, passphrase_file: PathBuf, s3: &S3ServerFlags) -> Result<RepositoryConfig, CommandError> {
    let config = RepositoryConfig {
        location: location.to_owned(),
        passphrase_file,
        s3_endpoint: s3.s3_endpoint.clone(),
        s3_region: s3.s3_region.clone(),
    };
    if config.is_relayed() {
        return Ok(config);
    }
    config.parse_location().map_err(|error| {
        let error = CommandError::from(error);
        CommandError::usage(error.message, error.hint)
    })?;
    Ok(config)
}

/// Member flags for volume backups.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Volume backups")]
pub(crate) struct VolumeBackupFlags {
    /// Destination of recovery points, which have the cluster's state, its claims and its imported images: an absolute
    /// path, or s3://BUCKET/FOLDER. The --volume-backup flags set their interval and retention
    #[arg(long, value_name = "LOCATION")]
    backup: Option<String>,
    /// restic repository for scheduled backups of this member's volumes: an absolute path, or s3://BUCKET/FOLDER
    #[arg(long, value_name = "LOCATION")]
    volume_backup_repository: Option<String>,
    /// File that contains the passphrase of --backup or --volume-backup-repository [default with --backup: generated]
    #[arg(long, value_name = "FILE")]
    volume_backup_passphrase_file: Option<PathBuf>,
    /// Interval between scheduled backups of a volume, or `off`
    #[arg(long, value_name = "DURATION", value_parser = interval, default_value = "24h")]
    volume_backup_interval: Interval,
    /// Number of recent scheduled backups to keep of each volume
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    volume_backup_keep: u16,
    /// Number of days of which to also keep the last backup
    #[arg(long, value_name = "N", default_value_t = 0)]
    volume_backup_keep_daily: u16,
    /// Number of weeks of which to also keep the last backup
    #[arg(long, value_name = "N", default_value_t = 0)]
    volume_backup_keep_weekly: u16,
    /// Number of months of which to also keep the last backup
    #[arg(long, value_name = "N", default_value_t = 0)]
    volume_backup_keep_monthly: u16,
    /// Interval between checks of --volume-backup-repository, or `off`. Each reads back a seventh of the data and of the claims
    #[arg(long, value_name = "DURATION", value_parser = interval, default_value = "24h")]
    volume_backup_check_interval: Interval,
    /// Time limit of one volume's backup, scheduled or manual
    #[arg(long, value_name = "DURATION", default_value = "4h")]
    volume_backup_timeout: Seconds,
    /// Longest time for which a backup of a local-path volume pauses its pods; a backup that needs more fails
    #[arg(long, value_name = "DURATION", default_value = "5s")]
    volume_backup_max_pause: Seconds,
    /// Space that the backups of one namespace may take in a repository, such as 200Gi [default: nine tenths of a directory's space]
    #[arg(long, value_name = "SIZE", value_parser = super::data::size)]
    volume_backup_namespace_limit: Option<u64>,
}

impl VolumeBackupFlags {
    pub(super) fn config(&self, s3: &S3ServerFlags) -> Result<BackupConfig, CommandError> {
        Ok(BackupConfig {
            schedule: self.schedule(s3)?,
            check_interval: self.volume_backup_check_interval.0,
            timeout: Duration::from_secs(self.volume_backup_timeout.0.max(1)),
            pause_max: Duration::from_secs(self.volume_backup_max_pause.0),
            namespace_bytes_max: self.volume_backup_namespace_limit,
        })
    }

    fn schedule(&self, s3: &S3ServerFlags) -> Result<Option<Schedule>, CommandError> {
        let interval = self.volume_backup_interval.0;
        let (flag, location) = match (&self.backup, &self.volume_backup_repository) {
            (Some(location), Some(other)) if location.trim_end_matches('/') != other.trim_end_matches('/') => {
                return Err(CommandError::usage(
                    format!("backup names {location}, but volume-backup-repository names {other}"),
                    format!(
                        "set backup={other} to continue those backups, or else unset volume-backup-repository first"
                    ),
                ));
            }
            (Some(location), _) => ("backup", location),
            (None, Some(location)) if interval.is_some() => ("volume-backup-repository", location),
            (None, _) => return Ok(None),
        };
        if !location.starts_with('/') && !location.starts_with("s3://") {
            return Err(CommandError::usage(
                format!("invalid --{flag}"),
                "use an absolute path, or s3://BUCKET/FOLDER",
            ));
        }
        // The cluster's settings supply the generated passphrase to control members.
        let generated = self.backup.as_ref().map(|_| PathBuf::from(RepositoryConfig::RELAYED));
        let Some(file) = self.volume_backup_passphrase_file.as_ref().or(generated.as_ref()) else {
            return Err(CommandError::usage(
                "--volume-backup-repository requires a passphrase",
                "set --volume-backup-passphrase-file, and keep a copy of that file off the cluster",
            ));
        };
        if file.as_os_str() != RepositoryConfig::RELAYED {
            Passphrase::read(file).map_err(|error| {
                CommandError::bad_file("--volume-backup-passphrase-file", "a non-empty passphrase", error)
            })?;
        }
        Ok(Some(Schedule {
            repository: repository(location, file.clone(), s3)?,
            interval: interval.map(|interval| interval.max(Duration::from_secs(1))),
            has_rounds: self.backup.is_some(),
            keep: Keep {
                last: self.volume_backup_keep.into(),
                daily: self.volume_backup_keep_daily.into(),
                weekly: self.volume_backup_keep_weekly.into(),
                monthly: self.volume_backup_keep_monthly.into(),
            },
        }))
    }
}
