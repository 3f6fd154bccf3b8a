//! The free space of Btrfs.
//!
//! Its `statfs` counts neither written nor freed data before the next transaction commit, up to 30 s later. The kernel
//! publishes the amount of such written data in sysfs. Freed data shows only after a commit.

use std::fs::File;

use crate::os;

/// Returns the size of the written data that `statfs` does not count yet, or zero if sysfs does not have it.
pub(crate) fn uncounted_bytes(file: &File) -> u64 {
    let Ok(uuid) = os::btrfs_uuid(file) else { return 0 };
    let mut uuid = format!("{uuid:032x}");
    for position in [20, 16, 12, 8] {
        uuid.insert(position, '-');
    }
    let read = |counter: &&str| {
        let text = std::fs::read_to_string(format!("/sys/fs/btrfs/{uuid}/allocation/data/{counter}")).ok()?;
        text.trim().parse::<u64>().ok()
    };
    // In the order in which data passes them, so that none is missed.
    let counters = ["bytes_may_use", "bytes_reserved"];
    counters.iter().filter_map(read).fold(0, u64::saturating_add)
}

/// Brings `statfs` up to date. It waits for all dirty data of the file system.
pub(crate) fn commit(file: &File) {
    // Each file's next fsync still reports its writeback errors.
    let _ = rustix::fs::syncfs(file);
}
