//! File lock that keeps a second process out of an image store.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};

use super::files;
use crate::ContentError;

/// Maximum wait for the previous holder. Threads of a store that was just closed may still be finishing.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Lock(File);

impl Lock {
    pub(crate) fn take(dir: &Path) -> Result<Self, ContentError> {
        let path = dir.join("lock");
        let file = files::create(&path).map_err(|error| ContentError::io("failed to open", &path, error))?;
        let started = Instant::now();
        loop {
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(Self(file)),
                Err(rustix::io::Errno::WOULDBLOCK) if started.elapsed() < LOCK_TIMEOUT => {
                    std::thread::sleep(RETRY_INTERVAL)
                }
                Err(rustix::io::Errno::WOULDBLOCK) => return Err(ContentError::Locked(dir.to_owned())),
                Err(error) => return Err(ContentError::io("failed to lock", &path, error)),
            }
        }
    }
}

impl Drop for Lock {
    /// Unlocks explicitly. Closing is not enough, because a child process shares the descriptor between fork and exec.
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_descriptor_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let lock = Lock::take(dir.path()).unwrap();
        let _inherited = lock.0.try_clone().unwrap();
        drop(lock);
        assert!(Lock::take(dir.path()).is_ok());
    }
}
