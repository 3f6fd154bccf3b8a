//! The index: the pack and the position of every blob. Unlike rustic_core's, it knows all copies of a blob, and loads
//! despite a damaged file.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use rustic_core::repofile::{BlobType, MasterKey};
use rustic_core::{FileType, Id};
use serde::Deserialize;

use crate::error::Result;
use crate::pack::{Blob, Pack};
use crate::storage::{Storage, file_name, hash};
use crate::{cipher, parallel};

/// Number of blobs after which an index file ends, as in restic.
pub(crate) const FILE_BLOBS_MAX: usize = 50_000;

#[derive(Deserialize)]
struct Document {
    packs: Option<Vec<Pack>>,
}

#[derive(Default)]
pub(crate) struct Index {
    /// The positions in `packs` that each intact file describes.
    files: BTreeMap<Id, Range<usize>>,
    /// The files that cannot be decrypted or parsed.
    pub damaged: Vec<Id>,
    packs: Vec<Pack>,
    /// The positions of a pack and of a blob in it, in the order of the blobs' kinds and IDs.
    sorted: Vec<(u32, u32)>,
}

impl Index {
    /// Loads the files that are new since the last call, or all if one has gone.
    pub(crate) fn update(&mut self, storage: &dyn Storage, key: &MasterKey) -> Result<()> {
        let mut listed = storage.list(FileType::Index.dirname())?;
        let names = BTreeSet::from_iter(listed.iter().map(|file| file.0));
        if !self.files.keys().all(|id| names.contains(id)) {
            *self = Self::default();
        }
        listed.retain(|(id, _)| !self.files.contains_key(id) && !self.damaged.contains(id));
        let loaded = parallel::map(&listed, parallel::REQUESTS_MAX, |(id, _)| {
            let content = storage.read_verified(&file_name(FileType::Index, id), id)?;
            Ok(content.map(|content| {
                let document = cipher::decrypt::<Document>(key, &content).filter(|_| hash(&content) == *id);
                (*id, document)
            }))
        })?;
        for (id, document) in loaded.into_iter().flatten() {
            match document {
                Some(document) => self.add(id, document.packs.unwrap_or_default()),
                None => self.damaged.push(id),
            }
        }
        let mut sorted = std::mem::take(&mut self.sorted);
        sorted.sort_by_key(|position| self.key(*position));
        self.sorted = sorted;
        Ok(())
    }

    fn add(&mut self, file: Id, packs: Vec<Pack>) {
        let start = self.packs.len();
        for mut pack in packs {
            pack.blobs.sort_unstable_by_key(|blob| blob.offset);
            pack.blobs.shrink_to_fit();
            let position = self.packs.len() as u32;
            self.sorted
                .extend((0..pack.blobs.len() as u32).map(|blob| (position, blob)));
            self.packs.push(pack);
        }
        self.files.insert(file, start..self.packs.len());
    }

    fn at(&self, (pack, blob): (u32, u32)) -> (Id, &Blob) {
        let pack = &self.packs[pack as usize];
        (pack.id, &pack.blobs[blob as usize])
    }

    fn key(&self, position: (u32, u32)) -> (BlobType, Id) {
        let blob = self.at(position).1;
        (blob.kind, blob.id)
    }

    /// Returns each copy of a blob, with the ID of its pack.
    pub(crate) fn copies(&self, kind: BlobType, id: Id) -> impl Iterator<Item = (Id, &Blob)> {
        let start = self.sorted.partition_point(|position| self.key(*position) < (kind, id));
        let copies = self.sorted[start..].iter().map(|position| self.at(*position));
        copies.take_while(move |(_, blob)| blob.kind == kind && blob.id == id)
    }

    /// Returns the entries of all files. Several can describe the same pack.
    pub(crate) fn packs(&self) -> impl Iterator<Item = &Pack> {
        self.packs.iter()
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = (Id, &[Pack])> {
        self.files.iter().map(|(id, range)| (*id, &self.packs[range.clone()]))
    }

    /// Returns the packs that are missing from `sizes`, or too short.
    pub(crate) fn lost_packs(&self, sizes: &BTreeMap<Id, u64>) -> BTreeSet<Id> {
        let is_lost = |pack: &&Pack| sizes.get(&pack.id).is_none_or(|bytes| *bytes < pack.bytes());
        self.packs().filter(is_lost).map(|pack| pack.id).collect()
    }
}

/// Returns an encrypted index file. `level` is that of zstd, if the repository allows compression.
pub(crate) fn encode(key: &MasterKey, packs: &[&Pack], level: Option<i32>) -> Result<Bytes> {
    cipher::encrypt_compressed(key, &BTreeMap::from([("packs", packs)]), level)
}

/// Divides packs among index files.
pub(crate) fn split<'a>(packs: &'a [&'a Pack]) -> impl Iterator<Item = &'a [&'a Pack]> {
    let mut blobs = 0;
    packs.split_inclusive(move |pack| {
        blobs += pack.blobs.len();
        let is_full = blobs >= FILE_BLOBS_MAX;
        if is_full {
            blobs = 0;
        }
        is_full
    })
}
