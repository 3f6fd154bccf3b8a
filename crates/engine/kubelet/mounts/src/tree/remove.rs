//! Recursive removal that never crosses a mount point, so that it cannot delete a volume's data.

use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, renameat, unlinkat};
use rustix::io::{self, Errno};

use super::{DEPTH_MAX, Entry, WalkCallbacks, enter, open_dir};
use crate::{VolumeError, mountinfo};

/// Maximum number of passes, because entries may be added concurrently.
const ROUNDS_MAX: usize = 3;

/// Removes a directory recursively. A missing directory is not an error.
///
/// # Errors
/// The directory contains a mount, in which case nothing is removed, or a system call failed.
pub(crate) fn remove_tree(path: &Path) -> Result<(), VolumeError> {
    remove_below(path)?;
    match std::fs::remove_dir(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(VolumeError::io("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Removes the contents of a directory.
///
/// # Errors
/// As [`remove_tree`].
fn remove_below(path: &Path) -> Result<(), VolumeError> {
    // The walk also stops at mounts, but checking first avoids a partial removal.
    let path_on_disk = match path.canonicalize() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        found => found.map_err(VolumeError::io("access", path))?,
    };
    if let Some(mount) = mountinfo::below(&mountinfo::read()?, &path_on_disk).next() {
        return Err(VolumeError::Mounted {
            path: path.to_owned(),
            mount: mount.point.clone(),
        });
    }
    let dir = match open_dir(path) {
        Err(Errno::NOENT) => return Ok(()),
        dir => dir.map_err(VolumeError::os("open", path))?,
    };
    let (mut round, mut moved) = (1, 0);
    loop {
        let before = moved;
        let mut steps = WalkCallbacks {
            visit: &mut |found| {
                let flags = if found.is_dir() {
                    AtFlags::REMOVEDIR
                } else {
                    AtFlags::empty()
                };
                match unlinkat(found.parent, found.name, flags) {
                    Err(Errno::NOENT) => Ok(()),
                    other => other,
                }
            },
            unreadable: &mut Err,
            at_mount: &mut || Err(Errno::BUSY),
            too_deep: &mut |found, _| raise(found, dir.as_fd(), &mut moved),
        };
        match enter(dir.as_fd(), DEPTH_MAX, &mut steps) {
            Err(Errno::NOTEMPTY) if round < ROUNDS_MAX => round += 1,
            Ok(()) if moved > before => {}
            other => return other.map_err(VolumeError::os("remove", path)),
        }
    }
}

/// Moves a deeply nested directory to the top, where a later pass removes it.
fn raise(found: &Entry<'_>, top: BorrowedFd<'_>, moved: &mut usize) -> io::Result<()> {
    loop {
        *moved += 1;
        match renameat(found.parent, found.name, top, format!("..deep-{moved}")) {
            // The name is taken.
            Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR) => {}
            Err(Errno::NOENT) => return Ok(()),
            other => return other,
        }
    }
}
