//! Physical compaction of the history: deletes old versions from disk in bounded steps.

use std::sync::atomic::Ordering;
use std::time::Duration;

use fjall::Readable;

use super::HistoryError;
use super::disk::{HistoryDb, ROWS_PER_BATCH};
use super::rows::{self, IndexKind, Reference};

const RECLAIM_TRIES: usize = 4;
const RECLAIM_PAUSE: Duration = Duration::from_millis(50);

/// Progress of a compaction.
#[derive(Debug)]
pub(super) struct Compaction {
    /// The oldest revision that remains readable.
    pub revision: u64,
    phase: Phase,
    dropped: usize,
    kept: usize,
}

#[derive(Debug)]
enum Phase {
    /// Scanning index rows, starting at this row key.
    Index(Vec<u8>),
    /// Deleting event rows, starting at this row key.
    Events(Vec<u8>),
}

/// The versions of one key.
#[derive(Default)]
struct Versions {
    key: bytes::Bytes,
    rows: Vec<(u64, IndexKind, Option<Reference>)>,
}

impl Compaction {
    pub(crate) fn new(revision: u64) -> Self {
        Self {
            revision,
            phase: Phase::Index(vec![b'k']),
            dropped: 0,
            kept: 0,
        }
    }

    /// Runs one step. Returns true if the compaction is complete.
    pub(crate) fn step(&mut self, disk: &HistoryDb) -> Result<bool, HistoryError> {
        match &self.phase {
            Phase::Index(from) => {
                let from = from.clone();
                self.step_index(disk, from)?;
                Ok(false)
            }
            Phase::Events(from) => {
                let from = from.clone();
                self.step_events(disk, from)
            }
        }
    }

    fn step_index(&mut self, disk: &HistoryDb, from: Vec<u8>) -> Result<(), HistoryError> {
        let snapshot = disk.snapshot();
        let mut batch = disk.db.batch();
        let mut versions = Versions::default();
        for (seen, guard) in snapshot.range(&disk.table, from..vec![b'l']).enumerate() {
            let (row, value) = guard.into_inner_if(|key| key.last() == Some(&b'r'))?;
            let index = rows::parse_index_key(&row).ok_or_else(|| HistoryError::broken("an index row is malformed"))?;
            if index.key != versions.key && !versions.rows.is_empty() {
                self.compact_key(disk, &snapshot, &mut batch, &versions)?;
                versions.rows.clear();
                if seen >= ROWS_PER_BATCH {
                    self.phase = Phase::Index(rows::index_prefix(&index.key));
                    return Ok(batch.commit()?);
                }
            }
            let reference = match &value {
                Some(value) => {
                    Some(Reference::parse(value).ok_or_else(|| HistoryError::broken("a reference is malformed"))?)
                }
                None => None,
            };
            versions.key = index.key;
            versions.rows.push((index.revision, index.kind, reference));
        }
        self.compact_key(disk, &snapshot, &mut batch, &versions)?;
        self.phase = Phase::Events(rows::event_span(0, u64::MAX).0);
        Ok(batch.commit()?)
    }

    /// Deletes a key's versions up to the compacted revision. The newest of them is kept only if the key has been
    /// written since; otherwise that version is in memory.
    fn compact_key(
        &mut self,
        disk: &HistoryDb,
        snapshot: &fjall::Snapshot,
        batch: &mut fjall::OwnedWriteBatch,
        versions: &Versions,
    ) -> Result<(), HistoryError> {
        let key = &versions.key;
        let old = || versions.rows.iter().filter(|(revision, ..)| *revision <= self.revision);
        let Some(newest) = old().map(|(revision, ..)| *revision).max() else {
            self.kept += versions.rows.len();
            return Ok(());
        };
        let replaced = versions.rows.len() > old().count();
        let deleted = versions
            .rows
            .iter()
            .any(|(at, _, reference)| *at == newest && reference.is_some_and(|r| r.delete));
        let keep = replaced && !deleted;
        let has_base = versions.rows.contains(&(newest, IndexKind::Base, None));
        for (revision, kind, reference) in old() {
            if keep && *revision == newest && *kind == IndexKind::Base {
                continue;
            }
            if keep
                && *revision == newest
                && !has_base
                && let Some(reference) = reference
            {
                let base = rows::encode_base(&disk.version_at(snapshot, newest, reference.sub)?);
                batch.insert(&disk.table, rows::index_key(key, newest, IndexKind::Base), base);
            }
            batch.remove(&disk.table, rows::index_key(key, *revision, *kind));
        }
        let dropped = old().count();
        self.dropped += dropped;
        self.kept += versions.rows.len() - dropped;
        Ok(())
    }

    fn step_events(&mut self, disk: &HistoryDb, from: Vec<u8>) -> Result<bool, HistoryError> {
        let end = rows::event_span(0, self.revision).1;
        let mut batch = disk.db.batch();
        let mut next = from.clone();
        let mut taken = 0;
        for guard in disk.snapshot().range(&disk.events, from..end).take(ROWS_PER_BATCH) {
            let key = guard.key()?;
            next = key.to_vec();
            next.push(0);
            batch.remove(&disk.events, key);
            taken += 1;
        }
        batch.commit()?;
        self.phase = Phase::Events(next);
        Ok(taken < ROWS_PER_BATCH)
    }

    /// Reclaims disk space once the versions deleted by this and earlier compactions outnumber the remaining ones.
    /// Until then, fjall's background compaction is relied on. A merge skips the tables that fjall is working on, so it
    /// is retried when far more than half of the data should go.
    pub(crate) fn reclaim(&self, disk: &HistoryDb) -> Result<(), HistoryError> {
        let dropped = disk.dropped.fetch_add(self.dropped, Ordering::Relaxed) + self.dropped;
        if dropped <= self.kept || dropped <= ROWS_PER_BATCH {
            return Ok(());
        }
        disk.flush()?;
        let enough = disk.bytes() / if dropped > 3 * self.kept { 2 } else { 1 };
        for _ in 0..RECLAIM_TRIES {
            disk.merge()?;
            if disk.bytes() <= enough {
                break;
            }
            std::thread::sleep(RECLAIM_PAUSE);
        }
        Ok(())
    }
}
