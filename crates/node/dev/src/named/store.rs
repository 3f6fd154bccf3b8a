//! The directory of the named clusters, and each cluster's record and lock.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_cli::effective::{EffectiveConfig, Origin};
use engenho_cli::global::{CONFIG_FILE, default_data_dir};
use engenho_cli::output::CommandError;
use engenho_cli::sudo::SudoUser;
use engenho_cli::values;
use foundation::{Wait, file, input};
use serde::{Deserialize, Serialize};

use super::super::cluster_dir::member_name;
use super::super::discovery::holds_member;
use super::super::settings::Settings;

/// The directory of root's clusters. Other users can see their names, and read the kubeconfigs that they own.
const SYSTEM_DIR: &str = "/var/lib/engenho-dev";
/// `delete` removes a directory that has this file, so no other program may use the name.
const RECORD_FILE: &str = "engenho-dev.json";
/// Maximum wait for another command on the same cluster.
const LOCK_DEADLINE: Duration = Duration::from_secs(600);
/// Maximum number of times that another command may remove the directory before it is locked.
const ATTEMPTS_MAX: u32 = 100;

/// The stored description of a cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    pub settings: Settings,
    /// The port of the kubeconfig, or the first one to try.
    pub api_port: Option<u16>,
    /// The cluster has been ready once.
    pub is_created: bool,
    pub pods_disabled: Option<String>,
    /// The user who ran sudo, also if that started a script.
    pub creator: Option<u32>,
    /// The user and group that own the kubeconfig, if not the cluster's.
    pub reader: Option<(u32, u32)>,
    /// The files into which the context was merged, each with the user and group that wrote it.
    pub merged: Vec<(PathBuf, Option<(u32, u32)>)>,
}

/// Returns the user who ran sudo, directly or through a script.
pub(super) fn caller() -> Option<u32> {
    let uid: u32 = std::env::var("SUDO_UID").ok()?.parse().ok()?;
    (rustix::process::geteuid().is_root() && uid != 0).then_some(uid)
}

pub(super) fn sudo_ids() -> Option<(u32, u32)> {
    SudoUser::current().map(|user| (user.uid, user.gid))
}

/// A directory with one subdirectory for each cluster.
pub(super) struct Store {
    pub dir: PathBuf,
    is_default: bool,
}

impl Store {
    /// Returns `--data-dir` if it is set, or else the user's default directory.
    pub(crate) fn new(data_dir: &Path, flags: &EffectiveConfig) -> Result<Self, CommandError> {
        let is_members = holds_member(data_dir);
        let is_default = match flags.origin("data-dir") {
            Origin::Flag if is_members => {
                return Err(CommandError::usage(
                    format!(
                        "{} is the data directory of one member, or is not accessible",
                        data_dir.display()
                    ),
                    "set --data-dir to a directory for named clusters, or omit it",
                ));
            }
            Origin::Default => true,
            // The setting is meant for this machine's member.
            Origin::File if flags.file.as_deref() == Some(Path::new(CONFIG_FILE)) => true,
            _ => is_members,
        };
        let dir = match is_default {
            true => default_data_dir().with_file_name("engenho-dev"),
            false => std::path::absolute(data_dir).context("invalid --data-dir")?,
        };
        Ok(Self { dir, is_default })
    }

    /// Returns root's clusters, if this user may have created one with sudo and then left sudo out.
    pub(crate) fn of_root(&self) -> Option<Self> {
        (self.is_default && !rustix::process::geteuid().is_root()).then(|| Self {
            dir: SYSTEM_DIR.into(),
            is_default: true,
        })
    }

    pub(crate) fn cluster(&self, name: &str) -> Named {
        Named::at(&self.dir.join(name))
    }

    /// Returns the clusters, sorted by name.
    pub(crate) fn clusters(&self) -> Result<Vec<Named>> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            listed => listed.with_context(|| format!("failed to read {}", self.dir.display()))?,
        };
        let mut all = Vec::from_iter(entries.flatten().map(|entry| Named::at(&entry.path())));
        all.retain(|cluster| values::dns_label(&cluster.name).is_ok() && cluster.exists());
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    /// Creates a cluster's directory if it is missing, and locks it.
    pub(crate) async fn reserve(&self, cluster: &Named) -> Result<File> {
        let create = |dir: &Path, mode: u32| match fs::DirBuilder::new().mode(mode).create(dir) {
            // The umask must not keep a sudo user from the kubeconfig.
            Ok(()) => fs::set_permissions(dir, Permissions::from_mode(mode)),
            Err(error) if error.kind() == ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
            Err(error) => Err(error),
        };
        let (shared, own) = match rustix::process::geteuid().is_root() {
            true => (0o755, 0o711),
            false => (0o700, 0o700),
        };
        let failed = || format!("failed to create {}", cluster.dir.display());
        fs::create_dir_all(self.dir.parent().unwrap_or(&self.dir)).with_context(failed)?;
        for _ in 0..ATTEMPTS_MAX {
            match create(&self.dir, shared).and_then(|()| create(&cluster.dir, own)) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                created => created.with_context(failed)?,
            }
            if let Some(lock) = cluster.lock().await? {
                return Ok(lock);
            }
        }
        Err(io::Error::other("another process keeps removing it")).with_context(failed)
    }

    /// Removes the default directory if it is empty.
    pub(crate) fn prune(&self) {
        if self.is_default {
            let _ = fs::remove_dir(&self.dir);
        }
    }
}

/// A named cluster, which may not exist.
pub(super) struct Named {
    pub name: String,
    pub dir: PathBuf,
}

impl Named {
    pub(crate) fn at(dir: &Path) -> Self {
        Self {
            name: dir.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            dir: dir.to_owned(),
        }
    }

    pub(crate) fn exists(&self) -> bool {
        self.dir.join(RECORD_FILE).exists()
    }

    pub(crate) fn context(&self) -> String {
        format!("engenho-dev-{}", self.name)
    }

    /// Returns the user's kubeconfig. It has a directory of its own, because `kubectl config` creates a lock file there.
    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.dir.join("access/kubeconfig")
    }

    /// Returns the supervisor's log.
    pub(crate) fn log(&self) -> PathBuf {
        self.dir.join("dev.log")
    }

    pub(crate) fn record(&self) -> Result<Record> {
        let path = self.dir.join(RECORD_FILE);
        let read = || anyhow::Ok(serde_json::from_slice::<Record>(&input::read(&path, input::MIB)?)?);
        read().with_context(|| format!("failed to read {}", path.display()))
    }

    pub(crate) fn save(&self, record: &Record) -> Result<()> {
        let path = self.dir.join(RECORD_FILE);
        let saved = file::replace(&path, serde_json::to_vec_pretty(record)?, file::PRIVATE);
        saved.with_context(|| format!("failed to write {}", path.display()))
    }

    /// Records that a member was added or removed.
    pub(crate) fn set_member(&self, number: u8, is_present: bool) -> Result<()> {
        let mut record = self.record()?;
        let mut members = record.settings.members();
        members.retain(|other| *other != number);
        members.extend(is_present.then_some(number));
        record.settings.set_members(&members);
        self.save(&record)
    }

    /// Returns the error for a name that is none of `members`.
    pub(crate) fn no_member(&self, name: &str, members: &BTreeSet<u8>) -> CommandError {
        let names = Vec::from_iter(members.iter().copied().map(member_name));
        CommandError::usage(
            format!("the cluster {} has no member {name}", self.name),
            format!("pass one of {}", names.join(", ")),
        )
    }

    pub(crate) fn not_running(&self) -> CommandError {
        CommandError::failed(
            format!("the cluster {} is not running", self.name),
            format!("run `engenho dev start {}`", self.name),
        )
    }

    /// Waits until no other command changes the cluster. Returns `None` if its directory is gone.
    pub(crate) async fn lock(&self) -> Result<Option<File>> {
        let lock = match File::open(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.with_context(|| format!("failed to open {}", self.dir.display()))?,
        };
        let wait = Wait::new(format!("another command on the cluster {}", self.name), LOCK_DEADLINE);
        wait.until(async || lock.try_lock()).await?;
        Ok(self.is_in(&lock).then_some(lock))
    }

    /// Returns whether an open directory is still the cluster's.
    pub(crate) fn is_in(&self, dir: &File) -> bool {
        matches!((dir.metadata(), fs::metadata(&self.dir)), (Ok(open), Ok(now)) if open.ino() == now.ino())
    }

    /// Returns whether a command is changing the cluster.
    pub(crate) fn is_locked(&self) -> bool {
        File::open(&self.dir).is_ok_and(|dir| dir.try_lock_shared().is_err())
    }
}
