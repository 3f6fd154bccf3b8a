//! The operator's settings: repository, schedule and retention.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_restic::{Bucket, Error, Location, Repository, Server};
use foundation::passphrase::Passphrase;
use serde::{Deserialize, Serialize};

use crate::fstab;
use crate::identity::Expected;

/// Time that a backup waits for a prune. It is short, because the pre hooks have already run.
pub(crate) const LOCK_WAIT: Duration = Duration::from_secs(120);

/// A member's settings for volume backups.
#[derive(Debug, Clone)]
pub struct BackupConfig {
    /// `None` if the member makes no backups by itself.
    pub schedule: Option<Schedule>,
    /// Time between two checks of the schedule's repository; `None` for no checks.
    pub check_interval: Option<Duration>,
    /// Time limit of one volume's backup.
    pub timeout: Duration,
    /// Time for which a backup of a local-path volume may pause its pods.
    pub pause_max: Duration,
    /// The space that one namespace may take in a repository.
    pub namespace_bytes_max: Option<u64>,
}

/// Settings of scheduled backups.
#[derive(Debug, Clone)]
pub struct Schedule {
    /// The repository.
    pub repository: RepositoryConfig,
    /// Time between two backups of a volume; `None` if rounds start only on request.
    pub interval: Option<Duration>,
    /// The retention policy.
    pub keep: Keep,
    /// True if the repository is the destination of recovery points, for which claims are backed up in rounds.
    pub has_rounds: bool,
}

/// Numbers of scheduled backups to keep of each volume, as with `restic forget`.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Keep {
    /// The most recent backups.
    pub last: u32,
    /// Days of which the last backup is kept.
    pub daily: u32,
    /// Weeks of which the last backup is kept.
    pub weekly: u32,
    /// Months of which the last backup is kept.
    pub monthly: u32,
}

/// The address of a repository. It holds no secret.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RepositoryConfig {
    /// A directory, or `s3://BUCKET/FOLDER`.
    pub location: String,
    /// The file that holds the passphrase.
    pub passphrase_file: PathBuf,
    /// The S3 endpoint, unless the environment names it.
    pub s3_endpoint: Option<String>,
    /// The S3 region, unless the environment names it.
    pub s3_region: Option<String>,
}

impl RepositoryConfig {
    /// Stands for the passphrase file on a member of the class node.
    pub const RELAYED: &str = "(on the control members)";

    /// Returns whether only a [relay](crate::relay) can open the repository.
    pub fn is_relayed(&self) -> bool {
        self.passphrase_file == Path::new(Self::RELAYED)
    }

    /// Parses the location, without accessing it.
    pub fn parse_location(&self) -> Result<Location> {
        let text = self.location.as_str();
        if text.starts_with("s3://") {
            let server = Server {
                endpoint: self.s3_endpoint.clone(),
                region: self.s3_region.clone(),
            };
            return Ok(Location::S3(Bucket::new(text, &server)?));
        }
        // restic's own forms, such as `sftp:host:/path`, must not become local directories.
        let has_scheme = text.split('/').next().is_some_and(|first| first.contains(':'));
        ensure!(
            !has_scheme,
            "unsupported kind of repository: use a directory, or s3://BUCKET/FOLDER with --s3-endpoint"
        );
        // No shell expands `--repository=~/backups`.
        ensure!(
            !text.starts_with('~'),
            "the repository {text} begins with an unexpanded ~: use an absolute path"
        );
        let path = std::path::absolute(text).context("invalid repository: use a directory or s3://BUCKET/FOLDER")?;
        Ok(Location::Directory(path))
    }

    /// Opens an existing repository. Blocks.
    pub fn open(&self) -> Result<Repository> {
        let passphrase = self.passphrase()?;
        Ok(Repository::open(self.parse_location()?, &passphrase)?)
    }

    /// Runs `open` for a job, which must fail if the repository hangs. Blocks.
    pub(crate) fn open_with_deadlines(
        &self,
        open: impl FnOnce(&Self) -> Result<Repository> + Send + 'static,
    ) -> Result<Repository> {
        let config = self.clone();
        Repository::open_with_deadlines(&self.parse_location()?, move || open(&config))
    }

    /// Returns the location in the form that members compare.
    pub(crate) fn address(&self) -> String {
        if !self.location.starts_with("s3://") {
            let path = std::path::absolute(&self.location).unwrap_or_default();
            return PathBuf::from_iter(path.components()).display().to_string();
        }
        let url = self.location.trim_end_matches('/');
        match &self.s3_endpoint {
            Some(endpoint) => format!("{url} at {}", endpoint.trim_end_matches('/')),
            None => url.to_owned(),
        }
    }

    /// Opens the repository for backups, if it is as `expected`. Blocks.
    pub(crate) fn open_for_backups(&self, expected: &Expected, may_create: bool) -> Result<Repository> {
        if let Location::Directory(path) = self.parse_location()? {
            require_mounted(&path)?;
        }
        let passphrase = self.passphrase()?;
        let repository = match Repository::open(self.parse_location()?, &passphrase) {
            Err(Error::NoRepository { location }) => {
                expected.check(None)?;
                ensure!(
                    may_create,
                    "there is no backup repository at {location}, although other members make backups: \
                     mount its disk, or create a new one with `engenho volume backup`"
                );
                Repository::open_or_create(self.parse_location()?, &passphrase)?
            }
            opened => opened?,
        };
        expected.check(Some(repository.id()))?;
        Ok(repository.with_lock_wait(LOCK_WAIT))
    }

    /// restic ignores white space around the passphrase, and the same file must work there.
    fn passphrase(&self) -> Result<String> {
        ensure!(
            !self.is_relayed(),
            "a member of the class node has no passphrase for {}: run the command on a control member, or pass \
             --repository and --passphrase-file",
            self.location
        );
        Ok(Passphrase::read(&self.passphrase_file)?.text().trim().to_owned())
    }
}

/// Fails if a directory is below a mount point of `/etc/fstab` that is not mounted. Blocks.
pub fn require_mounted(path: &Path) -> Result<()> {
    match fstab::unmounted_above(path) {
        None => Ok(()),
        Some(point) => bail!(
            "the backup repository is below {}, which /etc/fstab lists, but which is not mounted: mount it",
            point.display()
        ),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn config_in(home: &tempfile::TempDir, passphrase: &str) -> RepositoryConfig {
        let passphrase_file = home.path().join("passphrase");
        std::fs::write(&passphrase_file, passphrase).unwrap();
        RepositoryConfig {
            location: home.path().join("repository").display().to_string(),
            passphrase_file,
            ..RepositoryConfig::default()
        }
    }

    #[test]
    fn passphrase_file_is_read_as_by_restic() {
        let home = tempfile::tempdir().unwrap();
        let windows = foundation::text::as_saved_on_windows(" a b\u{a0}\n");
        for saved in ["a b \n", "\n\ta b", &windows] {
            assert_eq!(config_in(&home, saved).passphrase().unwrap(), "a b");
        }
    }

    #[test]
    fn repository_on_an_unmounted_disk_is_not_created_again() {
        let home = tempfile::tempdir().unwrap();
        let config = config_in(&home, "secret");
        let nothing = Expected::default();
        let known = [("n2", nothing.after_use(&config.address(), "other", 1))];
        let other = Expected::of(&config.address(), "n1", &known);
        for (expected, may_create) in [(&nothing, false), (&other, true)] {
            let error = config.open_for_backups(expected, may_create).err().unwrap();
            assert!(error.to_string().contains("mount its disk"), "{error}");
            assert!(!std::fs::exists(&config.location).unwrap());
        }
        config.open_for_backups(&nothing, true).unwrap();
        let error = config.open_for_backups(&other, true).err().unwrap();
        assert!(error.to_string().contains("not other, which node n2 used"), "{error}");
    }

    #[test]
    fn unknown_scheme_is_not_taken_for_a_directory() {
        for (text, is_valid) in [
            ("/a:b", true),
            ("a/b", true),
            ("", false),
            ("~/backups", false),
            ("sftp:h:/a", false),
            ("s3:h/b", false),
        ] {
            let config = RepositoryConfig {
                location: text.into(),
                ..RepositoryConfig::default()
            };
            assert_eq!(config.parse_location().is_ok(), is_valid, "{text}");
        }
    }
}
