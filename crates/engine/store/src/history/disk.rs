//! The history's on-disk database (fjall, an LSM tree): opening, writing, and reuse after a restart.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Buf, BufMut};
use fjall::config::{BlockSizePolicy, FilterPolicy};
use fjall::{CompressionType, Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable, Snapshot};

use super::rows::{self, Change, IndexKind, META_FLOOR, META_MARKS, Reference};
use super::{HistoryError, SnapshotHash, describe};
use crate::model::{Event, PreviousVersion};

/// Size of the block cache. It is small because history reads are rare and also hit the page cache.
const CACHE_BYTES: u64 = 1024 * 1024;
const BLOCK_BYTES: u32 = 16 * 1024;
const MEMTABLE_BYTES: u64 = 2 * 1024 * 1024;
const EVENTS_MEMTABLE_BYTES: u64 = 8 * 1024 * 1024;
const JOURNAL_BYTES_MAX: u64 = 64 * 1024 * 1024;
const FILES_CACHED: usize = 16;
/// Number of rows deleted in one batch.
pub(super) const ROWS_PER_BATCH: usize = 1024;
/// Number of snapshot marks kept. Older ones are needed if the newest snapshot file is lost.
const MARKS_MAX: usize = 4;

/// The history database. See [`rows`] for its layout.
pub(super) struct HistoryDb {
    pub db: Database,
    /// Index and metadata rows.
    pub table: Keyspace,
    /// Event rows. They make up most of the data and are written in key order, so in a separate keyspace their files
    /// never need merging.
    pub events: Keyspace,
    /// Number of versions deleted since the files were last merged.
    pub dropped: AtomicUsize,
}

impl HistoryDb {
    /// Opens the database, and recreates it if it is unreadable. Returns `None` if that also fails, or if another
    /// process holds the lock.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        match Self::try_open(path) {
            Ok(disk) => return Some(disk),
            Err(OpenError::Locked) => {
                tracing::error!(path = %path.display(), "MVCC history is locked by another process; going on without history");
                return None;
            }
            Err(OpenError::Broken(reason)) => {
                tracing::warn!(path = %path.display(), reason, "failed to open the MVCC history; discarding it");
            }
        }
        if let Err(error) = std::fs::remove_dir_all(path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::error!(path = %path.display(), %error, "failed to remove the corrupt MVCC history; going on without history");
            return None;
        }
        match Self::try_open(path) {
            Ok(disk) => Some(disk),
            Err(error) => {
                tracing::error!(path = %path.display(), %error, "failed to create the MVCC history; going on without history");
                None
            }
        }
    }

    fn try_open(path: &Path) -> Result<Self, OpenError> {
        std::fs::create_dir_all(path).map_err(|error| OpenError::Broken(error.to_string()))?;
        // Treat a panic of fjall on a corrupt file like any other corruption.
        let opened = std::panic::catch_unwind(AssertUnwindSafe(|| {
            let db = Database::builder(path)
                .cache_size(CACHE_BYTES)
                .max_journaling_size(JOURNAL_BYTES_MAX)
                .max_cached_files(Some(FILES_CACHED))
                .manual_journal_persist(true)
                .journal_compression(CompressionType::None)
                .worker_threads(1)
                .open()?;
            // Bloom filters do not help range reads.
            let options = || {
                KeyspaceCreateOptions::default()
                    .max_memtable_size(MEMTABLE_BYTES)
                    .filter_policy(FilterPolicy::disabled())
                    .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES))
            };
            let table = db.keyspace("index", options)?;
            let events = db.keyspace("changes", || options().max_memtable_size(EVENTS_MEMTABLE_BYTES))?;
            Ok::<_, fjall::Error>(Self {
                db,
                table,
                events,
                dropped: AtomicUsize::new(0),
            })
        }));
        match opened {
            Ok(Ok(disk)) if ["history", "events"].iter().any(|name| disk.db.keyspace_exists(name)) => {
                Err(OpenError::Broken("the database has an obsolete layout".to_owned()))
            }
            Ok(Ok(disk)) => Ok(disk),
            Ok(Err(fjall::Error::Locked)) => Err(OpenError::Locked),
            Ok(Err(error)) => Err(OpenError::Broken(describe(&error))),
            Err(_) => Err(OpenError::Broken("panic while opening the database".to_owned())),
        }
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.db.snapshot()
    }

    /// Returns the version that the event at `revision` and `sub` created.
    pub(crate) fn version_at(
        &self,
        snapshot: &Snapshot,
        revision: u64,
        sub: u32,
    ) -> Result<PreviousVersion, HistoryError> {
        let missing = || HistoryError::broken("a reference points to a missing event");
        let row = snapshot
            .range(&self.events, rows::event_key(revision, sub)..)
            .next()
            .ok_or_else(missing)?
            .value()?;
        let found = rows::changes(&row)
            .flatten()
            .find(|change| (change.revision, change.sub) == (revision, sub));
        Ok(found.ok_or_else(missing)?.to_version())
    }

    /// Returns the size on disk, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.table.disk_space() + self.events.disk_space()
    }

    /// Flushes the memtables to disk.
    pub(crate) fn flush(&self) -> Result<(), HistoryError> {
        self.table.rotate_memtable_and_wait()?;
        Ok(self.events.rotate_memtable_and_wait()?)
    }

    /// Rewrites the files without deleted rows (an LSM major compaction).
    pub(crate) fn merge(&self) -> Result<(), HistoryError> {
        self.dropped.store(0, Ordering::Relaxed);
        self.table.major_compact()?;
        Ok(self.events.major_compact()?)
    }

    /// Writes the events of complete revisions. Also writes replaced versions at or before `floor`, since no other copy
    /// of them remains.
    pub(crate) fn write(&self, events: &[Arc<Event>], floor: u64) -> Result<(), HistoryError> {
        let (mut batch, mut index) = (self.db.batch(), Vec::with_capacity(events.len()));
        let changes: Vec<Change> = events.iter().map(|event| Change::of(event)).collect();
        for (key, row) in rows::event_rows(&changes) {
            batch.insert(&self.events, key, row);
        }
        for event in events {
            let revision = event.mod_revision;
            let reference = Reference {
                sub: event.sub,
                delete: event.kind == crate::model::EventKind::Delete,
            };
            let row = rows::index_key(&event.key, revision, IndexKind::Reference);
            index.push((row, reference));
            if let Some(prev) = event.prev.as_ref().filter(|prev| prev.mod_revision <= floor) {
                let row = rows::index_key(&event.key, prev.mod_revision, IndexKind::Base);
                batch.insert(&self.table, row, rows::encode_base(prev));
            }
        }
        // Sorted inserts keep the memtable's search path in the CPU cache.
        index.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        for (row, reference) in index {
            batch.insert(&self.table, row, reference.encode());
        }
        batch.commit()?;
        // Write to the page cache without fsync. The history needs to survive a process crash, but not a host crash.
        Ok(self.db.persist(PersistMode::Buffer)?)
    }

    /// Records that the history is complete up to `revision` and leads to the snapshot with `hash`.
    pub(crate) fn mark(&self, revision: u64, hash: SnapshotHash) -> Result<(), HistoryError> {
        self.db.persist(PersistMode::SyncAll)?;
        let mut marks = self.marks()?;
        marks.retain(|mark| *mark != (revision, hash));
        marks.push((revision, hash));
        let excess = marks.len().saturating_sub(MARKS_MAX);
        self.write_marks(&marks[excess..])
    }

    fn marks(&self) -> Result<Vec<(u64, SnapshotHash)>, HistoryError> {
        let Some(row) = self.table.get(META_MARKS)? else {
            return Ok(Vec::new());
        };
        let (marks, rest) = row.as_chunks::<40>();
        if !rest.is_empty() {
            return Err(HistoryError::broken("the snapshot marks are malformed"));
        }
        let parse = |mark: &[u8; 40]| {
            let mut rest = mark.as_slice();
            let revision = rest.get_u64();
            let mut hash = [0; 32];
            rest.copy_to_slice(&mut hash);
            (revision, hash)
        };
        Ok(marks.iter().map(parse).collect())
    }

    fn write_marks(&self, marks: &[(u64, SnapshotHash)]) -> Result<(), HistoryError> {
        let mut row = Vec::with_capacity(marks.len() * 40);
        for (revision, hash) in marks {
            row.put_u64(*revision);
            row.extend_from_slice(hash);
        }
        self.table.insert(META_MARKS, row)?;
        Ok(self.db.persist(PersistMode::Buffer)?)
    }

    pub(crate) fn set_floor(&self, floor: u64) -> Result<(), HistoryError> {
        Ok(self.table.insert(META_FLOOR, floor.to_be_bytes())?)
    }

    /// Deletes all rows and restarts the history after `floor`.
    pub(crate) fn clear(&self, floor: u64) -> Result<(), HistoryError> {
        self.table.clear()?;
        self.events.clear()?;
        self.set_floor(floor)
    }

    /// Returns true if there are no events.
    pub(crate) fn is_empty(&self) -> Result<bool, HistoryError> {
        let (start, end) = rows::event_span(0, u64::MAX);
        Ok(self
            .events
            .range(start..end)
            .next()
            .map(fjall::Guard::key)
            .transpose()?
            .is_none())
    }

    /// Reuses the history from an earlier process if it leads to the snapshot at `revision` with `hash`, and returns
    /// its floor. Events after the snapshot are deleted, because replaying the Raft log recreates them.
    pub(crate) fn adopt(&self, revision: u64, hash: SnapshotHash) -> Result<Option<u64>, HistoryError> {
        if !self.marks()?.contains(&(revision, hash)) {
            return Ok(None);
        }
        let Some(floor) = self.table.get(META_FLOOR)? else {
            return Ok(None);
        };
        let floor =
            <[u8; 8]>::try_from(floor.as_ref()).map_err(|_| HistoryError::broken("the start revision is malformed"))?;
        let floor = u64::from_be_bytes(floor);
        if floor > revision {
            return Ok(None);
        }
        self.truncate(revision)?;
        let marks: Vec<_> = self
            .marks()?
            .into_iter()
            .filter(|(marked, _)| *marked <= revision)
            .collect();
        self.write_marks(&marks)?;
        Ok(Some(floor))
    }

    /// Deletes everything after `revision`.
    fn truncate(&self, revision: u64) -> Result<(), HistoryError> {
        let ((start, end), snapshot) = (rows::event_span(revision, u64::MAX), self.snapshot());
        for guard in snapshot.range(&self.events, start..end) {
            let ((key, row), mut batch) = (guard.into_inner()?, self.db.batch());
            let changes: Vec<Change> = rows::changes(&row).collect::<Result<_, _>>()?;
            let (kept, dropped) = changes.split_at(changes.partition_point(|change| change.revision <= revision));
            for change in dropped {
                batch.remove(
                    &self.table,
                    rows::index_key(change.key, change.revision, IndexKind::Reference),
                );
                if change.prev != 0 && change.prev <= revision {
                    batch.remove(&self.table, rows::index_key(change.key, change.prev, IndexKind::Base));
                }
            }
            batch.remove(&self.events, key);
            for (key, row) in rows::event_rows(kept) {
                batch.insert(&self.events, key, row);
            }
            batch.commit()?;
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("another process holds its lock")]
    Locked,
    #[error("{0}")]
    Broken(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adopt_truncates_a_row_that_extends_past_the_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let disk = HistoryDb::open(dir.path()).unwrap();
        let event = |revision: u64| {
            Arc::new(Event {
                kind: crate::model::EventKind::Put,
                key: revision.to_string().into(),
                value: "v".into(),
                prev: None,
                create_revision: revision,
                mod_revision: revision,
                version: 1,
                lease: 0,
                sub: 0,
            })
        };
        disk.clear(0).unwrap();
        disk.write(&(2..20).map(event).collect::<Vec<_>>(), 0).unwrap();
        disk.mark(10, [0; 32]).unwrap();
        assert_eq!(disk.adopt(10, [0; 32]), Ok(Some(0)));
        assert!(
            (2..20)
                .filter(|revision| disk.version_at(&disk.snapshot(), *revision, 0).is_ok())
                .eq(2..=10)
        );
    }
}
