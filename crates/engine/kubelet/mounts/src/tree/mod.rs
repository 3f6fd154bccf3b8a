//! Race-safe directory walk: uses file descriptors, follows no symlinks and crosses no mount points.

mod ownership;
mod prune;
mod remove;
mod usage;

pub(crate) use ownership::{Ownership, Refusals, apply as apply_ownership};
pub use prune::Protected;
pub(crate) use remove::remove_tree;
pub(crate) use usage::of as usage_of;
pub use usage::{Usage, measure};

use std::ffi::CStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, openat, openat2, statat};
use rustix::io::{Errno, Result};

/// Maximum recursion depth. Each level holds two descriptors.
const DEPTH_MAX: usize = 100;
/// Maximum number of deeper directories queued for later, each with a descriptor.
const WAITING_MAX: usize = 1000;

/// A directory entry.
pub(crate) struct Entry<'a> {
    /// The parent directory.
    pub parent: BorrowedFd<'a>,
    pub name: &'a CStr,
    /// Metadata of the entry itself, without following symlinks.
    pub stat: Stat,
}

impl Entry<'_> {
    pub(crate) fn is_dir(&self) -> bool {
        FileType::from_raw_mode(self.stat.st_mode).is_dir()
    }
}

/// Opens a directory without following a final symlink.
pub(crate) fn open_dir(path: &Path) -> Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(CWD, path, flags, Mode::empty())
}

/// Visits everything below a directory, children before their parent, except beyond `DEPTH_MAX`, where the parent comes
/// first. Other mounts are skipped, and so are entries that vanish. `unreadable` gets the error of each entry that cannot
/// be inspected or entered, and may return `Ok` to go on.
///
/// # Errors
/// Returns the first error from a callback.
pub(crate) fn walk(
    dir: BorrowedFd<'_>,
    visit: &mut dyn FnMut(&Entry<'_>) -> Result<()>,
    unreadable: &mut dyn FnMut(Errno) -> Result<()>,
) -> Result<()> {
    let mut waiting: Vec<OwnedFd> = Vec::new();
    let mut deeper: Option<OwnedFd> = None;
    loop {
        let here = deeper.as_ref().map_or(dir, AsFd::as_fd);
        let mut steps = WalkCallbacks {
            visit: &mut *visit,
            unreadable: &mut *unreadable,
            at_mount: &mut || Ok(()),
            too_deep: &mut |_, dir| {
                if waiting.len() == WAITING_MAX {
                    return Err(Errno::NAMETOOLONG);
                }
                waiting.push(dir);
                Ok(())
            },
        };
        enter(here, DEPTH_MAX, &mut steps)?;
        let Some(next) = waiting.pop() else { return Ok(()) };
        deeper = Some(next);
    }
}

/// Callbacks of a directory walk.
struct WalkCallbacks<'a> {
    visit: &'a mut dyn FnMut(&Entry<'_>) -> Result<()>,
    /// Called for an entry that cannot be inspected or entered. An error ends the walk.
    unreadable: &'a mut dyn FnMut(Errno) -> Result<()>,
    /// Called at a mount point. An error ends the walk; otherwise the mount is skipped.
    at_mount: &'a mut dyn FnMut() -> Result<()>,
    /// Called with an open directory beyond the depth limit, which is visited but not entered.
    too_deep: &'a mut dyn FnMut(&Entry<'_>, OwnedFd) -> Result<()>,
}

fn enter(dir: BorrowedFd<'_>, depth_left: usize, steps: &mut WalkCallbacks<'_>) -> Result<()> {
    let mut entries = match Dir::read_from(dir) {
        Ok(entries) => entries,
        Err(error) => return (steps.unreadable)(error),
    };
    while let Some(entry) = entries.read() {
        let entry = match entry {
            Ok(entry) => entry,
            Err(error) => return (steps.unreadable)(error),
        };
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        let stat = match statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => stat,
            Err(Errno::NOENT) => continue,
            Err(error) => {
                (steps.unreadable)(error)?;
                continue;
            }
        };
        let found = Entry {
            parent: dir,
            name,
            stat,
        };
        if found.is_dir() {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let here = ResolveFlags::NO_XDEV | ResolveFlags::NO_SYMLINKS | ResolveFlags::BENEATH;
            match openat2(dir, name, flags, Mode::empty(), here) {
                Ok(child) if depth_left > 0 => enter(child.as_fd(), depth_left - 1, steps)?,
                Ok(child) => (steps.too_deep)(&found, child)?,
                Err(Errno::XDEV) => {
                    (steps.at_mount)()?;
                    continue;
                }
                // The entry was removed or replaced concurrently.
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => continue,
                Err(error) => (steps.unreadable)(error)?,
            }
        }
        (steps.visit)(&found)?;
    }
    Ok(())
}

/// Returns the metadata of an open file.
pub(crate) fn stat_of(file: &impl AsFd) -> Result<Stat> {
    fstat(file)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::mkdirat;

    use super::*;
    use crate::tree::{remove_tree, usage_of};

    /// The tree is deeper than `PATH_MAX` allows a path to be.
    #[test]
    fn very_deep_tree_is_measured_and_removed() {
        const DEPTH: usize = 3 * DEPTH_MAX + 7;
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().join("top");
        fs::create_dir(&top).unwrap();
        let name = "x".repeat(100);
        let mut here = open_dir(&top).unwrap();
        for _ in 0..DEPTH {
            mkdirat(&here, &name, Mode::from_raw_mode(0o755)).unwrap();
            mkdirat(&here, "beside", Mode::from_raw_mode(0o755)).unwrap();
            here = openat(&here, &name, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty()).unwrap();
        }
        drop(here);
        assert_eq!(usage_of(&top).unwrap().inodes, 1 + 2 * DEPTH as u64);
        remove_tree(&top).unwrap();
        assert!(!top.exists());
    }
}
