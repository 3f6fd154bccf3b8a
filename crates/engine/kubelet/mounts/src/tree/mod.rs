//! Walks through directories that others may change meanwhile: by descriptors, through no symbolic link, and into no
//! other mount.

mod ownership;
mod remove;
mod usage;

pub(crate) use ownership::{Ownership, apply as apply_ownership};
pub(crate) use remove::remove_tree;
pub(crate) use usage::of as usage_of;

use std::ffi::CStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, openat, openat2, statat};
use rustix::io::{Errno, Result};

/// Directories in one another that are gone through at once. Each holds two descriptors.
const DEPTH_MAX: usize = 100;
/// Directories below those that wait for their turn, each with a descriptor.
const WAITING_MAX: usize = 1000;

/// Something in a directory.
pub(crate) struct Found<'a> {
    /// The directory.
    pub parent: BorrowedFd<'a>,
    pub name: &'a CStr,
    /// Of the thing itself, also if it is a symbolic link.
    pub stat: Stat,
}

impl Found<'_> {
    pub fn is_dir(&self) -> bool {
        FileType::from_raw_mode(self.stat.st_mode).is_dir()
    }
}

/// Opens a directory that is not a symbolic link.
pub(crate) fn open_dir(path: &Path) -> Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(CWD, path, flags, Mode::empty())
}

/// Shows all that is below a directory, what a directory holds before itself; only below a great depth it's the other way
/// round. Other mounts are passed over.
///
/// # Errors
/// The first one of the kernel or of `visit`. What vanished meanwhile is none.
pub(crate) fn walk(dir: BorrowedFd<'_>, visit: &mut dyn FnMut(&Found<'_>) -> Result<()>) -> Result<()> {
    let mut waiting: Vec<OwnedFd> = Vec::new();
    let mut deeper: Option<OwnedFd> = None;
    loop {
        let here = deeper.as_ref().map_or(dir, AsFd::as_fd);
        let mut steps = Steps {
            visit: &mut *visit,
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

/// What is done on the way through a directory.
struct Steps<'a> {
    visit: &'a mut dyn FnMut(&Found<'_>) -> Result<()>,
    /// Something is mounted there. An error ends the walk, otherwise it is passed over.
    at_mount: &'a mut dyn FnMut() -> Result<()>,
    /// A directory, open, that is not entered from here. It is shown as all others are.
    too_deep: &'a mut dyn FnMut(&Found<'_>, OwnedFd) -> Result<()>,
}

fn enter(dir: BorrowedFd<'_>, depth_left: usize, steps: &mut Steps<'_>) -> Result<()> {
    let mut entries = Dir::read_from(dir)?;
    while let Some(entry) = entries.read() {
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        let stat = match statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => continue,
            stat => stat?,
        };
        let found = Found {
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
                // It is gone, or something else by now.
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => continue,
                Err(error) => return Err(error),
            }
        }
        (steps.visit)(&found)?;
    }
    Ok(())
}

/// Mode and ids of an open file.
pub(crate) fn stat_of(file: &impl AsFd) -> Result<Stat> {
    fstat(file)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::mkdirat;

    use super::*;
    use crate::tree::{remove_tree, usage_of};

    /// A path of that length cannot even be written down.
    #[test]
    fn no_depth_is_too_deep() {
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
