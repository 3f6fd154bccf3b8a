//! Snapshot files, verified by hash when they are written, sent, received and read.

mod format;
mod reader;
mod receiver;
mod store;
mod writer;

pub use format::{CHUNK_BYTES, Hash, META_BYTES_MAX, chunk_hash};
pub use reader::{Chunk, Chunks, SnapshotReader};
pub use receiver::{ReceiveError, SnapshotReceiver};
pub use store::{SnapshotRef, SnapshotStore};
pub use writer::SnapshotWriter;

/// Returns whether `path` is a snapshot file, finished or not.
pub(crate) fn is_snapshot(path: &std::path::Path) -> bool {
    path.file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(b"snap-"))
}
