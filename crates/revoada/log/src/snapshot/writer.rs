//! Streaming snapshot writer.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use super::format::{self, CHUNK_BYTES, HEADER, Hash, META_BYTES_MAX, chunk_hash};
use super::store::{SnapshotRef, SnapshotStore};
use crate::disk::{DiskFile, OpenMode};

/// An unfinished snapshot file, removed on drop.
pub(super) struct PendingSnapshot {
    store: SnapshotStore,
    temp: PathBuf,
    file: Arc<dyn DiskFile>,
    pub(super) len: u64,
    chunks: Vec<Hash>,
    /// Set after a failed write. The file's content is then unknown, so nothing may be added.
    failed: bool,
    published: bool,
}

impl PendingSnapshot {
    pub(super) fn create(store: SnapshotStore, temp: PathBuf) -> io::Result<Self> {
        let file = store.0.disk.open(&temp, OpenMode::Create)?;
        let body = Self {
            store,
            temp,
            file,
            len: 0,
            chunks: Vec::new(),
            failed: false,
            published: false,
        };
        body.file.write_at(0, &format::header())?;
        Ok(body)
    }

    /// Adds a chunk whose hash is already known. Only the last chunk may be shorter than [`CHUNK_BYTES`].
    pub(super) fn push(&mut self, data: &[u8], hash: Hash) -> io::Result<()> {
        if self.failed {
            return Err(io::Error::other("an earlier write of this snapshot failed"));
        }
        if self.chunks.len() >= u32::MAX as usize {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                "the snapshot has too many chunks",
            ));
        }
        let written = self.file.write_at(HEADER as u64 + self.len, data);
        self.failed = written.is_err();
        written?;
        self.len += data.len() as u64;
        self.chunks.push(hash);
        Ok(())
    }

    pub(super) fn root(&self, meta: &[u8]) -> Hash {
        format::root_hash(self.len, &self.chunks, meta)
    }

    pub(super) fn finish(mut self, meta: &[u8], position: u64) -> io::Result<SnapshotRef> {
        if self.failed {
            return Err(io::Error::other("an earlier write of this snapshot failed"));
        }
        if meta.len() > META_BYTES_MAX {
            let what = format!(
                "{} bytes of snapshot metadata, at most {META_BYTES_MAX} are allowed",
                meta.len()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        let root = self.root(meta);
        let ending = format::ending(self.len, &self.chunks, meta, &root);
        self.file.write_at(HEADER as u64 + self.len, &ending)?;
        self.file.sync_data()?;
        let (snapshot, is_new) = self
            .store
            .publish(&self.temp, self.len, root, meta.to_vec(), position)?;
        self.published = is_new;
        Ok(snapshot)
    }
}

impl Drop for PendingSnapshot {
    fn drop(&mut self) {
        // If this fails, the file is removed when the store is next opened.
        if !self.published
            && let Err(error) = self.store.0.disk.remove(&self.temp)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.temp.display(), %error, "failed to remove an unfinished snapshot");
        }
    }
}

/// Accepts a snapshot's data through [`Write`].
pub struct SnapshotWriter {
    body: PendingSnapshot,
    buffer: Vec<u8>,
}

impl SnapshotWriter {
    pub(super) fn new(body: PendingSnapshot) -> Self {
        Self {
            body,
            buffer: Vec::with_capacity(CHUNK_BYTES),
        }
    }

    /// Returns the number of data bytes accepted so far.
    pub fn bytes(&self) -> u64 {
        self.body.len + self.buffer.len() as u64
    }

    fn push_buffer(&mut self) -> io::Result<()> {
        let hash = chunk_hash(&self.buffer);
        self.body.push(&self.buffer, hash)?;
        self.buffer.clear();
        Ok(())
    }

    /// Fsyncs the file and publishes it as the newest snapshot, at log index `position`. If a snapshot at or beyond
    /// that index exists, returns that one and removes this one. `meta` is limited to [`META_BYTES_MAX`] bytes.
    pub fn finish(mut self, meta: &[u8], position: u64) -> io::Result<SnapshotRef> {
        if !self.buffer.is_empty() {
            self.push_buffer()?;
        }
        self.body.finish(meta, position)
    }
}

impl Write for SnapshotWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == CHUNK_BYTES {
            self.push_buffer()?;
        }
        let n = data.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&data[..n]);
        Ok(n)
    }

    /// Does nothing: a chunk is written when it is full, and [`finish`](SnapshotWriter::finish) fsyncs.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
