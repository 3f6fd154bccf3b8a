//! File locks that keep a restore apart from pod starts, backups and other restores.
//!
//! The kubelet marks a volume as used and then tests the lock. A restore takes the lock and then looks for marks. At
//! least one of them sees the other.

use std::fs::{File, TryLockError};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use super::records::Records;
use crate::VolumeError;
use crate::mounting::{GROUP_MAY_ENTER, make_dir};

/// Attempts to take a lock, which the kubelet's test holds for a moment.
const TRIES_MAX: usize = 10;
const PAUSE: Duration = Duration::from_millis(50);

/// Locked from the creation of a claim for a restore until its volume, whose name is not known before, has a hold.
pub(super) const NEW_CLAIM: &str = "_new-claim";

/// A lock on a volume, released on drop or when the process ends.
#[derive(Debug)]
pub struct VolumeLock(File);

impl VolumeLock {
    pub(super) fn take(
        records: &Records,
        name: &str,
        lock: fn(&File) -> Result<(), TryLockError>,
    ) -> Result<Self, VolumeError> {
        make_dir(&records.dir, GROUP_MAY_ENTER)?;
        let path = records.lock_file(name);
        let file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&path);
        let file = file.map_err(VolumeError::io("open", &path))?;
        for _ in 0..TRIES_MAX {
            match lock(&file) {
                Ok(()) => return Ok(Self(file)),
                Err(TryLockError::WouldBlock) => std::thread::sleep(PAUSE),
                Err(TryLockError::Error(error)) => return Err(VolumeError::io("lock", &path)(error)),
            }
        }
        Err(VolumeError::Invalid(format!(
            "volume {name} is being backed up or restored: wait for that to finish"
        )))
    }
}

impl Drop for VolumeLock {
    fn drop(&mut self) {
        // Closing is not enough while a forked child has the descriptor.
        let _ = self.0.unlock();
    }
}

/// Fails while a volume is being restored.
pub(super) fn require_no_restore(records: &Records, name: &str) -> Result<(), VolumeError> {
    match File::open(records.lock_file(name)).map(|file| file.try_lock_shared()) {
        Ok(Err(TryLockError::WouldBlock)) => Err(VolumeError::Invalid(format!("volume {name} is being restored"))),
        _ => Ok(()),
    }
}
