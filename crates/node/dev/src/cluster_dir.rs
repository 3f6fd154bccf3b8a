//! The directory of a development cluster, and the locks and marks from which other processes learn its state.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use engenho_cli::effective::{EffectiveConfig, Origin};
use engenho_cli::output::{CommandError, clean, note};
use foundation::{Wait, file, input};
use rustix::fs::FlockOperation;
use rustix::process::{Flock, FlockType};
use serde::{Deserialize, Serialize};

use super::cleanup;

/// Prefix of the names of temporary directories.
pub(crate) const TEMPORARY_PREFIX: &str = "engenho-dev-";
/// The supervisor holds a POSIX lock on this file, which tells its PID. It must not open the file again.
const SUPERVISOR_LOCK: &str = "dev-supervisor.lock";
const CLEANUP_LOCK: &str = "dev-cleanup.lock";
/// Exists from the start of a run until everything on the host has been removed.
const RUN_FILE: &str = "dev-run.json";
/// Exists if the end of the run removes the directory.
const TEMPORARY_MARK: &str = "dev-temporary";
pub(crate) const MEMBERS_MAX: u8 = 50;
/// Maximum wait for the cleanup of the previous run.
const CLEANUP_DEADLINE: Duration = Duration::from_secs(240);

/// Returns the directory that the user chose with `--dir` or `--data-dir`. A flag wins over a variable or a key.
pub(crate) fn chosen<'a>(
    dir: Option<&'a Path>,
    data_dir: &'a Path,
    flags: &EffectiveConfig,
) -> Result<Option<&'a Path>, CommandError> {
    let origin = flags.origin("data-dir");
    if origin == Origin::Default || dir.is_some() && (origin != Origin::Flag || flags.origin("dir") == Origin::Flag) {
        return Ok(dir);
    }
    if !super::discovery::holds_member(data_dir) {
        return Ok(Some(data_dir));
    }
    let problem = format!(
        "{} is the data directory of one member, or is not accessible",
        data_dir.display()
    );
    if origin == Origin::Flag {
        return Err(CommandError::usage(
            problem,
            "set --data-dir to a new directory, or to that of an earlier development cluster",
        ));
    }
    // The setting is meant for this machine's member.
    note(&clean(&format!(
        "warning: {problem}; using a temporary directory, unless you pass --dir"
    )));
    Ok(None)
}

/// The progress of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Phase {
    #[default]
    Starting,
    Running,
    Stopping,
}

/// A run whose cleanup has not ended.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Run {
    pub boot_id: String,
    pub has_pods: bool,
    pub phase: Phase,
}

/// Returns the cluster's run, unless it has been cleaned up.
pub(crate) fn last_run(dir: &Path) -> Option<Run> {
    let raw = input::read(dir.join(RUN_FILE), input::KIB).ok()?;
    // A power cut can leave the file empty.
    Some(serde_json::from_slice(&raw).unwrap_or_else(|_| Run {
        has_pods: dir.join("network").exists(),
        ..Run::default()
    }))
}

/// Records the state of the current run.
pub(crate) fn set_run(dir: &Path, has_pods: bool, phase: Phase) -> anyhow::Result<()> {
    let (boot_id, path) = (foundation::boot::id().unwrap_or_default(), dir.join(RUN_FILE));
    let text = serde_json::to_vec(&Run {
        boot_id,
        has_pods,
        phase,
    })?;
    file::replace_volatile(&path, text, file::PRIVATE).with_context(|| format!("failed to write {}", path.display()))
}

pub(crate) fn end_run(dir: &Path) -> io::Result<()> {
    fs::remove_file(dir.join(RUN_FILE))
}

pub(crate) fn is_temporary(dir: &Path) -> bool {
    dir.join(TEMPORARY_MARK).exists()
}

/// Decides whether the end of the run removes the directory.
pub(crate) fn set_temporary(dir: &Path, is_wanted: bool) -> io::Result<()> {
    match (is_wanted, is_temporary(dir)) {
        (true, false) => File::create(dir.join(TEMPORARY_MARK)).map(drop),
        // The mark must not return after a power cut.
        (false, true) => fs::remove_file(dir.join(TEMPORARY_MARK)).and_then(|()| file::sync_directory(dir)),
        _ => Ok(()),
    }
}

/// Returns the name of a member, which is also that of its data directory.
pub(crate) fn member_name(number: u8) -> String {
    format!("n{number}")
}

/// Returns the members' data directories.
pub(crate) fn members(dir: &Path) -> Vec<PathBuf> {
    let all = (1..=MEMBERS_MAX).map(|number| dir.join(member_name(number)));
    all.filter(|member| member.is_dir()).collect()
}

/// Returns the lock of the cluster's supervisor, if one runs. It has no PID if that is in another PID namespace.
pub(crate) fn supervisor(dir: &Path) -> Option<Flock> {
    let file = File::open(dir.join(SUPERVISOR_LOCK)).ok()?;
    rustix::process::fcntl_getlk(&file, &Flock::from(FlockType::WriteLock)).ok()?
}

fn open_lock(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// The right to change what the cluster has on the host. The supervisor shares it with its watcher.
pub(crate) struct CleanupLock(File);

impl CleanupLock {
    /// Returns `None` if the cluster is running, or is being cleaned up.
    pub(crate) fn try_take(dir: &Path) -> io::Result<Option<Self>> {
        let file = open_lock(&dir.join(CLEANUP_LOCK))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Waits for the lock. Returns `None` if the directory is gone.
    pub(crate) async fn take(dir: &Path) -> anyhow::Result<Option<Self>> {
        let wait = Wait::new(format!("the cleanup of {}", dir.display()), CLEANUP_DEADLINE);
        let file = match open_lock(&dir.join(CLEANUP_LOCK)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.with_context(|| format!("failed to lock {}", dir.display()))?,
        };
        wait.until(async || file.try_lock()).await?;
        Ok((file.metadata()?.nlink() > 0).then_some(Self(file)))
    }

    /// Returns whether a process holds the lock.
    pub(crate) fn is_held(dir: &Path) -> bool {
        File::open(dir.join(CLEANUP_LOCK)).is_ok_and(|file| file.try_lock_shared().is_err())
    }
}

/// Returns the parent of temporary clusters, after the removal of the abandoned ones.
pub(crate) async fn swept_base(has_pods: bool) -> Result<PathBuf, CommandError> {
    // /tmp is often a tmpfs, where images would use up memory.
    let on_disk = has_pods && std::env::var_os("TMPDIR").is_none() && Path::new("/var/tmp").is_dir();
    let base = match on_disk {
        true => PathBuf::from("/var/tmp"),
        false => std::env::temp_dir(),
    };
    let base = std::path::absolute(&base).context("failed to find the temporary directory")?;
    cleanup::sweep_abandoned(&base).await;
    Ok(base)
}

/// A directory that contains one data directory per member, and that this process supervises.
pub(crate) struct ClusterDir {
    path: PathBuf,
    _supervisor: File,
    cleanup: CleanupLock,
}

impl ClusterDir {
    /// Opens the given directory, or creates a temporary one that the end of the run removes unless `keep` is set.
    pub(crate) async fn open(given: Option<&Path>, keep: bool, has_pods: bool) -> Result<Self, CommandError> {
        let failed = |path: &Path, error: &io::Error| {
            CommandError::failed(
                format!("failed to create {}: {error}", path.display()),
                "set --dir to a writable directory",
            )
        };
        let mut builder = fs::DirBuilder::new();
        builder.mode(0o700);
        if let Some(given) = given {
            let path = std::path::absolute(given).map_err(|error| failed(given, &error))?;
            let created = builder.recursive(true).create(&path);
            created.map_err(|error| failed(&path, &error))?;
            let dir = Self::lock(path).await?;
            set_temporary(&dir.path, false).map_err(|error| failed(&dir.path, &error))?;
            cleanup::sweep(&dir.path).await?;
            return Ok(dir);
        }
        let base = swept_base(has_pods).await?;
        for attempt in 0..100 {
            let path = base.join(format!("{TEMPORARY_PREFIX}{}-{attempt}", std::process::id()));
            match builder.create(&path).and_then(|()| set_temporary(&path, !keep)) {
                Ok(()) => return Self::lock(path).await,
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(failed(&path, &error)),
            }
        }
        Err(failed(&base, &io::ErrorKind::AlreadyExists.into()))
    }

    /// Makes this process the supervisor of an existing directory, once the previous one's watcher is done.
    pub(crate) async fn lock(path: PathBuf) -> Result<Self, CommandError> {
        let failed = || format!("failed to lock {}", path.display());
        let lock = open_lock(&path.join(SUPERVISOR_LOCK)).with_context(failed)?;
        if rustix::fs::fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(CommandError::failed(
                format!("a development cluster is already running in {}", path.display()),
                "stop it, or choose another directory",
            ));
        }
        let cleanup = CleanupLock::take(&path).await?.with_context(failed)?;
        Ok(Self {
            path,
            _supervisor: lock,
            cleanup,
        })
    }

    /// Returns the directory's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a file that keeps the [`CleanupLock`] for as long as it is open.
    pub(crate) fn cleanup_lock(&self) -> io::Result<File> {
        self.cleanup.0.try_clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_dir_is_used_unless_it_belongs_to_a_member() {
        let dir = tempfile::tempdir().unwrap();
        let flags = |keys: &[&str]| {
            let mut flags = EffectiveConfig::default();
            keys.iter().for_each(|key| flags.replace(key, vec!["x".to_owned()]));
            flags
        };
        let given = flags(&["data-dir"]);
        let other = Some(Path::new("y"));
        assert_eq!(chosen(None, dir.path(), &flags(&[])).unwrap(), None);
        assert_eq!(chosen(None, dir.path(), &given).unwrap(), Some(dir.path()));
        assert_eq!(chosen(other, dir.path(), &flags(&["data-dir", "dir"])).unwrap(), other);
        fs::write(dir.path().join("member.key"), "").unwrap();
        assert_eq!(chosen(None, dir.path(), &given).unwrap_err().exit_code(), 2);
    }

    #[tokio::test]
    async fn only_a_temporary_directory_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        for (given, is_kept) in [(None, false), (Some(dir.path().join("a")), true)] {
            let cluster_dir = ClusterDir::open(given.as_deref(), false, false).await.unwrap();
            assert!(CleanupLock::is_held(cluster_dir.path()));
            cleanup::sweep(cluster_dir.path()).await.unwrap();
            assert_eq!(cluster_dir.path().is_dir(), is_kept);
        }
    }
}
