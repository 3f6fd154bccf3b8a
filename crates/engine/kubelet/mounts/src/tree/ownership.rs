//! `fsGroup`: recursive change of a volume's group and permissions.

use std::ffi::CStr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, chmod, chownat, openat};
use rustix::io;

use super::{open_dir, stat_of, walk};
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

/// Applies `ownership` to a directory and everything in it.
///
/// # Errors
/// A system call failed.
pub(crate) fn apply(path: &Path, ownership: Ownership) -> Result<(), VolumeError> {
    let refused = VolumeError::os("change ownership of", path);
    let changed = (|| {
        let root = open_dir(path)?;
        let stat = stat_of(&root)?;
        if ownership.is_done(stat.st_mode, stat.st_gid) {
            return Ok(());
        }
        walk(root.as_fd(), &mut |found| change(found.parent, found.name, ownership))?;
        change(root.as_fd(), c".", ownership)
    })();
    changed.map_err(refused)
}

/// Changes one entry through a descriptor, so that it cannot be swapped between the check and the change.
fn change(parent: BorrowedFd<'_>, name: &CStr, ownership: Ownership) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = match openat(parent, name, flags, Mode::empty()) {
        Err(io::Errno::NOENT) => return Ok(()),
        file => file?,
    };
    let stat = stat_of(&file)?;
    if stat.st_gid != ownership.group {
        chownat(
            &file,
            c"",
            None,
            Some(Gid::from_raw(ownership.group)),
            AtFlags::EMPTY_PATH,
        )?;
    }
    let kind = FileType::from_raw_mode(stat.st_mode);
    let mode = stat.st_mode & MODE_BITS;
    let wanted = mode | ownership.bits(kind.is_dir());
    // chown clears the setuid and setgid bits of files.
    if !kind.is_symlink() && (wanted != mode || stat.st_gid != ownership.group) {
        chmod(
            format!("/proc/self/fd/{}", file.as_raw_fd()),
            Mode::from_raw_mode(wanted),
        )?;
    }
    Ok(())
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
