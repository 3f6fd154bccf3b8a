//! Check of a repository: its structure, and the content of a share of its packs.

use std::collections::{BTreeMap, BTreeSet};

use rustic_core::repofile::{BlobType, KeyFile};
use rustic_core::{FileType, Id};
use serde::Serialize;

use crate::error::{Error, Result};
use crate::metadata::DEPTH_MAX;
use crate::pack::{self, Pack};
use crate::parallel;
use crate::reader::Reader;
use crate::repository::Repository;
use crate::storage::{file_name, hash, hex};
use crate::windows::PREFETCH_MAX;

/// A part is chosen by the first byte of a pack's ID.
const PARTS_MAX: u32 = 256;

/// The packs that a check reads whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadData {
    /// None. Only the trees are read, so damage inside file content goes unnoticed.
    #[default]
    None,
    /// Part `number` of `of`, as with `restic check --read-data-subset`. Parts 1 to `of` together cover every pack.
    Part {
        number: u32,
        /// At most 256.
        of: u32,
    },
    All,
}

impl ReadData {
    fn includes(self, pack: &Id) -> bool {
        match self {
            Self::None => false,
            Self::Part { number, of } => pack.as_u32() % PARTS_MAX % of + 1 == number,
            Self::All => true,
        }
    }
}

/// Settings of [`Repository::check`].
#[derive(Clone, Debug, Default)]
pub struct CheckOptions {
    pub read_data: ReadData,
}

impl CheckOptions {
    pub fn new(read_data: ReadData) -> Self {
        Self { read_data }
    }
}

/// The scope and the findings of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CheckReport {
    /// Number of snapshots whose trees were read, and whose blobs were looked up.
    pub snapshots: u64,
    /// Number of packs in the index. The size of each was compared with its file's.
    pub packs: u64,
    pub pack_bytes: u64,
    /// Number of packs that were read and verified whole. The file content in the others was not read.
    pub read_packs: u64,
    pub read_bytes: u64,
    /// Number of packs outside the index, which were not read. A running or failed backup leaves such packs.
    pub unindexed_packs: u64,
    /// Paths of the packs that are in the index, but not in the repository.
    pub missing_packs: Vec<String>,
    /// Paths of the packs with the wrong size or content.
    pub damaged_packs: Vec<String>,
    /// Errors of the packs that the disk failed to read. A repair drops such a pack only once its file is removed.
    pub unreadable_packs: Vec<String>,
    /// Paths of the damaged key, index and snapshot files.
    pub damaged_files: Vec<String>,
    /// Full IDs of the snapshots that cannot be restored whole.
    pub damaged_snapshots: Vec<String>,
}

impl CheckReport {
    /// Returns true if the check found no damage. That says nothing about the packs that it did not read.
    pub fn is_intact(&self) -> bool {
        self.missing_packs.is_empty()
            && self.damaged_packs.is_empty()
            && self.unreadable_packs.is_empty()
            && self.damaged_files.is_empty()
            && self.damaged_snapshots.is_empty()
    }
}

impl Repository {
    /// Verifies the keys, the index, every snapshot's trees and references, and the packs that `options` selects.
    /// Damage is not an error, but part of the report. Backups can run meanwhile, and prunes cannot.
    pub fn check(&self, options: &CheckOptions) -> Result<CheckReport> {
        if let ReadData::Part { number, of } = options.read_data
            && !(1 <= number && number <= of && of <= PARTS_MAX)
        {
            return Err(Error::InvalidInput(
                "invalid part of the data: use N/M, with N from 1 to M, and M up to 256",
            ));
        }
        let lock = self.lock_unless_read_only()?;
        self.confirm_identity()?;
        let mut report = CheckReport {
            damaged_files: self.damaged_keys()?,
            ..CheckReport::default()
        };
        // A backup writes packs, then their index, and then its snapshot. The reverse order sees no half of one.
        let mut roots = Vec::new();
        for (id, snapshot) in self.read_snapshots()? {
            match snapshot {
                Ok(snapshot) => roots.push((id, snapshot.tree.into_inner())),
                Err(_) => {
                    report.damaged_files.push(file_name(FileType::Snapshot, &id));
                    report.damaged_snapshots.push(hex(&id));
                }
            }
        }
        let reader = self.reader()?;
        let damaged = reader.index.damaged.iter();
        report
            .damaged_files
            .extend(damaged.map(|id| file_name(FileType::Index, id)));
        let mut checker = Checker {
            reader: &reader,
            sizes: self.pack_sizes()?,
            lost_blobs: BTreeSet::new(),
            damaged_packs: BTreeSet::new(),
            trees: BTreeMap::new(),
        };
        checker.check_packs(self, options.read_data, &mut report)?;
        for roots in roots.chunks(PREFETCH_MAX) {
            reader.prefetch_trees(roots.iter().map(|root| root.1))?;
            for (id, tree) in roots {
                report.snapshots += 1;
                if !checker.is_whole(*tree, 0)? {
                    report.damaged_snapshots.push(hex(id));
                }
            }
        }
        // Without the lock, a prune could have caused the findings.
        if let Some(lock) = &lock {
            lock.lease.check()?;
        }
        let mut damaged = checker.damaged_packs;
        damaged.extend(
            reader
                .damaged_packs()
                .iter()
                .filter(|id| checker.sizes.contains_key(id)),
        );
        report.damaged_packs = Vec::from_iter(damaged.iter().map(|id| file_name(FileType::Pack, id)));
        self.suspects.lock().extend(damaged);
        Ok(report)
    }

    /// Returns those of these snapshots that lack a tree, an index entry or a pack. It reads no file content.
    pub fn damaged_among(&self, ids: &[String]) -> Result<BTreeSet<String>> {
        // As in `peek_at_snapshot`, the lock only tells damage from the effect of a prune.
        if self.find_damaged(ids)?.is_empty() {
            return Ok(BTreeSet::new());
        }
        let _lock = self.lock_if_possible()?;
        self.find_damaged(ids)
    }

    fn find_damaged(&self, ids: &[String]) -> Result<BTreeSet<String>> {
        let find = |id: &String| match self.find(id) {
            Ok(snapshot) => Ok(Some(snapshot.tree.into_inner())),
            Err(Error::Format(_) | Error::NoSnapshot { .. }) => Ok(None),
            Err(error) => Err(error),
        };
        // A snapshot is written last, so the index and the packs of one that the caller knows exist already.
        let data = || parallel::join(|| self.reader(), || self.pack_sizes());
        let (roots, (reader, sizes)) = parallel::join(|| parallel::map(ids, parallel::REQUESTS_MAX, find), data)?;
        let mut checker = Checker {
            reader: &reader,
            sizes,
            lost_blobs: BTreeSet::new(),
            damaged_packs: BTreeSet::new(),
            trees: BTreeMap::new(),
        };
        let mut damaged = BTreeSet::new();
        for (id, root) in ids.iter().zip(roots) {
            let is_whole = root.map_or(Ok(false), |root| checker.is_whole(root, 0))?;
            if !is_whole {
                damaged.insert(id.clone());
            }
        }
        Ok(damaged)
    }

    fn damaged_keys(&self) -> Result<Vec<String>> {
        let keys = self.storage.list(FileType::Key.dirname())?;
        if keys.is_empty() {
            return Err(Error::NoRepository {
                location: self.storage.location(),
            });
        }
        let damaged = parallel::map(&keys, parallel::REQUESTS_MAX, |(id, _)| {
            let name = file_name(FileType::Key, id);
            let is_damaged = |key: bytes::Bytes| hash(&key) != *id || serde_json::from_slice::<KeyFile>(&key).is_err();
            Ok(self.storage.read(&name, None)?.is_some_and(is_damaged).then_some(name))
        })?;
        Ok(damaged.into_iter().flatten().collect())
    }
}

/// The result of reading one pack.
enum Verdict {
    Intact,
    /// The offsets of its lost blobs.
    Damaged(Vec<u32>),
    Missing,
    Unreadable(String),
}

struct Checker<'a> {
    reader: &'a Reader,
    /// The sizes of the packs that exist and can be read.
    sizes: BTreeMap<Id, u64>,
    /// Packs and offsets.
    lost_blobs: BTreeSet<(Id, u32)>,
    damaged_packs: BTreeSet<Id>,
    /// Whether each visited tree is whole.
    trees: BTreeMap<Id, bool>,
}

impl Checker<'_> {
    fn check_packs(&mut self, repository: &Repository, share: ReadData, report: &mut CheckReport) -> Result<()> {
        let packs = BTreeMap::from_iter(self.reader.index.packs().map(|pack| (pack.id, pack)));
        report.packs = packs.len() as u64;
        report.pack_bytes = packs.values().map(|pack| pack.bytes()).sum();
        report.unindexed_packs = self.sizes.keys().filter(|id| !packs.contains_key(id)).count() as u64;
        let mut selected = Vec::new();
        for pack in packs.into_values() {
            let Some(bytes) = self.sizes.get(&pack.id) else {
                report.missing_packs.push(pack.name());
                continue;
            };
            if *bytes != pack.bytes() {
                self.damaged_packs.insert(pack.id);
            }
            if share.includes(&pack.id) {
                selected.push((pack, *bytes));
            }
        }
        let workers = parallel::workers_for(selected.iter().map(|pack| pack.1));
        let verdicts = parallel::map(&selected, workers, |(pack, _)| match read_pack(repository, pack)? {
            // The fault may have been in the transfer.
            Verdict::Damaged(_) => read_pack(repository, pack),
            verdict => Ok(verdict),
        })?;
        for ((pack, bytes), verdict) in selected.into_iter().zip(verdicts) {
            match verdict {
                Verdict::Intact => {}
                Verdict::Damaged(offsets) => {
                    self.damaged_packs.insert(pack.id);
                    self.lost_blobs.extend(offsets.iter().map(|offset| (pack.id, *offset)));
                }
                Verdict::Missing => {
                    self.sizes.remove(&pack.id);
                    report.missing_packs.push(pack.name());
                    continue;
                }
                Verdict::Unreadable(error) => {
                    self.sizes.remove(&pack.id);
                    report.unreadable_packs.push(error);
                    continue;
                }
            }
            report.read_packs += 1;
            report.read_bytes += bytes;
        }
        Ok(())
    }

    fn has_blob(&self, kind: BlobType, id: Id) -> bool {
        self.reader.index.copies(kind, id).any(|(pack, blob)| {
            blob.is_within(self.sizes.get(&pack)) && !self.lost_blobs.contains(&(pack, blob.offset))
        })
    }

    /// Returns whether nothing below a tree is known to be lost. It goes on after a loss, to find every damaged tree.
    fn is_whole(&mut self, id: Id, depth: usize) -> Result<bool> {
        if let Some(is_whole) = self.trees.get(&id) {
            return Ok(*is_whole);
        }
        if depth > 2 * DEPTH_MAX || !self.has_blob(BlobType::Tree, id) {
            return Ok(false);
        }
        let tree = self.reader.tree_if_intact(id)?;
        let mut is_whole = tree.is_some();
        for node in tree.into_iter().flat_map(|tree| tree.nodes) {
            let mut content = node.content.iter().flatten();
            is_whole &= content.all(|blob| self.has_blob(BlobType::Data, blob.into_inner()));
            is_whole &= match node.subtree {
                Some(subtree) => self.is_whole(subtree.into_inner(), depth + 1)?,
                None => !node.is_dir(),
            };
        }
        self.trees.insert(id, is_whole);
        Ok(is_whole)
    }
}

fn read_pack(repository: &Repository, pack: &Pack) -> Result<Verdict> {
    let content = match repository.storage.read(&pack.name(), None) {
        Ok(Some(content)) => content,
        Ok(None) => return Ok(Verdict::Missing),
        // A bad sector must not hide the state of the other packs.
        Err(Error::Storage(error)) if !repository.storage.is_remote() => return Ok(Verdict::Unreadable(error)),
        Err(error) => return Err(error),
    };
    let key = &repository.key;
    let lost = pack.blobs.iter().filter(|blob| blob.open(key, &content, 0).is_none());
    let lost = Vec::from_iter(lost.map(|blob| blob.offset));
    let header = pack::parse_header(key, &content, content.len() as u64);
    if lost.is_empty() && hash(&content) == pack.id && header.as_ref() == Some(&pack.blobs) {
        return Ok(Verdict::Intact);
    }
    Ok(Verdict::Damaged(lost))
}
