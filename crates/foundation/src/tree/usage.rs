//! Disk usage of a directory, as `du` computes it: allocated blocks, with each hard-linked file counted once.

use std::collections::HashSet;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::io::{Errno, Result};

use super::{Entry, open_dir, stat_of, walk};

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

/// Returns the disk space that a directory takes, without other mounts. It calls `proceed` for each entry, and ends if
/// that returns false.
///
/// # Errors
/// A system call failed, or `proceed` has ended the walk.
pub fn measure(path: &Path, proceed: &mut dyn FnMut() -> bool) -> Result<Usage> {
    let mut usage = Usage::default();
    count(path, &mut usage, proceed).map(|()| usage)
}

/// Like [`measure`], but an error yields the usage that was counted before it. A missing directory is empty.
pub fn estimate(path: &Path, proceed: &mut dyn FnMut() -> bool) -> Usage {
    let mut usage = Usage::default();
    if let Err(error) = count(path, &mut usage, proceed) {
        tracing::trace!(path = %path.display(), %error, "disk usage is incomplete");
    }
    usage
}

fn count(path: &Path, usage: &mut Usage, proceed: &mut dyn FnMut() -> bool) -> Result<()> {
    let mut linked = HashSet::new();
    let root = open_dir(path)?;
    usage.bytes = u64::try_from(stat_of(&root)?.st_blocks).unwrap_or(0) * BLOCK_BYTES;
    usage.inodes = 1;
    let mut visit = |found: &Entry<'_>| {
        let stat = &found.stat;
        let is_known = !found.is_dir() && stat.st_nlink > 1 && !linked.insert((stat.st_dev, stat.st_ino));
        if !is_known {
            usage.bytes += u64::try_from(stat.st_blocks).unwrap_or(0) * BLOCK_BYTES;
            usage.inodes += 1;
        }
        if proceed() { Ok(()) } else { Err(Errno::CANCELED) }
    };
    walk(root.as_fd(), &mut visit, &mut |error| match error {
        // The mount of another user's FUSE daemon, or one whose server is gone, must not hide the rest.
        Errno::ACCESS | Errno::NOTCONN | Errno::STALE | Errno::HOSTDOWN | Errno::NODEV => Ok(()),
        error => Err(error),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn hard_links_and_holes_take_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("sub/file");
        fs::create_dir(dir.path().join("sub")).unwrap();
        fs::write(&file, vec![1; 1 << 20]).unwrap();
        let before = measure(dir.path(), &mut || true).unwrap();
        assert_eq!(before.inodes, 3);
        for name in ["one", "two", "sub/three"] {
            fs::hard_link(&file, dir.path().join(name)).unwrap();
        }
        fs::File::create(dir.path().join("holes"))
            .unwrap()
            .set_len(1 << 30)
            .unwrap();
        let after = measure(dir.path(), &mut || true).unwrap();
        assert_eq!(after.inodes, 4);
        assert!((1 << 20..2 << 20).contains(&after.bytes), "{after:?}");
    }

    #[test]
    fn estimate_keeps_the_count_of_an_interrupted_walk() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["one", "two"] {
            fs::write(dir.path().join(name), name).unwrap();
        }
        assert_eq!(measure(dir.path(), &mut || false), Err(Errno::CANCELED));
        assert_eq!(estimate(dir.path(), &mut || false).inodes, 2);
        assert_eq!(estimate(&dir.path().join("missing"), &mut || true), Usage::default());
    }
}
