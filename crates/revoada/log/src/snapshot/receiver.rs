//! Snapshot receiver: verifies and stores a peer's snapshot chunk by chunk.

use std::io;

use super::format::{CHUNK_BYTES, Hash, chunk_hash};
use super::store::SnapshotRef;
use super::writer::PendingSnapshot;

/// Error receiving a chunk or a snapshot. Rejected data never reaches the file.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// A chunk arrived out of order. The sender should resume at `expected`.
    #[error("snapshot chunk is out of order: got offset {offset}, expected {expected}")]
    OutOfOrder {
        /// Offset of the received chunk.
        offset: u64,
        /// Offset of the next chunk.
        expected: u64,
    },
    /// The data does not match the sender's hash.
    #[error("snapshot chunk at byte {offset} does not match its hash")]
    ChunkHash {
        /// Offset of the chunk.
        offset: u64,
    },
    /// The chunk is empty, is longer than [`CHUNK_BYTES`], or follows a short chunk, which must be the last.
    #[error("snapshot chunk at byte {offset} has the invalid length {bytes}")]
    ChunkLength {
        /// Offset of the chunk.
        offset: u64,
        /// Length in bytes.
        bytes: usize,
    },
    /// All chunks are valid, but they and the metadata do not match the announced root hash.
    #[error("the received snapshot ({bytes} bytes) does not match its hash")]
    TotalHash {
        /// Bytes received.
        bytes: u64,
    },
    /// Writing to disk failed.
    #[error("failed to store the snapshot: {0}")]
    Io(#[from] io::Error),
}

/// Receives the chunks of a snapshot, and verifies each on arrival.
pub struct SnapshotReceiver {
    body: PendingSnapshot,
}

impl SnapshotReceiver {
    pub(super) fn new(body: PendingSnapshot) -> Self {
        Self { body }
    }

    /// Returns the offset that the next chunk must have.
    pub fn next_offset(&self) -> u64 {
        self.body.len
    }

    /// Adds the chunk at `offset`. After a rejection the same offset can be pushed again. After [`ReceiveError::Io`]
    /// the receiver is unusable.
    pub fn push(&mut self, offset: u64, data: &[u8], hash: &Hash) -> Result<(), ReceiveError> {
        let expected = self.body.len;
        if offset != expected {
            return Err(ReceiveError::OutOfOrder { offset, expected });
        }
        if data.is_empty() || data.len() > CHUNK_BYTES || !expected.is_multiple_of(CHUNK_BYTES as u64) {
            return Err(ReceiveError::ChunkLength {
                offset,
                bytes: data.len(),
            });
        }
        if chunk_hash(data) != *hash {
            return Err(ReceiveError::ChunkHash { offset });
        }
        Ok(self.body.push(data, *hash)?)
    }

    /// Verifies the snapshot against the sender's [`SnapshotRef::hash`], and publishes it as the newest, at log index
    /// `position`. If a snapshot at or beyond that index exists, returns that one and removes this one.
    pub fn finish(self, meta: &[u8], total_hash: &Hash, position: u64) -> Result<SnapshotRef, ReceiveError> {
        if self.body.root(meta) != *total_hash {
            return Err(ReceiveError::TotalHash { bytes: self.body.len });
        }
        Ok(self.body.finish(meta, position)?)
    }
}
