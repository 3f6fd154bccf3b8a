//! Verified reads of trees and file content. Neighbouring blobs are read together, and several packs at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use foundation::ordered::Order;
use parking_lot::Mutex;
use rustic_core::repofile::{BlobType, MasterKey, Node, Tree};
use rustic_core::{FileType, Id};

use crate::error::{Error, Result};
use crate::index::Index;
use crate::metadata::DEPTH_MAX;
use crate::pack::Blob;
use crate::parallel;
use crate::storage::{Storage, file_name};
use crate::windows::Windows;

/// Maximum length of one request, unless a single blob is longer.
const REQUEST_BYTES_MAX: usize = 10 << 20;
/// Maximum size of a request's content. One thread decodes it, and a well compressed pack can hold most of a backup.
const REQUEST_PLAIN_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;
/// Maximum length of the unwanted data between two blobs of a request, as in restic.
const GAP_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Reader {
    storage: Arc<dyn Storage>,
    key: MasterKey,
    pub index: Index,
    windows: Arc<Windows>,
    /// The packs in which a blob was damaged or absent.
    damaged: Mutex<BTreeSet<Id>>,
}

/// One read of a pack.
struct Request<'a> {
    pack: Id,
    range: Range<usize>,
    blobs: Vec<&'a Blob>,
    plain_bytes: usize,
}

impl Reader {
    /// Returns a reader with an empty index.
    pub(crate) fn new(storage: &Arc<dyn Storage>, key: &MasterKey) -> Self {
        Self {
            storage: storage.clone(),
            key: key.clone(),
            index: Index::default(),
            windows: Windows::new(storage),
            damaged: Mutex::default(),
        }
    }

    pub(crate) fn damaged_packs(&self) -> BTreeSet<Id> {
        self.damaged.lock().clone()
    }

    /// Returns the error for a blob without an intact copy.
    pub(crate) fn loss(&self, kind: BlobType, id: Id) -> Error {
        Error::Format(match self.index.copies(kind, id).next() {
            Some((pack, _)) => format!("{} is missing or damaged", file_name(FileType::Pack, &pack)),
            None => format!("the index lacks the blob {id}"),
        })
    }

    /// Returns the copies of a blob, beginning with those in packs that have not failed.
    fn copies(&self, kind: BlobType, id: Id) -> std::vec::IntoIter<(Id, &Blob)> {
        let damaged = self.damaged.lock();
        let mut copies = Vec::from_iter(self.index.copies(kind, id));
        copies.order_by_key(|copy| damaged.contains(&copy.0));
        copies.into_iter()
    }

    /// Reads each copy of a blob by itself, until one is intact.
    fn read_any_copy(&self, kind: BlobType, id: Id) -> Result<Option<Vec<u8>>> {
        for (pack, blob) in self.copies(kind, id) {
            let part = self
                .storage
                .read(&file_name(FileType::Pack, &pack), Some(blob.range()))?;
            if let Some(plain) = part.and_then(|part| blob.open(&self.key, &part, blob.range().start)) {
                return Ok(Some(plain));
            }
            self.damaged.lock().insert(pack);
        }
        Ok(None)
    }

    pub(crate) fn prefetch_trees(&self, ids: impl Iterator<Item = Id>) -> Result<()> {
        let copies = ids.filter_map(|id| self.copies(BlobType::Tree, id).next());
        match self.windows.prefetch(copies.map(|(pack, blob)| (pack, blob.range()))) {
            // A disk's error matters only if the tree is needed, and is reported then.
            Err(Error::Storage(_)) if !self.storage.is_remote() => Ok(()),
            result => result,
        }
    }

    /// Returns a tree, or `None` if it is lost. Reads its subtrees ahead.
    pub(crate) fn tree_if_intact(&self, id: Id) -> Result<Option<Tree>> {
        let Some((pack, blob)) = self.copies(BlobType::Tree, id).next() else {
            return Ok(None);
        };
        let part = self.windows.read(pack, blob.range())?;
        let plain = match blob.open(&self.key, &part, blob.range().start) {
            None => self.read_any_copy(BlobType::Tree, id)?,
            plain => plain,
        };
        let tree = plain.and_then(|plain| serde_json::from_slice::<Tree>(&plain).ok());
        if let Some(tree) = &tree {
            self.prefetch_trees(tree.nodes.iter().filter_map(|node| Some(node.subtree?.into_inner())))?;
        }
        Ok(tree)
    }

    pub(crate) fn tree(&self, id: Id) -> Result<Tree> {
        self.tree_if_intact(id)?.ok_or_else(|| self.loss(BlobType::Tree, id))
    }

    /// Calls `visit` for every node below a tree.
    pub(crate) fn walk(&self, root: Id, visit: &mut dyn FnMut(&Node) -> Result<()>) -> Result<()> {
        let mut pending = vec![(root, 0)];
        while let Some((id, depth)) = pending.pop() {
            // The trees above the directory that was backed up count too.
            if depth > 2 * DEPTH_MAX {
                return Err(Error::Format("too many nested directories".to_owned()));
            }
            for node in self.tree(id)?.nodes.iter().rev() {
                visit(node)?;
                if node.is_dir() {
                    pending.push((subtree(node)?, depth + 1));
                }
            }
        }
        Ok(())
    }

    /// Returns the length of a blob of file content.
    pub(crate) fn data_bytes(&self, id: Id) -> Result<u64> {
        let copy = self.index.copies(BlobType::Data, id).next();
        copy.map(|(_, blob)| blob.plain_bytes() as u64)
            .ok_or_else(|| self.loss(BlobType::Data, id))
    }

    /// Passes each of these blobs of file content to `receive` once, or `None` if it is lost. Packs are started in the
    /// order in which `ids` first needs them.
    pub(crate) fn read_data(
        &self,
        ids: impl Iterator<Item = Id>,
        receive: &(dyn Fn(Id, Option<&[u8]>) -> Result<()> + Sync),
    ) -> Result<()> {
        let mut ranks = BTreeMap::new();
        let mut wanted = BTreeMap::new();
        for id in ids {
            let Some((pack, blob)) = self.index.copies(BlobType::Data, id).next() else {
                receive(id, None)?;
                continue;
            };
            let next = ranks.len();
            wanted.insert((*ranks.entry(pack).or_insert(next), blob.offset, id), (pack, blob));
        }
        let requests = coalesce(wanted.into_values());
        let workers = parallel::workers_for(requests.iter().map(|request| request.range.len() as u64));
        let read = |request: &Request<'_>| {
            let name = file_name(FileType::Pack, &request.pack);
            let part = self.storage.read(&name, Some(request.range.clone()))?;
            let part = part.unwrap_or_default();
            for blob in &request.blobs {
                let plain = match blob.open(&self.key, &part, request.range.start) {
                    None => self.read_any_copy(BlobType::Data, blob.id)?,
                    plain => plain,
                };
                receive(blob.id, plain.as_deref())?;
            }
            Ok(())
        };
        parallel::map(&requests, workers, read).map(drop)
    }
}

/// Joins neighbours into requests. The blobs of a pack must be together, in the order of their offsets.
fn coalesce<'a>(blobs: impl Iterator<Item = (Id, &'a Blob)>) -> Vec<Request<'a>> {
    let mut requests = Vec::<Request<'a>>::new();
    for (pack, blob) in blobs {
        let range = blob.range();
        match requests.last_mut() {
            Some(last)
                if last.pack == pack
                    && range.start <= last.range.end + GAP_BYTES_MAX
                    && range.end <= last.range.start + REQUEST_BYTES_MAX
                    && last.plain_bytes + blob.plain_bytes() <= REQUEST_PLAIN_BYTES_MAX =>
            {
                last.range.end = last.range.end.max(range.end);
                last.blobs.push(blob);
                last.plain_bytes += blob.plain_bytes();
            }
            _ => requests.push(Request {
                pack,
                range,
                blobs: vec![blob],
                plain_bytes: blob.plain_bytes(),
            }),
        }
    }
    requests
}

pub(crate) fn subtree(node: &Node) -> Result<Id> {
    node.subtree
        .map(|tree| tree.into_inner())
        .ok_or_else(|| Error::Format(format!("the directory {:?} has no tree", node.name)))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    #[test]
    fn well_compressed_pack_is_read_in_several_requests() {
        let blobs_per_request = |plain_bytes: u32| {
            let blobs = [0, 1, 2, 3, 4].map(|position| Blob {
                id: Id::default(),
                kind: BlobType::Data,
                offset: position * 1000,
                length: 1000,
                uncompressed_length: NonZeroU32::new(plain_bytes),
            });
            let requests = coalesce(blobs.iter().map(|blob| (Id::default(), blob)));
            Vec::from_iter(requests.iter().map(|request| request.blobs.len()))
        };
        assert_eq!(blobs_per_request(2000), [5]);
        assert_eq!(blobs_per_request(8 << 20), [2, 2, 1]);
    }
}
