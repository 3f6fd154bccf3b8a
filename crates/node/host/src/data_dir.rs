//! The data directory: one process at a time, its start counter, and its reserve of disk space.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::BoxFuture;
use revoada_log::{Disk, OsDisk, ReserveDisk};
use rustix::fs::{FlockOperation, flock};

use crate::failure::refused;

/// Name of the file that holds the reserved space.
const RESERVE_FILE: &str = "reserve";

/// Free space that a start needs for its small files.
const START_BYTES: u64 = 256 << 10;

/// Interval between attempts to refill the reserve.
const REFILL_INTERVAL: Duration = Duration::from_secs(10);

/// An open data directory; the lock is held until it is dropped.
pub struct DataDir {
    path: PathBuf,
    disk: ReserveDisk,
    lock: File,
}

impl Drop for DataDir {
    /// Closing is not enough: a child process shares the descriptor between its fork and its exec.
    fn drop(&mut self) {
        let _ = flock(&self.lock, FlockOperation::Unlock);
    }
}

impl DataDir {
    /// Makes the directory if need be (mode 0700) and takes its lock.
    pub fn open(path: &Path) -> Result<Self> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
            .with_context(|| {
                format!(
                    "the data directory {} cannot be made: choose another with --data-dir",
                    path.display()
                )
            })?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o700)).with_context(|| {
            format!(
                "the data directory {} is not this user's: choose another with --data-dir",
                path.display()
            )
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
                    "{} cannot be written: is the data directory writable?",
                    lock_path.display()
                )
            })?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            let mut owner = String::new();
            // Only for the message: whoever holds the lock wrote its process id.
            let _ = (&mut lock).take(32).read_to_string(&mut owner);
            return Err(refused(format!(
                "the data directory {} is in use by a running engenho (process {}): stop it or choose another with --data-dir",
                path.display(),
                owner.trim()
            )));
        }
        // Only for that message, so a full disk does not matter.
        let _ = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
        Ok(Self {
            path: path.to_path_buf(),
            disk: ReserveDisk::new(Arc::new(OsDisk), path.join(RESERVE_FILE)),
            lock,
        })
    }

    /// Returns the disk for the log and the member's own files, which draws on the reserve when it is full.
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }

    /// Frees some of the reserve if the disk is too full for a start.
    pub fn make_room_to_start(&self) {
        if self.disk.free_bytes(&self.path).is_ok_and(|free| free < START_BYTES) {
            self.disk.release(START_BYTES);
        }
    }

    /// Creates the reserve, and refills it whenever there is room. Never returns.
    pub fn keep_reserve(&self) -> BoxFuture<'static, ()> {
        let disk = self.disk.clone();
        Box::pin(async move {
            loop {
                let disk = disk.clone();
                if let Ok(Err(error)) = tokio::task::spawn_blocking(move || disk.refill()).await {
                    tracing::debug!(%error, "failed to refill the reserve of disk space");
                }
                tokio::time::sleep(REFILL_INTERVAL).await;
            }
        })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A file or directory in it.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// A number larger than at every earlier start, whatever the clock does.
    pub fn next_boot(&self, now_unix_ms: u64) -> Result<u64> {
        let path = self.join("boot");
        let last = match fs::read(&path) {
            // If it is damaged, the clock alone has to do.
            Ok(raw) => String::from_utf8_lossy(&raw)
                .trim()
                .parse::<u64>()
                .ok()
                .filter(|last| *last < u64::MAX / 2)
                .unwrap_or(0),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
        };
        let boot = u64::max(last + 1, now_unix_ms);
        let line = format!("{boot}\n");
        let written = match revoada_log::write_file(&self.disk, &path, line.as_bytes()) {
            // Overwriting needs no space.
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
