//! How much a directory holds, as `du` counts.

use std::collections::HashSet;
use std::os::fd::AsFd;
use std::path::Path;

use super::{open_dir, stat_of, walk};
use crate::VolumeError;

/// `st_blocks` counts in these, whatever the filesystem does.
const BLOCK_BYTES: u64 = 512;

/// Space and files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Usage {
    pub bytes: u64,
    pub inodes: u64,
}

/// Counts a directory and all in it but other mounts.
///
/// # Errors
/// The kernel refuses.
pub(crate) fn of(path: &Path) -> Result<Usage, VolumeError> {
    let mut linked = HashSet::new();
    let mut usage = Usage::default();
    let counted = (|| {
        let root = open_dir(path)?;
        usage.bytes = u64::try_from(stat_of(&root)?.st_blocks).unwrap_or(0) * BLOCK_BYTES;
        usage.inodes = 1;
        walk(root.as_fd(), &mut |found| {
            let stat = &found.stat;
            let is_known = !found.is_dir() && stat.st_nlink > 1 && !linked.insert((stat.st_dev, stat.st_ino));
            if !is_known {
                usage.bytes += u64::try_from(stat.st_blocks).unwrap_or(0) * BLOCK_BYTES;
                usage.inodes += 1;
            }
            Ok(())
        })
    })();
    counted.map_err(VolumeError::os("measure", path))?;
    Ok(usage)
}
