//! Race-safe directory walk: uses file descriptors, follows no symlinks and crosses no mount points.

mod usage;

pub use usage::{Usage, estimate, measure};

use std::ffi::CStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, openat, openat2, statat};
use rustix::io::{Errno, Result};

/// Maximum recursion depth. Each level holds two descriptors.
pub const DEPTH_MAX: usize = 100;
/// Maximum number of deeper directories queued for later, each with a descriptor.
const WAITING_MAX: usize = 1000;

/// A directory entry.
pub struct Entry<'a> {
    /// The parent directory.
    pub parent: BorrowedFd<'a>,
    /// The name in the parent directory.
    pub name: &'a CStr,
    /// Metadata of the entry itself, without following symlinks.
    pub stat: Stat,
}

impl Entry<'_> {
    /// Returns whether the entry is a directory.
    pub fn is_dir(&self) -> bool {
        FileType::from_raw_mode(self.stat.st_mode).is_dir()
    }
}

/// Opens a directory without following a final symlink.
///
/// # Errors
/// The path is not an accessible directory.
pub fn open_dir(path: &Path) -> Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(CWD, path, flags, Mode::empty())
}

/// Visits everything below a directory, children before their parent, except beyond `DEPTH_MAX`, where the parent comes
/// first. Other mounts are skipped, and so are entries that vanish. `unreadable` gets the error of each entry that cannot
/// be inspected or entered, and may return `Ok` to go on.
///
/// # Errors
/// Returns the first error from a callback.
pub fn walk(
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
pub struct WalkCallbacks<'a> {
    /// Called for each entry.
    pub visit: &'a mut dyn FnMut(&Entry<'_>) -> Result<()>,
    /// Called for an entry that cannot be inspected or entered. An error ends the walk.
    pub unreadable: &'a mut dyn FnMut(Errno) -> Result<()>,
    /// Called at a mount point. An error ends the walk; otherwise the mount is skipped.
    pub at_mount: &'a mut dyn FnMut() -> Result<()>,
    /// Called with an open directory beyond the depth limit, which is visited but not entered.
    pub too_deep: &'a mut dyn FnMut(&Entry<'_>, OwnedFd) -> Result<()>,
}

/// Visits the entries below `dir`, at most `depth_left` levels deep.
///
/// # Errors
/// Returns the first error from a callback.
pub fn enter(dir: BorrowedFd<'_>, depth_left: usize, steps: &mut WalkCallbacks<'_>) -> Result<()> {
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
///
/// # Errors
/// The system call failed.
pub fn stat_of(file: &impl AsFd) -> Result<Stat> {
    fstat(file)
}
