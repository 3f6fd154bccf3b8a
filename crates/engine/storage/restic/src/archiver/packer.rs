//! Deduplication, compression and encryption of a backup's blobs, and their storage in packs and index files.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustic_core::repofile::{BlobType, ConfigFile, SnapshotSummary};
use rustic_core::{FileType, Id};
use zstd::bulk::Compressor;

use crate::backup::Survey;
use crate::error::{Error, Failure, Result};
use crate::lock::Lease;
use crate::pack::{self, Blob, Pack};
use crate::repository::Repository;
use crate::storage::{file_name, hash};
use crate::uploads::Uploads;
use crate::{cipher, index};

/// Limits of a pack. It ends with the blob that reaches one.
const PACK_BLOBS_MAX: usize = 10_000;
const PACK_BYTES_MAX: u64 = 128 << 20;
/// Longest time between two index files. The next backup finds the data of an interrupted one only through them.
const INDEX_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// A pack that is being filled.
struct OpenPack {
    target_bytes: usize,
    content: Vec<u8>,
    blobs: Vec<Blob>,
}

impl OpenPack {
    /// The size follows the configuration as in rustic_core, whose prune rewrites packs that are far from it.
    fn new(config: &ConfigFile, survey: &Survey, kind: BlobType) -> Mutex<Self> {
        let (base, growth, limit) = config.packsize(kind);
        let packs = survey.reader.index.packs();
        let of_kind = packs.filter(|pack| pack.blobs.first().is_some_and(|blob| blob.kind == kind));
        let stored: u64 = of_kind.map(Pack::bytes).sum();
        let mut bytes = (u64::from(base) + stored.isqrt() * u64::from(growth)).min(limit.into());
        if kind == BlobType::Data && config.datapack_size.is_none() {
            // That gives restic's default, with which more uploads run at once.
            bytes /= 2;
        }
        Mutex::new(Self {
            target_bytes: bytes.min(PACK_BYTES_MAX) as usize,
            content: Vec::new(),
            blobs: Vec::new(),
        })
    }

    fn take(&mut self) -> (Vec<u8>, Vec<Blob>) {
        (std::mem::take(&mut self.content), std::mem::take(&mut self.blobs))
    }
}

/// The packs whose upload has started, and that no index file names yet.
struct Unindexed {
    packs: Vec<Pack>,
    since: Instant,
}

/// Stores the blobs of one run of the archiver, from any number of threads.
pub(crate) struct Packer<'a> {
    repository: &'a Repository,
    survey: &'a Survey,
    lease: &'a Lease,
    /// The bytes that packs may still take.
    room: &'a AtomicU64,
    /// The level of zstd, or `None` for no compression.
    level: Option<i32>,
    /// Unused contexts. Creating one takes longer than compressing a small file.
    compressors: Mutex<Vec<Compressor<'static>>>,
    /// The blobs that this run adds.
    claimed: Mutex<BTreeSet<(BlobType, Id)>>,
    data: Mutex<OpenPack>,
    trees: Mutex<OpenPack>,
    uploads: Uploads,
    unindexed: Mutex<Unindexed>,
    pub(super) summary: Mutex<SnapshotSummary>,
}

impl<'a> Packer<'a> {
    pub(crate) fn new(
        repository: &'a Repository,
        config: &ConfigFile,
        survey: &'a Survey,
        lease: &'a Lease,
        room: &'a AtomicU64,
        failure: &Failure,
    ) -> Result<Self> {
        Ok(Self {
            repository,
            survey,
            lease,
            room,
            level: config.zstd()?,
            compressors: Mutex::default(),
            claimed: Mutex::default(),
            data: OpenPack::new(config, survey, BlobType::Data),
            trees: OpenPack::new(config, survey, BlobType::Tree),
            uploads: Uploads::new(&repository.storage, failure),
            unindexed: Mutex::new(Unindexed {
                packs: Vec::new(),
                since: Instant::now(),
            }),
            summary: Mutex::default(),
        })
    }

    /// Returns true if the repository lacks the blob, but only to the first caller, which must [add](Self::add) it.
    pub(super) fn claim(&self, kind: BlobType, id: Id) -> bool {
        !self.survey.has(kind, id) && self.claimed.lock().insert((kind, id))
    }

    pub(super) fn add(&self, kind: BlobType, id: Id, plain: &[u8]) -> Result<()> {
        let verb = "store a blob";
        if plain.len() > cipher::PLAIN_BYTES_MAX {
            return Err(Error::system(verb, "a directory has too many entries"));
        }
        let key = &self.repository.key;
        let compressed = self.level.map(|level| self.compress(plain, level)).transpose();
        let compressed = compressed.map_err(|error| Error::system(verb, error))?;
        let sealed = cipher::seal(key, compressed.as_deref().unwrap_or(plain))?;
        let mut blob = Blob {
            id,
            kind,
            offset: 0,
            length: sealed.len() as u32,
            uncompressed_length: compressed.and(NonZeroU32::new(plain.len() as u32)),
        };
        // Later backups rely on the blob without reading it, so a fault of the memory must not get into it.
        if blob.decode(key, &sealed).as_deref() != Some(plain) {
            return Err(Error::system(verb, "it changed on its way: test this machine's memory"));
        }
        self.count(&blob);
        let mut open = match kind {
            BlobType::Data => self.data.lock(),
            BlobType::Tree => self.trees.lock(),
        };
        blob.offset = open.content.len() as u32;
        if open.blobs.is_empty() {
            // The last blob is rarely larger than the excess.
            let capacity = open.target_bytes + open.target_bytes / 2;
            open.content.reserve(capacity);
        }
        open.content.extend_from_slice(&sealed);
        open.blobs.push(blob);
        if open.content.len() < open.target_bytes && open.blobs.len() < PACK_BLOBS_MAX {
            return Ok(());
        }
        let (content, blobs) = open.take();
        // With both locks, only one full pack of each kind waits for the storage.
        let mut unindexed = self.unindexed.lock();
        drop(open);
        self.upload(&mut unindexed, content, blobs)?;
        let blobs: usize = unindexed.packs.iter().map(|pack| pack.blobs.len()).sum();
        if blobs >= index::FILE_BLOBS_MAX || unindexed.since.elapsed() >= INDEX_INTERVAL {
            self.write_index(&mut unindexed)?;
        }
        Ok(())
    }

    fn compress(&self, plain: &[u8], level: i32) -> std::io::Result<Vec<u8>> {
        let unused = self.compressors.lock().pop();
        let mut compressor = unused.map_or_else(|| Compressor::new(level), Ok)?;
        let compressed = compressor.compress(plain)?;
        self.compressors.lock().push(compressor);
        Ok(compressed)
    }

    fn count(&self, blob: &Blob) {
        let summary = &mut *self.summary.lock();
        let (blobs, plain, packed) = match blob.kind {
            BlobType::Data => (
                &mut summary.data_blobs,
                &mut summary.data_added_files,
                &mut summary.data_added_files_packed,
            ),
            BlobType::Tree => (
                &mut summary.tree_blobs,
                &mut summary.data_added_trees,
                &mut summary.data_added_trees_packed,
            ),
        };
        *blobs += 1;
        *plain += blob.plain_bytes() as u64;
        *packed += u64::from(blob.length);
        summary.data_added += blob.plain_bytes() as u64;
        summary.data_added_packed += u64::from(blob.length);
    }

    fn upload(&self, unindexed: &mut Unindexed, content: Vec<u8>, blobs: Vec<Blob>) -> Result<()> {
        let (pack, content) = pack::finish(&self.repository.key, content, blobs)?;
        let take = |left: u64| left.checked_sub(content.len() as u64);
        let taken = self.room.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take);
        taken.map_err(|_| Error::OverLimit)?;
        self.uploads.start(pack.name(), content)?;
        unindexed.packs.push(pack);
        Ok(())
    }

    /// Waits for the uploads, and names their packs in an index file. Nothing is written after a failure.
    fn write_index(&self, unindexed: &mut Unindexed) -> Result<()> {
        self.uploads.finish()?;
        if unindexed.packs.is_empty() {
            return Ok(());
        }
        let packs = Vec::from_iter(&unindexed.packs);
        let file = index::encode(&self.repository.key, &packs, self.level)?;
        self.lease.check()?;
        let name = file_name(FileType::Index, &hash(&file));
        self.repository.storage.write(&name, file)?;
        unindexed.packs.clear();
        unindexed.since = Instant::now();
        Ok(())
    }

    /// Stores the last packs and their index. Returns the summary of the run.
    pub(super) fn finish(&self) -> Result<SnapshotSummary> {
        let last = [&self.data, &self.trees].map(|open| open.lock().take());
        let mut unindexed = self.unindexed.lock();
        for (content, blobs) in last.into_iter().filter(|(_, blobs)| !blobs.is_empty()) {
            self.upload(&mut unindexed, content, blobs)?;
        }
        self.write_index(&mut unindexed)?;
        Ok(self.summary.lock().clone())
    }
}

/// No upload outlasts the lock of its backup.
impl Drop for Packer<'_> {
    fn drop(&mut self) {
        let _ = self.uploads.finish();
    }
}
