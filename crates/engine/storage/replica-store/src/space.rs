//! Free space and the host's reserve.
//!
//! As the disk fills, copies stop first, then large writes into holes, then small ones. Small writes go on for longer
//! so that the guest can still commit its journal and delete files. Overwrites and discards need no space.

use std::fs::File;
use std::io;

use crate::btrfs;

const RESERVE_PERCENT: u64 = 5;
const RESERVE_BYTES_MAX: u64 = 2 << 30;
const SMALL_WRITE_BYTES_MAX: u64 = 64 << 10;
const AMPLE_BYTES: u64 = 1 << 30;

/// The space for volumes on the host's file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The size of the file system, without the reserve.
    pub capacity_bytes: u64,
    /// The free space beyond the reserve. At zero, writes that need space fail.
    pub free_bytes: u64,
    /// The space that is left to the host.
    pub reserve_bytes: u64,
}

/// One reading of a file system's free space.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Headroom {
    pub total_bytes: u64,
    pub available_bytes: u64,
    /// False if an overwrite can take space, as on Btrfs, or on XFS after a reflink.
    pub overwrites_in_place: bool,
    /// True if the file system counts changes late. See [`btrfs`].
    pub lags: bool,
}

impl Headroom {
    pub(crate) fn of(file: &File) -> io::Result<Self> {
        let status = rustix::fs::fstatfs(file)?;
        let block_bytes = status.f_frsize as u64;
        Ok(Self {
            total_bytes: status.f_blocks.saturating_mul(block_bytes),
            available_bytes: status.f_bavail.saturating_mul(block_bytes),
            overwrites_in_place: [libc::EXT4_SUPER_MAGIC as u32, libc::TMPFS_MAGIC as u32]
                .contains(&(status.f_type as u32)),
            lags: status.f_type as u32 == libc::BTRFS_SUPER_MAGIC as u32,
        })
    }

    /// Like [`Self::of`], but never shows more space than is left. If it [lags](Self::lags), it may show less.
    pub(crate) fn at_least(file: &File) -> io::Result<Self> {
        let mut headroom = Self::of(file)?;
        if headroom.lags {
            let uncounted_bytes = btrfs::uncounted_bytes(file);
            // A commit may have come between the two readings.
            headroom.available_bytes = Self::of(file)?.available_bytes.saturating_sub(uncounted_bytes);
        }
        Ok(headroom)
    }

    fn reserve_bytes(self) -> u64 {
        (self.total_bytes / 100 * RESERVE_PERCENT).min(RESERVE_BYTES_MAX)
    }

    pub(crate) fn space(self) -> Space {
        let reserve_bytes = self.reserve_bytes();
        let free_bytes = self.available_bytes.saturating_sub(reserve_bytes);
        Space {
            capacity_bytes: self.total_bytes - reserve_bytes,
            free_bytes,
            reserve_bytes,
        }
    }

    /// Returns true if the reserve is too far away for a moment of writes to reach it.
    pub(crate) fn is_ample(self) -> bool {
        self.space().free_bytes >= AMPLE_BYTES
    }

    pub(crate) fn admits_copy(self, bytes: u64) -> bool {
        self.shortfall_of_copy(bytes) == 0
    }

    /// Returns the space that must be freed before a copy is admitted.
    pub(crate) fn shortfall_of_copy(self, bytes: u64) -> u64 {
        (bytes + self.reserve_bytes() * 3 / 2).saturating_sub(self.available_bytes)
    }

    /// The last admitted write crosses the limit, so that [`Space::free_bytes`] is zero whenever one is refused.
    pub(crate) fn admits_allocation(self, bytes: u64) -> bool {
        self.shortfall_of_allocation(bytes) == 0
    }

    /// Returns the space that must be freed before an allocation is admitted.
    pub(crate) fn shortfall_of_allocation(self, bytes: u64) -> u64 {
        let limit_bytes = self.reserve_bytes() / if bytes <= SMALL_WRITE_BYTES_MAX { 2 } else { 1 };
        (limit_bytes + 1).saturating_sub(self.available_bytes)
    }

    pub(crate) fn admits_overwrite(self) -> bool {
        self.overwrites_in_place || self.available_bytes > self.reserve_bytes() / 4
    }
}
