//! Space on file systems, and what directories take of it.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Most entries of a directory that are counted; what is beyond doesn't matter to any decision.
const ENTRIES_MAX: usize = 1_000_000;

/// A file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Space {
    /// Bytes of it.
    pub capacity: u64,
    /// Bytes that can still be written.
    pub available: u64,
    /// Most files.
    pub inodes: u64,
    /// Files that can still be made.
    pub inodes_free: u64,
}

impl Space {
    /// Bytes that are taken.
    pub fn used(&self) -> u64 {
        self.capacity.saturating_sub(self.available)
    }
}

/// What a directory takes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Bytes on the disk, as blocks are counted.
    pub bytes: u64,
    /// Files and directories.
    pub inodes: u64,
}

/// The file system that a path is on.
pub(crate) fn space(path: &Path) -> io::Result<Space> {
    let status = rustix::fs::statvfs(path)?;
    Ok(Space {
        capacity: status.f_blocks.saturating_mul(status.f_frsize),
        available: status.f_bavail.saturating_mul(status.f_frsize),
        inodes: status.f_files,
        inodes_free: status.f_ffree,
    })
}

/// Counts what a directory takes, other file systems below it left out. Files that vanish meanwhile don't count.
pub(crate) fn usage(path: &Path) -> Usage {
    let mut usage = Usage::default();
    let Ok(top) = std::fs::symlink_metadata(path) else {
        return usage;
    };
    let mut left: Vec<PathBuf> = vec![path.to_owned()];
    usage.add(&top);
    while let Some(folder) = left.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.dev() != top.dev() {
                continue;
            }
            usage.add(&metadata);
            if metadata.is_dir() {
                left.push(entry.path());
            }
            if usage.inodes as usize >= ENTRIES_MAX {
                return usage;
            }
        }
    }
    usage
}

impl Usage {
    fn add(&mut self, metadata: &std::fs::Metadata) {
        self.bytes += metadata.blocks() * 512;
        self.inodes += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_counted_with_all_below_it() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("a")).unwrap();
        std::fs::write(dir.path().join("a/b"), vec![1; 100_000]).unwrap();
        let usage = usage(dir.path());
        assert_eq!(usage.inodes, 3);
        assert!(usage.bytes >= 100_000, "{usage:?}");
        assert!(space(dir.path()).unwrap().capacity > 0);
    }
}
