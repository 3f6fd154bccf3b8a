//! Files of the state directory, and inter-process file locks.

use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use foundation::{file, input};
use rustix::fs::{FlockOperation, flock};

use crate::error::Error;

/// Lock timeout, in seconds. Critical sections take milliseconds.
const LOCK_SECONDS: u64 = 10;
/// Interval between attempts to take the lock.
const LOCK_PAUSE: Duration = Duration::from_millis(2);

/// Reads a file of at most `bytes_max` bytes. Returns `None` if it does not exist.
pub(crate) fn read(path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
    match input::read(path, bytes_max) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => Err(Error::Content {
            path: path.to_owned(),
            why: format!("larger than {bytes_max} bytes"),
        }),
        Err(error) => Err(Error::file(path)(error)),
    }
}

/// Replaces a private file of the state directory atomically. It is not synced, because a reboot clears that state.
pub(crate) fn replace(path: &Path, content: &[u8]) -> Result<(), Error> {
    file::replace_volatile(path, content, file::PRIVATE).map_err(Error::file(path))
}

/// Removes the temporary files that crashed writers left in the state directory.
pub(crate) fn remove_leftovers(state_dir: &Path) -> Result<(), Error> {
    let dirs = [
        state_dir.to_owned(),
        state_dir.join("attached"),
        state_dir.join("hostports"),
    ];
    dirs.iter()
        .try_for_each(|dir| file::remove_leftovers(dir).map_err(Error::file(dir)))
}

/// Removes a file. Succeeds if it does not exist.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::file(path)(error)),
        _ => Ok(()),
    }
}

/// Creates a directory with mode 0700.
pub(crate) fn private_dir(path: &Path) -> Result<(), Error> {
    use std::os::unix::fs::DirBuilderExt;
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(path).map_err(Error::file(path))
}

/// An exclusive `flock`, released on drop or when the process exits.
pub(crate) struct Lock {
    _file: File,
}

impl Lock {
    /// Takes the lock at `path`. Blocks the thread for up to ten seconds.
    pub(crate) fn take(path: PathBuf) -> Result<Self, Error> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(Error::file(&path))?;
        let begin = Instant::now();
        loop {
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(Self { _file: file }),
                Err(rustix::io::Errno::WOULDBLOCK | rustix::io::Errno::INTR) => {}
                Err(error) => return Err(Error::file(&path)(error)),
            }
            if begin.elapsed() >= Duration::from_secs(LOCK_SECONDS) {
                return Err(Error::Busy {
                    path,
                    seconds: LOCK_SECONDS,
                });
            }
            std::thread::sleep(LOCK_PAUSE);
        }
    }
}
