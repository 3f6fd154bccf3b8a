//! The interface to a repository's files, and their names.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use rustic_core::{FileType, Id};

use crate::error::Result;

pub(crate) const CONFIG: &str = "config";

/// Files by their paths below the repository's root. Writes are atomic and durable.
pub(crate) trait Storage: Send + Sync {
    fn location(&self) -> String;
    fn is_empty(&self) -> Result<bool>;
    /// Returns the ID and size of every file below `folder` that is named after an ID.
    fn list(&self, folder: &str) -> Result<Vec<(Id, u64)>>;
    /// Reads a file, or as much of `range` as it has. Returns `None` if it does not exist.
    fn read(&self, name: &str, range: Option<Range<usize>>) -> Result<Option<Bytes>>;
    fn write(&self, name: &str, content: Bytes) -> Result<()>;
    /// Creates the root, and writes a file in it unless the file exists.
    fn write_if_absent(&self, name: &str, content: Bytes) -> Result<()>;
    /// Removes a file, if it exists. Fails with `Error::DeletionRefused` if the storage protects it.
    fn remove(&self, name: &str) -> Result<()>;

    /// Writes a snapshot file. Returns the ID under which it is stored, and a warning of damage to the repository.
    fn write_snapshot(&self, id: Id, content: Bytes) -> Result<(Id, Option<String>)> {
        self.write(&file_name(FileType::Snapshot, &id), content)?;
        Ok((id, None))
    }

    /// Returns whether a file that was read whole is the one with this ID.
    fn has_id(&self, content: &[u8], id: &Id) -> bool {
        hash(content) == *id
    }

    /// As `remove`, but stops retrying after `timeout`.
    fn remove_within(&self, name: &str, _timeout: Duration) -> Result<()> {
        self.remove(name)
    }

    /// Removes the temporary files of killed writers.
    fn remove_leftovers(&self) -> Result<()> {
        Ok(())
    }

    /// Returns the free space, if the storage knows it.
    fn free_bytes(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    /// Returns whether every change is refused, so that no lock is tried.
    fn is_read_only(&self) -> bool {
        false
    }

    /// Returns whether requests cross a network, so that they are slow and their errors are not those of one file.
    fn is_remote(&self) -> bool {
        false
    }

    /// Returns whether a removal has left the data in place, as an old version.
    fn keeps_versions(&self) -> bool {
        false
    }

    /// Returns a view whose requests stop waiting once `is_cancelled` is set, or `None` if requests never wait.
    fn cancellable(&self, _is_cancelled: &Arc<AtomicBool>) -> Option<Arc<dyn Storage>> {
        None
    }

    /// Reads a file whose hash should be `id`. If it is not, reads it again, in case the transfer was at fault.
    fn read_verified(&self, name: &str, id: &Id) -> Result<Option<Bytes>> {
        match self.read(name, None)? {
            Some(content) if !self.has_id(&content, id) => self.read(name, None),
            content => Ok(content),
        }
    }

    fn exists(&self, name: &str) -> Result<bool> {
        Ok(self.read(name, None)?.is_some())
    }
}

/// Returns the size above which a file is not read whole.
pub(crate) fn bytes_max(name: &str) -> usize {
    match name.split_once('/') {
        Some(("data" | "index", _)) => 512 << 20,
        Some(("snapshots", _)) => 64 << 20,
        _ => 1 << 20,
    }
}

/// Returns the SHA-256 of `content`. Unlike the crate sha2, ring has assembly for processors without SHA instructions.
pub(crate) fn hash(content: &[u8]) -> Id {
    let mut id = [0; 32];
    id.copy_from_slice(digest(&SHA256, content).as_ref());
    Id::new(id)
}

/// Returns the whole ID, which `Display` shortens.
pub(crate) fn hex(id: &Id) -> String {
    id.to_hex().as_str().to_owned()
}

pub(crate) fn file_name(kind: FileType, id: &Id) -> String {
    let id = hex(id);
    match kind {
        FileType::Config => CONFIG.to_owned(),
        FileType::Pack => format!("data/{}/{id}", &id[..2]),
        _ => format!("{}/{id}", kind.dirname()),
    }
}
