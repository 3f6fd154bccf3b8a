//! Removes directories, but never what is mounted below them: a volume's data is not the pod's.

use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, renameat, unlinkat};
use rustix::io::{self, Errno};

use super::{DEPTH_MAX, Found, Steps, enter, open_dir};
use crate::{VolumeError, mountinfo};

/// While a directory is emptied, others may put something in.
const ROUNDS_MAX: usize = 3;

/// Removes a directory and all in it; one that isn't there is no error.
///
/// # Errors
/// Something is mounted there: then nothing is removed. Or the kernel refuses.
pub(crate) fn remove_tree(path: &Path) -> Result<(), VolumeError> {
    remove_below(path)?;
    match std::fs::remove_dir(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(VolumeError::io("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Removes all in a directory, but not the directory.
///
/// # Errors
/// As [`remove_tree`].
fn remove_below(path: &Path) -> Result<(), VolumeError> {
    // The walk stops at mounts too. This is so that nothing is removed at all, not the half.
    let path_on_disk = match path.canonicalize() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        found => found.map_err(VolumeError::io("find", path))?,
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
        let mut steps = Steps {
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

/// Takes a directory up to the top, where it is not deep any more.
fn raise(found: &Found<'_>, top: BorrowedFd<'_>, moved: &mut usize) -> io::Result<()> {
    loop {
        *moved += 1;
        match renameat(found.parent, found.name, top, format!("..deep-{moved}")) {
            // Somebody had the same idea for a name.
            Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR) => {}
            Err(Errno::NOENT) => return Ok(()),
            other => return other,
        }
    }
}
