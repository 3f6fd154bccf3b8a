//! Disk usage of a directory, as `du` computes it.

use std::collections::HashSet;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::io::Errno;

use super::{Entry, open_dir, stat_of, walk};
use crate::VolumeError;

/// Unit of `st_blocks`, regardless of the filesystem's block size.
const BLOCK_BYTES: u64 = 512;

/// Used bytes and inodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Bytes in allocated blocks.
    pub bytes: u64,
    /// Number of files and directories.
    pub inodes: u64,
}

/// Measures a directory recursively, skipping other mounts.
///
/// # Errors
/// A system call failed.
pub(crate) fn of(path: &Path) -> Result<Usage, VolumeError> {
    measure(path, &mut || true)
}

/// Returns the disk space that a directory takes. It calls `proceed` for each entry, and ends if that returns false.
///
/// # Errors
/// A system call failed, or `proceed` has ended the walk.
pub fn measure(path: &Path, proceed: &mut dyn FnMut() -> bool) -> Result<Usage, VolumeError> {
    let mut linked = HashSet::new();
    let mut usage = Usage::default();
    let counted = (|| {
        let root = open_dir(path)?;
        usage.bytes = u64::try_from(stat_of(&root)?.st_blocks).unwrap_or(0) * BLOCK_BYTES;
        usage.inodes = 1;
        let mut count = |found: &Entry<'_>| {
            let stat = &found.stat;
            let is_known = !found.is_dir() && stat.st_nlink > 1 && !linked.insert((stat.st_dev, stat.st_ino));
            if !is_known {
                usage.bytes += u64::try_from(stat.st_blocks).unwrap_or(0) * BLOCK_BYTES;
                usage.inodes += 1;
            }
            if proceed() { Ok(()) } else { Err(Errno::CANCELED) }
        };
        walk(root.as_fd(), &mut count, &mut |error| match error {
            // The mount of another user's FUSE daemon, or one whose server is gone, must not hide the rest.
            Errno::ACCESS | Errno::NOTCONN | Errno::STALE | Errno::HOSTDOWN | Errno::NODEV => Ok(()),
            error => Err(error),
        })
    })();
    counted.map_err(VolumeError::os("measure", path))?;
    Ok(usage)
}
