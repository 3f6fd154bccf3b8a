//! The data directory: its process lock, boot counter and disk space reserve.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use foundation::input;
use futures_util::future::BoxFuture;
use revoada_log::{Disk, OsDisk, ReserveDisk};
use rustix::fs::{FlockOperation, flock};

use foundation::failure::refused;

/// Name of the file that holds the reserved space.
const RESERVE_FILE: &str = "reserve";

/// Free space needed at startup for small files.
const START_BYTES: u64 = 256 << 10;

/// Interval between attempts to refill the reserve.
const REFILL_INTERVAL: Duration = Duration::from_secs(10);

/// File that exists from the creation of a cluster until its format level and settings are recorded.
pub const FOUNDING_FILE: &str = "founding";

/// An open data directory. The lock is held until this is dropped.
pub struct DataDir {
    path: PathBuf,
    disk: ReserveDisk,
    lock: File,
}

impl Drop for DataDir {
    /// Unlocks explicitly, because a child process shares the descriptor between `fork` and `exec`.
    fn drop(&mut self) {
        let _ = flock(&self.lock, FlockOperation::Unlock);
    }
}

/// Returns whether `directory` is on tmpfs or ramfs.
pub fn is_in_memory(directory: &Path) -> bool {
    // TMPFS_MAGIC and RAMFS_MAGIC of linux/magic.h.
    rustix::fs::statfs(directory).is_ok_and(|stat| [0x0102_1994, 0x8584_58f6].contains(&i128::from(stat.f_type)))
}

/// Fails if a reboot would erase a new member's data directory, unless the directory is meant to be temporary: it is
/// below `/tmp` or `TMPDIR`, belongs to `engenho dev`, or has a tmpfs of its own.
pub fn require_persistent(path: &Path) -> Result<()> {
    let path = path
        .canonicalize()
        .with_context(|| format!("failed to resolve {}", path.display()))?;
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    let is_temporary = || {
        let roots = [std::env::temp_dir(), PathBuf::from("/tmp")];
        let mut roots = roots.iter().filter_map(|root| root.canonicalize().ok());
        roots.any(|root| path.starts_with(root))
            || path.join(foundation::paths::INSTANCE_FILE).exists()
            || device(&path) != path.parent().and_then(device)
    };
    match is_in_memory(&path) && !is_temporary() {
        true => Err(refused(format!(
            "the data directory {} is in memory, so a reboot would erase the cluster: choose one on a disk with \
             --data-dir, or one below /tmp for a temporary cluster",
            path.display()
        ))),
        false => Ok(()),
    }
}

impl DataDir {
    /// Creates the directory with mode 0700 if it is missing, and locks it.
    pub fn open(path: &Path) -> Result<Self> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
            .with_context(|| {
                format!(
                    "failed to create the data directory {}: choose another with --data-dir",
                    path.display()
                )
            })?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o700)).map_err(|error| {
            let advice = match error.kind() {
                std::io::ErrorKind::PermissionDenied => "run as its owner, or choose another with --data-dir",
                _ => "check that its disk works and is mounted for writing",
            };
            let path = path.display();
            anyhow::Error::new(error).context(format!(
                "failed to set the permissions of the data directory {path}: {advice}"
            ))
        })?;
        let lock_path = path.join("lock");
        let mut lock = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&lock_path)
            .with_context(|| {
                format!(
                    "failed to open {}: check that the data directory is writable",
                    lock_path.display()
                )
            })?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            let mut owner = String::new();
            // The lock holder's PID is only used in the message.
            let _ = (&mut lock).take(32).read_to_string(&mut owner);
            return Err(refused(format!(
                "the data directory {} is in use by a running engenho (process {}): stop it or choose another with \
                 --data-dir",
                path.display(),
                owner.trim()
            )));
        }
        // The PID is only used in that message, so ignore a full disk.
        let _ = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
        Ok(Self {
            path: path.to_path_buf(),
            disk: ReserveDisk::new(Arc::new(OsDisk), path.join(RESERVE_FILE)),
            lock,
        })
    }

    /// Returns the disk for the Raft log and the member's own files. Writes draw on the reserve when the file system is
    /// full.
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }

    /// Releases part of the reserve if there is too little free space to start.
    pub fn make_room_to_start(&self) {
        if self.disk.free_bytes(&self.path).is_ok_and(|free| free < START_BYTES) {
            self.disk.release(START_BYTES);
        }
    }

    /// Creates the reserve, and refills it whenever there is free space. Never returns.
    pub fn keep_reserve(&self) -> BoxFuture<'static, ()> {
        let disk = self.disk.clone();
        Box::pin(async move {
            loop {
                let disk = disk.clone();
                match tokio::task::spawn_blocking(move || disk.refill()).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => tracing::debug!(%error, "failed to refill the disk space reserve"),
                    Err(error) => tracing::warn!(%error, "failed to refill the disk space reserve"),
                }
                foundation::tick::next(REFILL_INTERVAL).await;
            }
        })
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of an entry in the directory.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Advances and returns the boot counter, which increases at every start even if the clock goes back.
    pub fn next_boot(&self, now_unix_ms: u64) -> Result<u64> {
        let path = self.join("boot");
        let last = match input::read(&path, input::FILE_BYTES_MAX) {
            // If the file is corrupt, rely on the clock alone.
            Ok(raw) => String::from_utf8_lossy(&raw)
                .trim()
                .parse::<u64>()
                .ok()
                .filter(|last| *last < u64::MAX / 2)
                .unwrap_or(0),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error).with_context(|| format!("failed to read {}", path.display())),
        };
        let boot = u64::max(last + 1, now_unix_ms);
        let line = format!("{boot}\n");
        let written = match revoada_log::write_file(&self.disk, &path, line.as_bytes()) {
            // Overwriting in place needs no free space.
            Err(error) if revoada_log::is_out_of_space(&error) && last > 0 => {
                let file = OpenOptions::new().write(true).open(&path);
                file.and_then(|mut file| file.write_all(line.as_bytes()).and_then(|()| file.sync_data()))
            }
            written => written,
        };
        written.with_context(|| format!("failed to write {}: check the free space there", path.display()))?;
        Ok(boot)
    }
}
