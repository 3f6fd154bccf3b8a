//! Repair of the index, as by `restic repair index` and `restic repair packs`.
//!
//! New files are written before old ones are removed, so an interrupted repair loses nothing and can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rustic_core::{FileType, Id};
use serde::Serialize;

use crate::error::{Error, Result};
use crate::index::{self, Index};
use crate::lock::Lock;
use crate::pack::{self, Blob, Pack};
use crate::parallel;
use crate::repository::Repository;
use crate::storage::{file_name, hash};

/// Length of the end of a pack that is read in the hope that it has the whole header.
const TAIL_BYTES: u64 = 64 << 10;

/// The changes that a repair made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RepairReport {
    /// Number of packs that the index lacked or described wrongly. Of those that it lacked, only the header was read.
    pub added_packs: u64,
    /// Paths of the missing packs that were dropped from the index.
    pub missing_packs: Vec<String>,
    /// Paths of the damaged packs that were dropped from the index.
    pub damaged_packs: Vec<String>,
    /// Number of intact blobs that were copied from damaged packs to new ones.
    pub salvaged_blobs: u64,
    /// Number of blobs of the dropped packs that have no other copy. A backup of the same data stores them again.
    pub lost_blobs: u64,
    /// Paths of the damaged index files that were removed.
    pub damaged_index_files: Vec<String>,
}

impl RepairReport {
    /// Returns true if there was nothing to repair.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The state of a pack whose entry in the index is absent or in doubt.
enum Finding {
    /// The entry is right, or the pack is neither in the index nor usable.
    Unchanged,
    /// The pack needs this entry.
    Described(Pack),
    Missing,
    Damaged {
        salvaged: Option<Pack>,
        has_header: bool,
    },
}

impl Repository {
    /// Makes the index agree with the packs, so that the next backup stores lost data again. It also replaces the packs
    /// that a check, verification or restore through this value found damaged, and keeps their intact blobs.
    ///
    /// It needs the exclusive lock. Snapshots stay as they are: check again to learn which are still damaged.
    pub fn repair_index(&self) -> Result<RepairReport> {
        self.repair(self.lock_wait)
    }

    pub(crate) fn repair(&self, lock_wait: Duration) -> Result<RepairReport> {
        let lock = self.lock_for_rewrite(lock_wait)?;
        let mut index = Index::default();
        index.update(&*self.storage, &self.key)?;
        let sizes = self.pack_sizes()?;
        let suspects = self.suspects.lock().clone();
        let mut doubtful = BTreeMap::<Id, Vec<&Pack>>::from_iter(sizes.keys().map(|id| (*id, Vec::new())));
        for pack in index.packs() {
            doubtful.entry(pack.id).or_default().push(pack);
        }
        doubtful.retain(|id, entries| {
            entries.is_empty()
                || suspects.contains(id)
                || entries.iter().any(|pack| sizes.get(id) != Some(&pack.bytes()))
        });
        let doubtful = Vec::from_iter(doubtful);
        let workers = parallel::workers_for(doubtful.iter().filter_map(|(id, _)| sizes.get(id).copied()));
        let findings = parallel::map(&doubtful, workers, |(id, entries)| match sizes.get(id) {
            Some(bytes) if entries.is_empty() && !suspects.contains(id) => self.read_header(*id, *bytes),
            bytes => self.examine(*id, entries, bytes.is_some()),
        })?;

        let mut report = RepairReport::default();
        let mut added = Vec::new();
        let mut dropped = BTreeSet::new();
        let mut obsolete = Vec::new();
        for ((id, _), finding) in doubtful.iter().zip(findings) {
            let name = file_name(FileType::Pack, id);
            match finding {
                Finding::Unchanged => continue,
                Finding::Described(pack) => {
                    report.added_packs += 1;
                    added.push(pack);
                }
                Finding::Missing => report.missing_packs.push(name),
                Finding::Damaged { salvaged, has_header } => {
                    report.salvaged_blobs += salvaged.as_ref().map_or(0, |pack| pack.blobs.len() as u64);
                    added.extend(salvaged);
                    // The next repair would add it again. One without a header is left to a prune.
                    if has_header {
                        obsolete.push(name.clone());
                    }
                    report.damaged_packs.push(name);
                }
            }
            dropped.insert(*id);
        }
        report.lost_blobs = count_lost(&index, &dropped, &added);
        report.damaged_index_files = Vec::from_iter(index.damaged.iter().map(|id| file_name(FileType::Index, id)));
        self.replace_index(&lock, &index, &dropped, &added)?;
        for name in obsolete {
            lock.lease.remove(&name)?;
        }
        self.suspects.lock().retain(|id| !suspects.contains(id));
        Ok(report)
    }

    /// Replaces the index files that are damaged or name a dropped pack.
    fn replace_index(&self, lock: &Lock, index: &Index, dropped: &BTreeSet<Id>, added: &[Pack]) -> Result<()> {
        let mut kept = Vec::from_iter(added);
        let mut replaced = index.damaged.clone();
        for (id, packs) in index.files() {
            if packs.iter().any(|pack| dropped.contains(&pack.id)) {
                kept.extend(packs.iter().filter(|pack| !dropped.contains(&pack.id)));
                replaced.push(id);
            }
        }
        for packs in index::split(&kept) {
            let content = index::encode(&self.key, packs, None)?;
            lock.lease.check()?;
            self.storage
                .write(&file_name(FileType::Index, &hash(&content)), content)?;
        }
        for id in replaced {
            lock.lease.remove(&file_name(FileType::Index, &id))?;
        }
        Ok(())
    }

    fn read_header(&self, id: Id, bytes: u64) -> Result<Finding> {
        let name = file_name(FileType::Pack, &id);
        let read_tail = |length: u64| {
            let range = bytes.saturating_sub(length) as usize..bytes as usize;
            self.storage.read(&name, Some(range))?.ok_or_else(|| vanished(&name))
        };
        if bytes == 0 {
            return Ok(Finding::Unchanged);
        }
        let mut tail = read_tail(TAIL_BYTES)?;
        if let Some(length) = pack::tail_bytes(&tail).filter(|length| *length > TAIL_BYTES) {
            tail = read_tail(length)?;
        }
        let blobs = pack::parse_header(&self.key, &tail, bytes);
        Ok(blobs.map_or(Finding::Unchanged, |blobs| Finding::Described(Pack { id, blobs })))
    }

    /// Reads a whole pack. If it is damaged, copies its intact blobs to a new one.
    fn examine(&self, id: Id, entries: &[&Pack], is_listed: bool) -> Result<Finding> {
        let name = file_name(FileType::Pack, &id);
        let content = match self.storage.read_verified(&name, &id)? {
            Some(content) => content,
            None if is_listed => return Err(vanished(&name)),
            None => return Ok(Finding::Missing),
        };
        let header = pack::parse_header(&self.key, &content, content.len() as u64);
        let mut intact = Vec::<Blob>::new();
        let mut seen = BTreeSet::new();
        for blob in header
            .iter()
            .flatten()
            .chain(entries.iter().flat_map(|pack| &pack.blobs))
        {
            if !seen.contains(&blob.offset) && blob.open(&self.key, &content, 0).is_some() {
                seen.insert(blob.offset);
                intact.push(*blob);
            }
        }
        if hash(&content) == id && header.as_ref() == Some(&intact) {
            if !entries.is_empty() && entries.iter().all(|pack| pack.blobs == intact) {
                return Ok(Finding::Unchanged);
            }
            return Ok(Finding::Described(Pack { id, blobs: intact }));
        }
        let mut salvaged = None;
        if !intact.is_empty() {
            let (pack, content) = pack::repack(&self.key, &content, &intact)?;
            self.storage.write(&pack.name(), content)?;
            salvaged = Some(pack);
        }
        Ok(Finding::Damaged {
            salvaged,
            has_header: header.is_some(),
        })
    }
}

/// A proxy whose server is down can answer 404, which must not count as a loss.
fn vanished(name: &str) -> Error {
    Error::Storage(format!("{name} is listed, but cannot be read: try again later"))
}

fn count_lost(index: &Index, dropped: &BTreeSet<Id>, added: &[Pack]) -> u64 {
    let blobs = index.packs().filter(|pack| dropped.contains(&pack.id));
    let mut lost = BTreeSet::from_iter(blobs.flat_map(|pack| &pack.blobs).map(|blob| (blob.kind, blob.id)));
    for blob in added.iter().flat_map(|pack| &pack.blobs) {
        lost.remove(&(blob.kind, blob.id));
    }
    lost.retain(|(kind, id)| index.copies(*kind, *id).all(|(pack, _)| dropped.contains(&pack)));
    lost.len() as u64
}
