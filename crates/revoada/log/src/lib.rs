//! Segmented write-ahead log (WAL) with group commit, checksummed snapshots, and the disk trait that both use.
//!
//! This crate depends on no Raft types, async runtime or network: entries, votes and purge markers are bytes, and
//! completion is a callback. All I/O goes through [`Disk`], so a simulated disk sees all of it.
//!
//! Invariants:
//! - A completion callback reports `Ok` only after the data has reached stable storage.
//! - At most one frame, the last of the last segment, is written but not yet fsynced.
//! - After the first failed write or fsync, nothing is written until the log is reopened.

mod disk;
mod error;
mod files;
mod frame;
mod log;
mod memory;
mod metadata;
mod options;
mod os;
mod probe;
mod record;
mod recover;
mod reserve;
mod salvage;
mod segment;
mod snapshot;
mod stats;
#[cfg(feature = "testing")]
pub mod testing;
mod writer;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use disk::{Disk, DiskFile, OpenMode};
pub use error::{DamagedEntry, DamagedSnapshot, OpenError, Poisoned, is_out_of_space};
pub use files::{read_file, write_file};
pub use log::{Completion, FlushHandle, Log};
pub use options::{APPEND_BYTES_MAX, LogOptions, STATE_BYTES_MAX, WriterMode};
pub use os::OsDisk;
pub use probe::DiskProbe;
pub use recover::Recovered;
pub use reserve::ReserveDisk;
pub use salvage::read_intact_entries;
pub use snapshot::{
    CHUNK_BYTES, Chunk, Chunks, Hash, META_BYTES_MAX, ReceiveError, SnapshotReader, SnapshotReceiver, SnapshotRef,
    SnapshotStore, SnapshotWriter, chunk_hash,
};
pub use stats::{BATCH_BUCKETS, FSYNC_BUCKETS, LogStats};
