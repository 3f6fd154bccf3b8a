//! The packs that a relay shows, and their conversion between the two keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use rustic_core::repofile::{BlobType, MasterKey};
use rustic_core::{FileType, Id};

use super::{MESSAGE_BYTES_MAX, refusal};
use crate::error::Result;
use crate::pack::{self, Blob, Pack};
use crate::reader::Reader;
use crate::storage::{Storage, file_name, hash};
use crate::{cipher, index};

/// Maximum sizes of a client's blobs after decompression. A tree has all entries of a directory.
const TREE_BYTES_MAX: usize = 256 << 20;
const DATA_BYTES_MAX: usize = 32 << 20;

type BlobKey = (BlobType, Id);

/// The blobs that a client may read and refer to.
#[derive(Default)]
pub(super) struct Packs {
    /// The real packs with only those blobs, by the IDs that the client knows.
    shown: BTreeMap<Id, Pack>,
    blobs: BTreeSet<BlobKey>,
    /// The client's index of the packs that existed before it wrote any.
    pub index_files: BTreeMap<Id, Bytes>,
}

/// Returns the blobs below some trees, without the trees that are lost.
pub(super) fn reachable(reader: &Reader, mut trees: Vec<Id>) -> Result<BTreeSet<BlobKey>> {
    let mut blobs = BTreeSet::new();
    while let Some(id) = trees.pop() {
        if blobs.contains(&(BlobType::Tree, id)) {
            continue;
        }
        let Some(tree) = reader.tree_if_intact(id)? else {
            continue;
        };
        blobs.insert((BlobType::Tree, id));
        for node in tree.nodes {
            trees.extend(node.subtree.map(|tree| tree.into_inner()));
            let content = node.content.iter().flatten();
            blobs.extend(content.map(|id| (BlobType::Data, id.into_inner())));
        }
    }
    Ok(blobs)
}

impl Packs {
    /// Selects the blobs that `is_shown` accepts from the packs that are not `lost`.
    pub(crate) fn select(
        reader: &Reader,
        lost: &BTreeSet<Id>,
        is_shown: impl Fn(&BlobKey) -> bool,
        client_key: &MasterKey,
    ) -> Result<Self> {
        let mut packs = Self::default();
        for pack in reader.index.packs().filter(|pack| !lost.contains(&pack.id)) {
            let blobs = Vec::from_iter(
                pack.blobs
                    .iter()
                    .filter(|blob| is_shown(&(blob.kind, blob.id)))
                    .copied(),
            );
            if !blobs.is_empty() {
                packs.insert(pack.id, Pack { id: pack.id, blobs });
            }
        }
        let all = Vec::from_iter(packs.shown.values());
        let files =
            index::split(&all).map(|part| index::encode(client_key, part, None).map(|file| (hash(&file), file)));
        let files = files.collect::<Result<_>>()?;
        packs.index_files = files;
        Ok(packs)
    }

    pub(crate) fn insert(&mut self, shown_id: Id, pack: Pack) {
        self.blobs.extend(pack.blobs.iter().map(|blob| (blob.kind, blob.id)));
        self.shown.insert(shown_id, pack);
    }

    pub(crate) fn has(&self, kind: BlobType, id: Id) -> bool {
        self.blobs.contains(&(kind, id))
    }

    /// Returns the client's listing, given the sizes of the real packs.
    pub(crate) fn list(&self, sizes: &BTreeMap<Id, u64>) -> Vec<(Id, u64)> {
        let packs = self.shown.iter();
        Vec::from_iter(packs.filter_map(|(id, pack)| Some((*id, *sizes.get(&pack.id)?))))
    }

    /// Returns a range of a pack under the client's key. It has zeros in place of all but the intact blobs that are
    /// shown, and ends with the last of them.
    pub(crate) fn read(
        &self,
        storage: &dyn Storage,
        [real_key, client_key]: [&MasterKey; 2],
        id: Id,
        range: Range<usize>,
    ) -> Result<Option<Bytes>> {
        let Some(pack) = self.shown.get(&id) else {
            return Ok(None);
        };
        let pack_end = pack.blobs.last().map_or(0, |blob| blob.range().end);
        let range = range.start..range.end.min(pack_end);
        if range.len() >= MESSAGE_BYTES_MAX {
            return Err(refusal("a read of that size"));
        }
        let mut part = vec![0; range.len()];
        let overlaps = |blob: &Range<usize>| blob.start.max(range.start) < blob.end.min(range.end);
        let blobs = Vec::from_iter(pack.blobs.iter().map(Blob::range).filter(overlaps));
        let Some((first, last)) = blobs.first().zip(blobs.last()) else {
            return Ok(Some(part.into()));
        };
        let Some(stored) = storage.read(&file_name(FileType::Pack, &pack.id), Some(first.start..last.end))? else {
            return Ok(None);
        };
        for blob in &blobs {
            let sealed = stored.get(blob.start - first.start..blob.end - first.start);
            if let Some(converted) = sealed.and_then(|sealed| cipher::convert(real_key, client_key, sealed)) {
                let start = blob.start.max(range.start);
                let end = blob.end.min(range.end);
                part[start - range.start..end - range.start]
                    .copy_from_slice(&converted[start - blob.start..end - blob.start]);
            }
        }
        Ok(Some(part.into()))
    }
}

/// Returns a client's pack under the real key, with new nonces. Fails unless each blob has the content that its ID names,
/// because the backups of others may come to rely on it.
pub(super) fn accept(
    [real_key, client_key]: [&MasterKey; 2],
    content: &[u8],
    allows_compression: bool,
) -> Result<(Pack, Bytes)> {
    let invalid = || refusal("an invalid pack");
    let blobs = pack::parse_header(client_key, content, content.len() as u64).ok_or_else(invalid)?;
    let kind = blobs.first().ok_or_else(invalid)?.kind;
    let plain_bytes_max = match kind {
        BlobType::Tree => TREE_BYTES_MAX,
        BlobType::Data => DATA_BYTES_MAX,
    };
    let mut converted = Vec::with_capacity(content.len());
    for blob in &blobs {
        let is_valid = blob.kind == kind
            && (allows_compression || blob.uncompressed_length.is_none())
            && blob.plain_bytes() <= plain_bytes_max
            && blob.open(client_key, content, 0).is_some();
        let sealed = content.get(blob.range()).filter(|_| is_valid);
        let plain = sealed.and_then(|sealed| cipher::open(client_key, sealed));
        converted.extend_from_slice(&cipher::seal(real_key, &plain.ok_or_else(invalid)?)?);
    }
    pack::repack(real_key, &converted, &blobs)
}
