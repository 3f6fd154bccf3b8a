//! `fsGroup`: recursive change of a volume's group and permissions.

use std::cell::Cell;
use std::ffi::CStr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, chmod, chownat, openat};
use rustix::io::{self, Errno};

use super::{Entry, open_dir, stat_of, walk};
use crate::VolumeError;

/// Permission bits for both the owner and the group.
const READ_WRITE: u32 = 0o660;
const READ: u32 = 0o440;
const SEARCH: u32 = 0o110;
const SET_GROUP_ID: u32 = 0o2000;
const MODE_BITS: u32 = 0o7777;

/// Ownership to apply to a volume's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ownership {
    pub group: u32,
    /// True if the group gets read access only.
    pub is_read_only: bool,
    /// `fsGroupChangePolicy: OnRootMismatch`: skip the volume if its root directory already matches.
    pub only_on_mismatch: bool,
}

impl Ownership {
    /// Returns the mode bits that an entry must have.
    fn bits(self, is_dir: bool) -> u32 {
        let shared = if self.is_read_only { READ } else { READ_WRITE };
        shared | if is_dir { SEARCH | SET_GROUP_ID } else { 0 }
    }

    /// Returns whether the root directory, which is changed last, shows that an earlier run completed.
    fn is_done(self, mode: u32, group: u32) -> bool {
        let bits = self.bits(true);
        self.only_on_mismatch && group == self.group && mode & bits == bits
    }
}

/// The entries that kept their group or mode, because the file system refused to change or to list them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Refusals {
    pub count: u64,
    /// The error of the first.
    pub cause: Errno,
}

/// Applies `ownership` to a directory and everything in it. As upstream, it goes on after a failed chown or chmod, which
/// is normal on NFS with `root_squash`, on SMB and on FAT. It also goes on past directories that root may not read.
///
/// # Errors
/// The volume cannot be read, for a reason other than permissions.
pub(crate) fn apply(path: &Path, ownership: Ownership) -> Result<Option<Refusals>, VolumeError> {
    let refusals = Cell::new(None);
    let note = |cause: Errno| {
        let before = refusals.get().unwrap_or(Refusals { count: 0, cause });
        let count = before.count + 1;
        refusals.set(Some(Refusals { count, ..before }));
    };
    let visit = |parent: BorrowedFd<'_>, name: &CStr| match change(parent, name, ownership) {
        // NFS reports a file that another client has removed as stale.
        Ok(()) | Err(Errno::NOENT | Errno::STALE) => {}
        Err(error) => note(error),
    };
    let mut unreadable = |error: Errno| match error {
        Errno::STALE => Ok(()),
        Errno::ACCESS | Errno::PERM => {
            note(error);
            Ok(())
        }
        error => Err(error),
    };
    let mut run = || {
        let root = match open_dir(path) {
            Err(error @ (Errno::ACCESS | Errno::PERM)) => return unreadable(error),
            root => root?,
        };
        let stat = stat_of(&root)?;
        if ownership.is_done(stat.st_mode, stat.st_gid) {
            return Ok(());
        }
        let mut each = |found: &Entry<'_>| {
            visit(found.parent, found.name);
            Ok(())
        };
        walk(root.as_fd(), &mut each, &mut unreadable)?;
        visit(root.as_fd(), c".");
        Ok(())
    };
    run().map_err(VolumeError::os("change ownership of", path))?;
    Ok(refusals.get())
}

/// Changes one entry through a descriptor, so that it cannot be swapped between the check and the change. The mode is
/// changed even if the group cannot be.
fn change(parent: BorrowedFd<'_>, name: &CStr, ownership: Ownership) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = openat(parent, name, flags, Mode::empty())?;
    let stat = stat_of(&file)?;
    let is_other_group = stat.st_gid != ownership.group;
    let group = Some(Gid::from_raw(ownership.group));
    let chowned = match is_other_group {
        true => chownat(&file, c"", None, group, AtFlags::EMPTY_PATH),
        false => Ok(()),
    };
    let kind = FileType::from_raw_mode(stat.st_mode);
    let mode = stat.st_mode & MODE_BITS;
    let wanted = mode | ownership.bits(kind.is_dir());
    // chown clears the setuid and setgid bits of files.
    if kind.is_symlink() || (wanted == mode && !(is_other_group && chowned.is_ok())) {
        return chowned;
    }
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    chowned.and(chmod(path, Mode::from_raw_mode(wanted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matching_root_is_skipped_only_with_on_root_mismatch() {
        let ownership = Ownership {
            group: 7,
            is_read_only: false,
            only_on_mismatch: true,
        };
        assert!(ownership.is_done(0o42770, 7));
        assert!(!ownership.is_done(0o42770, 8));
        assert!(!ownership.is_done(0o40770, 7), "new files would not be the group's");
        assert!(!ownership.is_done(0o42750, 7));
        let always = Ownership {
            only_on_mismatch: false,
            ..ownership
        };
        assert!(!always.is_done(0o42770, 7));
    }
}
