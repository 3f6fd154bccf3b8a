//! Snapshot reader. Every chunk is verified against its hash before any of its bytes are returned.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::format::{self, CHUNK_BYTES, HEADER, Hash, chunk_hash};
use super::store::{PruneGuard, SnapshotStore, snapshot_path};
use crate::disk::{DiskFile, OpenMode, read_exact_at};
use crate::error::DamagedSnapshot;

/// An open snapshot file.
pub(super) struct SnapshotFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    len: u64,
    chunks: Vec<Hash>,
    _pin: PruneGuard,
}

impl SnapshotFile {
    pub(super) fn open(store: &SnapshotStore, position: u64, hash: &Hash) -> io::Result<Self> {
        let pin = PruneGuard::new(store, position);
        let path = snapshot_path(&store.0.dir, position);
        let file = store.0.disk.open(&path, OpenMode::Read)?;
        let index =
            format::read_index(&*file, &path).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        if index.root != *hash {
            let what = format!("snapshot {} does not have the requested hash", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        Ok(Self {
            path,
            file,
            len: index.len,
            chunks: index.chunks,
            _pin: pin,
        })
    }

    fn chunk(&self, number: usize) -> io::Result<Option<Chunk>> {
        let Some(hash) = self.chunks.get(number) else {
            return Ok(None);
        };
        let offset = number as u64 * CHUNK_BYTES as u64;
        let mut data = vec![0; (self.len - offset).min(CHUNK_BYTES as u64) as usize];
        read_exact_at(&*self.file, HEADER as u64 + offset, &mut data)?;
        if chunk_hash(&data) != *hash {
            let damaged = DamagedSnapshot {
                path: self.path.clone(),
                offset,
            };
            return Err(io::Error::new(io::ErrorKind::InvalidData, damaged));
        }
        Ok(Some(Chunk {
            offset,
            data: data.into(),
            hash: *hash,
        }))
    }
}

/// A verified chunk of a snapshot, as sent to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Offset in the snapshot's data.
    pub offset: u64,
    /// The chunk's data: [`CHUNK_BYTES`] bytes, or fewer in the last chunk.
    pub data: Bytes,
    /// BLAKE3 hash of `data`.
    pub hash: Hash,
}

/// Iterates over the chunks of a snapshot; ends after the first error. A snapshot without data has none.
pub struct Chunks {
    source: SnapshotFile,
    number: usize,
}

impl Chunks {
    pub(super) fn new(source: SnapshotFile, from: u64) -> Self {
        let number = usize::try_from(from / CHUNK_BYTES as u64).unwrap_or(usize::MAX);
        Self { source, number }
    }

    /// Returns the hashes of all chunks of the snapshot.
    pub fn hashes(&self) -> &[Hash] {
        &self.source.chunks
    }
}

impl Iterator for Chunks {
    type Item = io::Result<Chunk>;

    fn next(&mut self) -> Option<Self::Item> {
        let chunk = self.source.chunk(self.number).transpose()?;
        self.number = if chunk.is_ok() { self.number + 1 } else { usize::MAX };
        Some(chunk)
    }
}

/// Reads a snapshot's data through [`Read`]. A chunk that does not match its hash gives an `InvalidData` error that
/// wraps a [`DamagedSnapshot`] with the offset.
pub struct SnapshotReader {
    source: SnapshotFile,
    number: usize,
    current: Bytes,
}

impl SnapshotReader {
    pub(super) fn new(source: SnapshotFile) -> Self {
        Self {
            source,
            number: 0,
            current: Bytes::new(),
        }
    }

    /// Returns the total length of the data.
    pub fn bytes(&self) -> u64 {
        self.source.len
    }
}

impl Read for SnapshotReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() && !buf.is_empty() {
            let Some(chunk) = self.source.chunk(self.number)? else {
                return Ok(0);
            };
            self.number += 1;
            self.current = chunk.data;
        }
        let n = buf.len().min(self.current.len());
        buf[..n].copy_from_slice(&self.current.split_to(n));
        Ok(n)
    }
}
