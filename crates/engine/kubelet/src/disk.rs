//! File system capacity (`statvfs`) and directory disk usage (`du`).

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use foundation::tree::{self, Usage};

/// Maximum number of entries counted in one directory tree. A higher count would not change any decision.
const ENTRIES_MAX: usize = 1_000_000;

/// Capacity of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FsSpace {
    /// Total bytes.
    pub capacity: u64,
    /// Bytes available for writing.
    pub available: u64,
    /// Total inodes.
    pub inodes: u64,
    /// Free inodes.
    pub inodes_free: u64,
}

impl FsSpace {
    /// Returns the bytes in use.
    pub(crate) fn used(&self) -> u64 {
        self.capacity.saturating_sub(self.available)
    }
}

/// Returns the capacity of the file system that contains `path`.
pub(crate) fn space(path: &Path) -> io::Result<FsSpace> {
    let status = rustix::fs::statvfs(path)?;
    Ok(FsSpace {
        capacity: status.f_blocks.saturating_mul(status.f_frsize),
        available: status.f_bavail.saturating_mul(status.f_frsize),
        inodes: status.f_files,
        inodes_free: status.f_ffree,
    })
}

/// Returns true if both paths take their space from one file system.
pub(crate) fn is_shared(one: &Path, other: &Path) -> bool {
    let device = |path: &Path| std::fs::metadata(path).ok().map(|metadata| metadata.dev());
    // Each subvolume of Btrfs, which has no inode limit, is a device of its own.
    let pool = |path: &Path| Some(space(path).ok().filter(|space| space.inodes == 0)?.capacity);
    device(one).is_some_and(|one| Some(one) == device(other)) || pool(one).is_some_and(|one| Some(one) == pool(other))
}

/// Returns the disk usage of a directory tree, without crossing mount points. Files deleted meanwhile are skipped.
pub(crate) fn usage(path: &Path) -> Usage {
    let mut entries = 0;
    tree::estimate(path, &mut || {
        entries += 1;
        entries < ENTRIES_MAX
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_includes_subdirectories() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("a")).unwrap();
        std::fs::write(dir.path().join("a/b"), vec![1; 100_000]).unwrap();
        let usage = usage(dir.path());
        assert_eq!(usage.inodes, 3);
        assert!(usage.bytes >= 100_000, "{usage:?}");
        assert!(space(dir.path()).unwrap().capacity > 0);
    }
}
