//! The history's table on disk: opening, writing, adopting after a restart.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Buf, BufMut};
use fjall::config::{BlockSizePolicy, FilterPolicy};
use fjall::{CompressionType, Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable, Snapshot};

use super::rows::{self, Change, IndexKind, META_FLOOR, META_MARKS, Reference};
use super::{HistoryError, ImageHash};
use crate::model::{Event, Previous};

/// Blocks kept in memory. Reads of the history are rare and the page cache is behind it.
const CACHE_BYTES: u64 = 1024 * 1024;
const BLOCK_BYTES: u32 = 16 * 1024;
const MEMTABLE_BYTES: u64 = 2 * 1024 * 1024;
const EVENTS_MEMTABLE_BYTES: u64 = 8 * 1024 * 1024;
const JOURNAL_BYTES_MAX: u64 = 64 * 1024 * 1024;
const FILES_CACHED: usize = 16;
/// Rows that are deleted in one batch.
pub(super) const ROWS_PER_BATCH: usize = 1024;
/// Snapshots that are remembered: the newest may have been lost with its file.
const MARKS_MAX: usize = 4;

/// A table of rows, see [`rows`].
pub(super) struct Disk {
    pub db: Database,
    /// All rows but those of events.
    pub table: Keyspace,
    /// Rows of events. They are most of the bytes and come in order: kept apart, their files never have to be merged with
    /// each other.
    pub events: Keyspace,
    /// Versions that were deleted since the files were last merged.
    pub dropped: AtomicUsize,
}

impl Disk {
    /// Opens the table, and makes an empty one if what is there can't be read. `None` if that fails too, or if
    /// another process uses it.
    pub fn open(path: &Path) -> Option<Self> {
        match Self::try_open(path) {
            Ok(disk) => return Some(disk),
            Err(OpenError::Locked) => {
                tracing::error!(path = %path.display(), "the history is in use by another process; going on without");
                return None;
            }
            Err(OpenError::Broken(reason)) => {
                tracing::warn!(path = %path.display(), reason, "the history can't be read and is discarded");
            }
        }
        if let Err(error) = std::fs::remove_dir_all(path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::error!(path = %path.display(), %error, "the broken history can't be removed; going on without");
            return None;
        }
        match Self::try_open(path) {
            Ok(disk) => Some(disk),
            Err(error) => {
                tracing::error!(path = %path.display(), ?error, "no history can be made; going on without");
                None
            }
        }
    }

    fn try_open(path: &Path) -> Result<Self, OpenError> {
        std::fs::create_dir_all(path).map_err(|error| OpenError::Broken(error.to_string()))?;
        // What a damaged file makes the library panic with is to be survived like any other damage.
        let opened = std::panic::catch_unwind(AssertUnwindSafe(|| {
            let db = Database::builder(path)
                .cache_size(CACHE_BYTES)
                .max_journaling_size(JOURNAL_BYTES_MAX)
                .max_cached_files(Some(FILES_CACHED))
                .manual_journal_persist(true)
                .journal_compression(CompressionType::None)
                .worker_threads(1)
                .open()?;
            // Filters are of no use to reads by range.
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
                Err(OpenError::Broken("it has an older layout".to_owned()))
            }
            Ok(Ok(disk)) => Ok(disk),
            Ok(Err(fjall::Error::Locked)) => Err(OpenError::Locked),
            Ok(Err(error)) => Err(OpenError::Broken(error.to_string())),
            Err(_) => Err(OpenError::Broken("opening it panicked".to_owned())),
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        self.db.snapshot()
    }

    /// The version that an event made.
    pub fn made_by(&self, snapshot: &Snapshot, revision: u64, sub: u32) -> Result<Previous, HistoryError> {
        let missing = || HistoryError::broken("a reference leads to no event");
        let row = snapshot
            .range(&self.events, rows::event_key(revision, sub)..)
            .next()
            .ok_or_else(missing)?
            .value()?;
        let found = rows::changes(&row)
            .flatten()
            .find(|change| (change.revision, change.sub) == (revision, sub));
        Ok(found.ok_or_else(missing)?.made())
    }

    /// Bytes on disk.
    pub fn bytes(&self) -> u64 {
        self.table.disk_space() + self.events.disk_space()
    }

    /// Puts what is in memory into files.
    pub fn flush(&self) -> Result<(), HistoryError> {
        self.table.rotate_memtable_and_wait()?;
        Ok(self.events.rotate_memtable_and_wait()?)
    }

    /// Writes the files anew, without what was deleted.
    pub fn merge(&self) -> Result<(), HistoryError> {
        self.dropped.store(0, Ordering::Relaxed);
        self.table.major_compact()?;
        Ok(self.events.major_compact()?)
    }

    /// Writes whole revisions. Versions that were replaced and are older than `floor` are written as well, as
    /// nothing else has them any more.
    pub fn write(&self, events: &[Arc<Event>], floor: u64) -> Result<(), HistoryError> {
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
        // In order, each row's way into the table is still in the processor's cache.
        index.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        for (row, reference) in index {
            batch.insert(&self.table, row, reference.encode());
        }
        batch.commit()?;
        // Into the page cache: survives this process, not the machine, which is all that is asked of it.
        Ok(self.db.persist(PersistMode::Buffer)?)
    }

    /// Notes that everything up to `revision` is here and belongs to the snapshot with that hash.
    pub fn mark(&self, revision: u64, hash: ImageHash) -> Result<(), HistoryError> {
        self.db.persist(PersistMode::SyncAll)?;
        let mut marks = self.marks()?;
        marks.retain(|mark| *mark != (revision, hash));
        marks.push((revision, hash));
        let excess = marks.len().saturating_sub(MARKS_MAX);
        self.write_marks(&marks[excess..])
    }

    fn marks(&self) -> Result<Vec<(u64, ImageHash)>, HistoryError> {
        let Some(row) = self.table.get(META_MARKS)? else {
            return Ok(Vec::new());
        };
        let (marks, rest) = row.as_chunks::<40>();
        if !rest.is_empty() {
            return Err(HistoryError::broken("the marks are malformed"));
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

    fn write_marks(&self, marks: &[(u64, ImageHash)]) -> Result<(), HistoryError> {
        let mut row = Vec::with_capacity(marks.len() * 40);
        for (revision, hash) in marks {
            row.put_u64(*revision);
            row.extend_from_slice(hash);
        }
        self.table.insert(META_MARKS, row)?;
        Ok(self.db.persist(PersistMode::Buffer)?)
    }

    pub fn set_floor(&self, floor: u64) -> Result<(), HistoryError> {
        Ok(self.table.insert(META_FLOOR, floor.to_be_bytes())?)
    }

    /// Forgets everything; the history begins after `floor`.
    pub fn clear(&self, floor: u64) -> Result<(), HistoryError> {
        self.table.clear()?;
        self.events.clear()?;
        self.set_floor(floor)
    }

    /// Whether there are no events.
    pub fn is_empty(&self) -> Result<bool, HistoryError> {
        let (start, end) = rows::event_span(0, u64::MAX);
        Ok(self
            .events
            .range(start..end)
            .next()
            .map(fjall::Guard::key)
            .transpose()?
            .is_none())
    }

    /// Takes over what an earlier process left, if it is the history of the snapshot at `revision` with `hash`.
    /// What came after the snapshot is dropped: the log brings it again. Gives the start of the history.
    pub fn adopt(&self, revision: u64, hash: ImageHash) -> Result<Option<u64>, HistoryError> {
        if !self.marks()?.contains(&(revision, hash)) {
            return Ok(None);
        }
        let Some(floor) = self.table.get(META_FLOOR)? else {
            return Ok(None);
        };
        let floor = <[u8; 8]>::try_from(floor.as_ref()).map_err(|_| HistoryError::broken("its start is malformed"))?;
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

    /// Drops all that came after `revision`.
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

#[derive(Debug)]
enum OpenError {
    Locked,
    Broken(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_that_reaches_past_the_snapshot_is_cut_there() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::open(dir.path()).unwrap();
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
                .filter(|revision| disk.made_by(&disk.snapshot(), *revision, 0).is_ok())
                .eq(2..=10)
        );
    }
}
