//! The storage operations that a replica needs.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Regions, Seed, SnapshotReport};

/// A failed storage operation.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum DiskError {
    #[error("the host's disk is full")]
    Full,
    #[error("the data does not match its checksum")]
    Corrupt,
    #[error("{0}")]
    Io(String),
    /// The image can never be opened again, or its seed has a block without a good copy.
    #[error("{0}")]
    Damaged(String),
}

/// One volume's storage on one node: at most one image, and any number of snapshots. Calls may block.
///
/// A power cut may lose any subset of the blocks written or discarded since the last `flush`. A crash of the process
/// loses nothing. Every other change is atomic, and durable when the call returns, unless noted.
pub trait Disk {
    /// Returns the metadata last saved, or `None` if there is no image.
    fn load(&mut self) -> Result<Option<Vec<u8>>, DiskError>;
    /// Replaces the metadata. It takes up to 2 KiB, and 14 bytes more for each 64 regions that another replica missed.
    fn save(&mut self, metadata: &[u8]) -> Result<(), DiskError>;
    /// Creates the image with its metadata and no marks. It holds the local snapshot `seed`, if any, and then zeros.
    /// Every block of the seed is verified.
    fn create(&mut self, size_bytes: u64, seed: Option<&Seed>, metadata: &[u8]) -> Result<(), DiskError>;
    /// Deletes the image, if any, even a damaged one. Finished snapshots stay.
    fn remove(&mut self) -> Result<(), DiskError>;
    /// Extends the image with zeros, unless it has that size already.
    fn grow(&mut self, size_bytes: u64) -> Result<(), DiskError>;

    /// Reads a range.
    fn read(&mut self, offset: u64, length: u64) -> Result<Bytes, DiskError>;
    /// Reads one region from the medium, and verifies its checksums.
    fn read_verified(&mut self, offset: u64, length: u64) -> Result<Bytes, DiskError>;
    /// Returns true if a marked region is readable although it fails its checksums. A crash explains that, but so
    /// does corruption.
    fn is_doubtful(&mut self, _region: u64) -> bool {
        false
    }
    /// Announces the offsets and lengths of queued changes, so that they can share the syncs that must precede them.
    fn prepare(&mut self, _changes: &[(u64, u64)]) {}
    /// Writes a range in marked regions.
    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError>;
    /// Sets a range in marked regions to zeros, and frees its space.
    fn discard(&mut self, offset: u64, length: u64) -> Result<(), DiskError>;
    /// Overwrites one whole marked region, even a corrupt one. Blocks of zeros take no space.
    fn replace(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError>;
    /// Makes all writes durable, including those of an earlier process.
    fn flush(&mut self) -> Result<(), DiskError>;
    /// Returns true if the image refuses all I/O since a sync failed, and [`Self::reopen`] may end that.
    fn has_failed(&mut self) -> bool {
        false
    }
    /// Makes a failed image usable again, with the content that it would have after a power cut. It first passes the
    /// metadata through `amend`, and saves the result.
    fn reopen(&mut self, _amend: &dyn Fn(Vec<u8>) -> Vec<u8>) -> Result<(), DiskError> {
        Ok(())
    }
    /// Returns at least the regions that are not all zeros.
    fn allocated(&mut self) -> Result<Regions, DiskError>;

    /// Returns the write-intent bitmap, as far as it is durable. After a crash, any other region may be marked too.
    fn marked(&mut self) -> Result<Regions, DiskError>;
    /// Adds regions to the bitmap.
    fn mark(&mut self, regions: &Regions) -> Result<(), DiskError>;
    /// Removes flushed regions from the bitmap. This need not be durable.
    fn unmark(&mut self, regions: &Regions) -> Result<(), DiskError>;

    /// Lists the snapshots, except those that can never finish.
    fn snapshots(&mut self) -> Result<Vec<SnapshotReport>, DiskError>;
    /// Fixes the image's content as a snapshot, and stores `cut` with it. It may be lost until it is finished.
    fn take_snapshot(&mut self, id: &str, cut: u64) -> Result<(), DiskError>;
    /// Deletes a snapshot, finished or not.
    fn delete_snapshot(&mut self, id: &str) -> Result<(), DiskError>;

    /// Keeps the flushed image's content as its fallback, if the disk can. The disk may give that up for lack of space.
    fn keep_fallback(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
    /// Returns true if the image has a fallback.
    fn has_fallback(&mut self) -> bool {
        false
    }
    /// Marks the regions that differ from the fallback, and writes and flushes its content. It is not atomic, but the
    /// fallback stays.
    fn revert(&mut self) -> Result<(), DiskError> {
        Err(DiskError::Io("the image has no fallback".to_owned()))
    }
    /// Deletes the fallback, if any.
    fn drop_fallback(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}
