//! MVCC history: old versions and events within the compaction window, written to disk asynchronously.
//!
//! The history is either complete after its start revision (the floor) or unavailable. `apply` only queues events and
//! one background thread writes them, so a slow or failed disk loses old revisions and nothing else. A reader copies
//! the queue before it takes a database snapshot, so every change is in at least one of the two.
//!
//! A deferred history has no database until its queue has grown, because creating one takes dozens of fsyncs.

mod compact;
mod disk;
mod read;
mod rows;

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use foundation::task::Thread;
use parking_lot::{Condvar, Mutex, RwLock};

use self::compact::Compaction;
use self::disk::HistoryDb;
use crate::model::Event;

/// BLAKE3 hash of an encoded store snapshot.
pub(crate) type SnapshotHash = [u8; 32];

/// Maximum number of events, and of their bytes, in the write queue.
const QUEUE_EVENTS_MAX: usize = 32_768;
const QUEUE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Number of events written in one batch.
const BATCH_EVENTS: usize = 1024;
/// Time to accumulate events after a partial batch. Meanwhile, readers find them in the queue.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// Time that `apply` waits on a full queue before it discards the history.
const QUEUE_WAIT: Duration = Duration::from_secs(1);
/// Maximum time for which an unresponsive disk delays a restore or shutdown.
const DISK_WAIT: Duration = Duration::from_secs(10);
/// Size from which the write buffers are flushed to free their memory.
const RELEASED_BYTES_MIN: u64 = 512 * 1024;
/// Floor value that marks the history as unavailable.
const UNAVAILABLE: u64 = u64::MAX;

/// Error reading or writing the history.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HistoryError {
    /// The history starts after the requested revision, or is unavailable.
    #[error("the history starts at revision {oldest}")]
    Gone {
        /// The oldest readable revision, or `u64::MAX` if there is none.
        oldest: u64,
    },
    /// An I/O error or corrupt data.
    #[error("history database error: {reason}")]
    Broken {
        /// Description of the failure.
        reason: String,
    },
}

impl HistoryError {
    fn broken(reason: &str) -> Self {
        Self::Broken {
            reason: reason.to_owned(),
        }
    }
}

impl From<fjall::Error> for HistoryError {
    fn from(error: fjall::Error) -> Self {
        Self::Broken {
            reason: describe(&error),
        }
    }
}

/// Returns the I/O error behind one of fjall's, or else the variant's name. fjall's own message is its `Debug` output.
fn describe(error: &fjall::Error) -> String {
    let mut last: &(dyn std::error::Error + 'static) = error;
    while let Some(source) = last.source() {
        last = source;
    }
    if last.is::<std::io::Error>() {
        return last.to_string();
    }
    let dump = format!("{last:?}");
    let name = dump.split(['(', ' ']).next().unwrap_or_default();
    format!("database error {name}")
}

enum Job {
    Mark { revision: u64, hash: SnapshotHash },
    Compact(Compaction),
    Defragment,
    ReleaseBuffers,
}

impl Job {
    /// Returns the revision up to which events must be written before this job runs.
    fn revision(&self) -> u64 {
        match self {
            Self::Mark { revision, .. } => *revision,
            Self::Compact(compaction) => compaction.revision,
            Self::Defragment | Self::ReleaseBuffers => 0,
        }
    }
}

#[derive(Default)]
struct Queue {
    pending: VecDeque<Arc<Event>>,
    bytes: usize,
    jobs: VecDeque<Job>,
    /// If set, all rows must be deleted before the next write, and the history restarts after this revision.
    clear: Option<u64>,
    /// True if the most recently started work is a job rather than a batch of events.
    at_job: bool,
    busy: bool,
    stop: bool,
    stopped: bool,
}

struct Shared {
    path: Option<PathBuf>,
    disk: RwLock<Option<Arc<HistoryDb>>>,
    /// True while the database is still to be created, and the queue has the whole history.
    is_deferred: AtomicBool,
    queue: Mutex<Queue>,
    queued: Condvar,
    done: Condvar,
    /// Held while rows are written or replaced.
    writing: Mutex<()>,
    floor: AtomicU64,
    /// Seqlock counter, odd while rows are being replaced. A read is valid if it saw the same even value before and
    /// after.
    generation: AtomicU64,
}

/// Handle to the history. Dropping it stops the writer thread.
pub(crate) struct History {
    shared: Arc<Shared>,
    writer: Option<JoinHandle<()>>,
}

struct ReadView {
    /// `None` while the database is deferred.
    stored: Option<(Arc<HistoryDb>, fjall::Snapshot)>,
    pending: Vec<Arc<Event>>,
    generation: u64,
}

impl History {
    /// Opens the history in `path`; with `None`, there is no history. Existing data is unreadable until
    /// [`History::rebase`] or [`History::begin`] has adopted or discarded it.
    pub(crate) fn open(path: Option<&Path>, is_deferred: bool) -> Self {
        let shared = Arc::new(Shared {
            disk: RwLock::new(path.filter(|_| !is_deferred).and_then(HistoryDb::open).map(Arc::new)),
            is_deferred: AtomicBool::new(is_deferred && path.is_some()),
            path: path.map(Path::to_owned),
            queue: Mutex::default(),
            queued: Condvar::new(),
            done: Condvar::new(),
            writing: Mutex::new(()),
            floor: AtomicU64::new(UNAVAILABLE),
            generation: AtomicU64::new(0),
        });
        let mut writer = None;
        if path.is_some() {
            shared.queue.lock().busy = true;
            let theirs = shared.clone();
            match Thread::critical("store-history").spawn(move || write_loop(&theirs)) {
                Ok(handle) => writer = Some(handle),
                Err(error) => {
                    tracing::error!(%error, "failed to spawn the MVCC history writer; going on without history");
                    shared.is_deferred.store(false, Ordering::Release);
                    *shared.disk.write() = None;
                }
            }
        }
        Self { shared, writer }
    }

    /// Returns the oldest readable revision, or `u64::MAX` if there is none.
    pub(crate) fn floor(&self) -> u64 {
        self.shared.floor.load(Ordering::Acquire)
    }

    /// Returns the size on disk, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.shared.disk.read().as_ref().map_or(0, |disk| disk.bytes())
    }

    /// Starts the history of an empty store.
    pub(crate) fn begin(&self) {
        self.replace(0, false, |disk| {
            if !disk.is_empty()? {
                tracing::info!("replaying the Raft log from the start; discarding the old MVCC history");
            }
            disk.clear(0)?;
            Ok(0)
        });
    }

    /// Handles a restore from the snapshot with `hash` at `revision`. Keeps the existing history if it leads up to that
    /// snapshot, and starts a new one otherwise.
    pub(crate) fn rebase(&self, revision: u64, hash: SnapshotHash) {
        self.replace(revision, false, |disk| match disk.adopt(revision, hash) {
            Ok(Some(floor)) => Ok(floor),
            adopted => {
                if let Err(error) = adopted {
                    tracing::warn!(%error, "failed to reuse the existing MVCC history; discarding it");
                }
                disk.clear(revision)?;
                disk.mark(revision, hash)?;
                Ok(revision)
            }
        });
    }

    /// Removes the database files and restarts the history after `revision`. Deleting only the rows would leave their
    /// data in the journal.
    pub(crate) fn erase(&self, revision: u64) {
        self.replace(revision, true, |disk| disk.clear(revision).map(|()| revision));
    }

    /// Replaces the rows by calling `put`. Recreates the database if `removes_files` is set or `put` fails. A deferred
    /// history has no rows, and restarts after `revision`.
    fn replace(&self, revision: u64, removes_files: bool, put: impl Fn(&HistoryDb) -> Result<u64, HistoryError>) {
        let shared = &*self.shared;
        {
            let mut queue = shared.queue.lock();
            shared.generation.fetch_add(1, Ordering::AcqRel);
            queue.reset();
        }
        shared.floor.store(UNAVAILABLE, Ordering::Release);
        let Some(writing) = shared.writing.try_lock_for(DISK_WAIT) else {
            shared.disable(&HistoryError::broken("timed out waiting for the disk"));
            shared.generation.fetch_add(1, Ordering::AcqRel);
            return;
        };
        let mut disk = shared.disk.read().clone();
        let mut floor = disk.as_ref().filter(|_| !removes_files).map(|disk| put(disk));
        if shared.is_deferred.load(Ordering::Acquire) {
            floor = Some(Ok(revision));
        }
        if !matches!(floor, Some(Ok(_)))
            && let Some(path) = shared.path.as_ref().filter(|_| self.writer.is_some())
        {
            // A corrupt database cannot be repaired, so recreate it.
            *shared.disk.write() = None;
            let was_open = disk.take().map(close_after_readers).is_some();
            if let Some(Err(error)) = &floor {
                tracing::warn!(%error, "failed to reset the MVCC history; recreating its database");
            }
            if was_open {
                let _ = std::fs::remove_dir_all(path);
            }
            let made = HistoryDb::open(path).map(Arc::new);
            floor = made.as_ref().map(|disk| put(disk));
            *shared.disk.write() = made;
        }
        match floor {
            Some(Ok(floor)) => shared.floor.store(floor, Ordering::Release),
            Some(Err(error)) => shared.disable(&error),
            None => {}
        }
        shared.generation.fetch_add(1, Ordering::AcqRel);
        drop(writing);
    }

    /// Queues the events of one revision. If the queue stays full for a bounded time, discards the history.
    pub(crate) fn push(&self, events: &[Arc<Event>]) {
        let shared = &*self.shared;
        let Some(last) = events.last() else { return };
        if !shared.is_deferred.load(Ordering::Acquire) && shared.disk.read().is_none() {
            return;
        }
        let weight: usize = events.iter().map(|event| event.weight()).sum();
        let mut queue = shared.queue.lock();
        let deadline = Instant::now() + QUEUE_WAIT;
        while queue.is_full() && queue.clear.is_none() {
            shared.queued.notify_one();
            if shared.done.wait_until(&mut queue, deadline).timed_out() {
                break;
            }
        }
        if queue.is_full() {
            tracing::warn!(
                revision = last.mod_revision,
                "MVCC history write queue is full because the disk is too slow; older revisions are no longer readable on this replica"
            );
            queue.reset();
            queue.clear = Some(last.mod_revision);
            shared.floor.store(UNAVAILABLE, Ordering::Release);
            shared.generation.fetch_add(2, Ordering::AcqRel);
        } else {
            queue.pending.extend(events.iter().cloned());
            queue.bytes += weight;
        }
        if !queue.busy {
            shared.queued.notify_one();
        }
    }

    /// Returns a handle for snapshots, which outlive borrows of the store.
    pub(crate) fn marker(&self) -> SnapshotMarker {
        SnapshotMarker {
            shared: self.shared.clone(),
        }
    }

    /// Returns a handle that closes the database, and does not keep it open.
    pub(crate) fn closer(&self) -> HistoryCloser {
        HistoryCloser(Arc::downgrade(&self.shared))
    }

    /// Makes revisions before `revision` unreadable, and deletes them in the background.
    pub(crate) fn compact(&self, revision: u64) {
        let shared = &*self.shared;
        let floor = shared.floor.load(Ordering::Acquire);
        if floor == UNAVAILABLE || revision <= floor {
            return;
        }
        shared.floor.store(revision, Ordering::Release);
        shared
            .queue
            .lock()
            .jobs
            .push_back(Job::Compact(Compaction::new(revision)));
        shared.queued.notify_one();
    }

    /// Reclaims the disk space of deleted rows in the background.
    pub(crate) fn defragment(&self) {
        let mut queue = self.shared.queue.lock();
        if !matches!(queue.jobs.back(), Some(Job::Defragment)) {
            queue.jobs.push_back(Job::Defragment);
        }
        self.shared.queued.notify_one();
    }

    /// Flushes the write buffers in the background, unless they are too small to be worth a write.
    pub(crate) fn release_buffers(&self) {
        let disk = self.shared.disk.read().clone();
        if disk.is_some_and(|disk| disk.db.write_buffer_size() >= RELEASED_BYTES_MIN) {
            self.shared.queue.lock().jobs.push_back(Job::ReleaseBuffers);
            self.shared.queued.notify_one();
        }
    }

    /// Blocks until everything queued is written to disk. Returns false on timeout.
    pub(crate) fn wait_for_history(&self, deadline: Duration) -> bool {
        self.wait_while(deadline, |queue| {
            queue.busy || !queue.pending.is_empty() || !queue.jobs.is_empty() || queue.clear.is_some()
        })
    }

    /// Blocks until no compaction or defragmentation is pending, regardless of concurrent writes. Returns false on
    /// timeout.
    pub(crate) fn wait_for_compaction(&self, deadline: Duration) -> bool {
        self.wait_while(deadline, |queue| queue.at_job || !queue.jobs.is_empty())
    }

    fn wait_while(&self, deadline: Duration, is_left: impl Fn(&Queue) -> bool) -> bool {
        self.shared.queued.notify_one();
        let shared = &*self.shared;
        if self.writer.is_none() {
            return true;
        }
        let deadline = Instant::now() + deadline;
        let mut queue = shared.queue.lock();
        while is_left(&queue) {
            let is_coming = shared.is_deferred.load(Ordering::Acquire) && queue.needs_database();
            if !is_coming && shared.disk.read().is_none() {
                return true;
            }
            if shared.done.wait_until(&mut queue, deadline).timed_out() {
                return false;
            }
        }
        true
    }

    fn begin_read(&self, wanted: impl Fn(&Event) -> bool) -> Result<ReadView, HistoryError> {
        let shared = &*self.shared;
        let generation = shared.generation.load(Ordering::Acquire);
        if generation % 2 == 1 || self.floor() == UNAVAILABLE {
            return Err(HistoryError::Gone { oldest: UNAVAILABLE });
        }
        let pending = shared
            .queue
            .lock()
            .pending
            .iter()
            .filter(|event| wanted(event))
            .cloned()
            .collect();
        let is_deferred = shared.is_deferred.load(Ordering::Acquire);
        let disk = shared.disk.read().clone();
        if disk.is_none() && !is_deferred {
            return Err(HistoryError::Gone { oldest: UNAVAILABLE });
        }
        Ok(ReadView {
            stored: disk.map(|disk| {
                let snapshot = disk.snapshot();
                (disk, snapshot)
            }),
            pending,
            generation,
        })
    }

    /// Checks that `revision` is readable. Call this after taking the read view: a revision that is readable now was
    /// also readable in the view.
    fn check_start(&self, revision: u64) -> Result<(), HistoryError> {
        match self.floor() {
            floor if revision < floor => Err(HistoryError::Gone { oldest: floor }),
            _ => Ok(()),
        }
    }

    fn end_read(&self, generation: u64) -> Result<(), HistoryError> {
        if self.shared.generation.load(Ordering::Acquire) == generation {
            return Ok(());
        }
        Err(HistoryError::Gone { oldest: self.floor() })
    }
}

impl Drop for History {
    fn drop(&mut self) {
        let Some(writer) = self.writer.take() else { return };
        if self.shared.stop_writer() && writer.join().is_err() {
            tracing::error!("MVCC history writer thread panicked");
        }
    }
}

/// Closes the history of a store that requests may still refer to, so that another store can open its directory.
pub struct HistoryCloser(Weak<Shared>);

impl HistoryCloser {
    /// Writes what is queued and unlocks the directory. The store then serves only its latest revision.
    pub fn close(self) {
        let Some(shared) = self.0.upgrade().filter(|shared| shared.disk.read().is_some()) else {
            return;
        };
        shared.stop_writer();
        shared.floor.store(UNAVAILABLE, Ordering::Release);
        let disk = shared.disk.write().take();
        disk.into_iter().for_each(close_after_readers);
    }
}

/// Waits for the readers, because their handles keep the database's threads running and its directory locked.
fn close_after_readers(disk: Arc<HistoryDb>) {
    let deadline = Instant::now() + DISK_WAIT;
    while Arc::strong_count(&disk) > 1 && Instant::now() < deadline {
        std::thread::sleep(BATCH_DELAY);
    }
}

/// Records in the history that a snapshot was written.
pub(crate) struct SnapshotMarker {
    shared: Arc<Shared>,
}

impl SnapshotMarker {
    pub(crate) fn mark(&self, revision: u64, hash: SnapshotHash) {
        self.shared.mark(revision, hash);
    }
}

impl Queue {
    fn reset(&mut self) {
        self.pending.clear();
        self.bytes = 0;
        self.jobs.clear();
        self.clear = None;
    }

    fn is_full(&self) -> bool {
        self.pending.len() >= QUEUE_EVENTS_MAX || self.bytes >= QUEUE_BYTES_MAX
    }

    /// Returns whether a deferred history must create its database. The rest of the queue takes the writes meanwhile.
    fn needs_database(&self) -> bool {
        let is_long = self.pending.len() >= QUEUE_EVENTS_MAX / 8 || self.bytes >= QUEUE_BYTES_MAX / 4;
        is_long || !self.jobs.is_empty() || self.clear.is_some()
    }

    /// Pops the next job if it is due. Jobs alternate with event batches, so continuous writes cannot starve a
    /// compaction.
    fn job(&mut self) -> Option<Job> {
        let next = self.pending.front();
        let is_due = |job: &Job| next.is_none_or(|next| !self.at_job && next.mod_revision > job.revision());
        self.at_job = self.clear.is_none() && self.jobs.front().is_some_and(is_due);
        self.jobs.pop_front_if(|_| self.at_job)
    }

    /// Returns the next batch of events, which ends at a revision boundary.
    fn batch(&self) -> Vec<Arc<Event>> {
        let whole = |at: &usize| {
            let revision = |at: usize| self.pending.get(at).map(|event| event.mod_revision);
            revision(*at) != revision(*at - 1)
        };
        let count = (BATCH_EVENTS..self.pending.len())
            .find(whole)
            .unwrap_or(self.pending.len());
        self.pending.iter().take(count).cloned().collect()
    }
}

impl Shared {
    /// Waits until the writer thread has emptied the queue and stopped. Returns false on timeout.
    fn stop_writer(&self) -> bool {
        let deadline = Instant::now() + DISK_WAIT;
        let mut queue = self.queue.lock();
        queue.stop = true;
        self.queued.notify_one();
        while !queue.stopped {
            if self.done.wait_until(&mut queue, deadline).timed_out() {
                tracing::error!("timed out flushing the MVCC history at shutdown; leaving it incomplete");
                return false;
            }
        }
        true
    }

    fn mark(&self, revision: u64, hash: SnapshotHash) {
        let floor = self.floor.load(Ordering::Acquire);
        if floor == UNAVAILABLE || floor > revision {
            return;
        }
        self.queue.lock().jobs.push_back(Job::Mark { revision, hash });
        self.queued.notify_one();
    }

    fn disable(&self, error: &HistoryError) {
        let path = self.path.as_deref().unwrap_or(Path::new(""));
        tracing::error!(path = %path.display(), %error, "failed to write the MVCC history; only the latest revision is readable on this replica");
        self.floor.store(UNAVAILABLE, Ordering::Release);
        self.is_deferred.store(false, Ordering::Release);
        *self.disk.write() = None;
        let mut queue = self.queue.lock();
        queue.reset();
        drop(queue);
        self.done.notify_all();
    }

    fn write(&self, disk: &HistoryDb, batch: &[Arc<Event>], generation: u64) -> Result<(), HistoryError> {
        disk.write(batch, self.floor.load(Ordering::Acquire))?;
        let mut queue = self.queue.lock();
        // A thread that cleared the queue in the meantime also changed the generation, under the queue's lock.
        if self.generation.load(Ordering::Acquire) == generation {
            let written = batch.len().min(queue.pending.len());
            queue.pending.drain(..written);
            queue.bytes -= batch.iter().map(|event| event.weight()).sum::<usize>().min(queue.bytes);
        }
        Ok(())
    }

    /// Runs `long` on another thread and keeps writing events meanwhile, because a full queue would discard the
    /// history.
    fn write_during(
        &self,
        disk: &HistoryDb,
        long: impl Fn() -> Result<(), HistoryError> + Sync,
    ) -> Result<(), HistoryError> {
        std::thread::scope(|scope| {
            let Ok(long) = std::thread::Builder::new().spawn_scoped(scope, &long) else {
                return long();
            };
            while !long.is_finished() {
                let (batch, generation) = {
                    let queue = self.queue.lock();
                    (
                        if queue.clear.is_some() {
                            Vec::new()
                        } else {
                            queue.batch()
                        },
                        self.generation.load(Ordering::Acquire),
                    )
                };
                if !batch.is_empty() {
                    self.write(disk, &batch, generation)?;
                    self.done.notify_all();
                }
                if batch.len() < BATCH_EVENTS {
                    std::thread::sleep(BATCH_DELAY);
                }
            }
            long.join()
                .unwrap_or_else(|_| Err(HistoryError::broken("panic while merging database files")))
        })
    }

    /// Creates the database of a deferred history.
    fn create_database(&self) -> Result<(), HistoryError> {
        let disk = self.path.as_deref().and_then(HistoryDb::open);
        let disk = disk.ok_or_else(|| HistoryError::broken("failed to create the database"))?;
        disk.clear(0)?;
        *self.disk.write() = Some(Arc::new(disk));
        self.is_deferred.store(false, Ordering::Release);
        Ok(())
    }

    /// Does one unit of work. Returns false if there was none.
    fn work(&self) -> Result<bool, HistoryError> {
        let _writing = self.writing.lock();
        if self.is_deferred.load(Ordering::Acquire) {
            if !self.queue.lock().needs_database() {
                return Ok(false);
            }
            self.create_database()?;
        }
        let Some(disk) = self.disk.read().clone() else {
            self.queue.lock().reset();
            return Ok(false);
        };
        let (clear, batch, job, generation, stopping) = {
            let mut queue = self.queue.lock();
            let clear = queue.clear;
            let job = queue.job();
            let batch = if clear.is_some() || job.is_some() {
                Vec::new()
            } else {
                queue.batch()
            };
            (clear, batch, job, self.generation.load(Ordering::Acquire), queue.stop)
        };
        if let Some(floor) = clear {
            disk.clear(floor)?;
            let mut queue = self.queue.lock();
            if queue.clear == Some(floor) {
                queue.clear = None;
                self.floor.store(floor, Ordering::Release);
            }
            return Ok(true);
        }
        if !batch.is_empty() {
            self.write(&disk, &batch, generation)?;
            return Ok(true);
        }
        match job {
            None => Ok(false),
            Some(Job::Mark { revision, hash }) => {
                disk.mark(revision, hash)?;
                Ok(true)
            }
            // The next compaction covers the skipped work.
            Some(Job::Compact(_) | Job::Defragment | Job::ReleaseBuffers) if stopping => Ok(true),
            Some(Job::ReleaseBuffers) => self.write_during(&disk, || disk.flush()).map(|()| true),
            Some(Job::Defragment) => {
                disk.flush()?;
                self.write_during(&disk, || disk.merge())?;
                Ok(true)
            }
            Some(Job::Compact(mut compaction)) => {
                disk.set_floor(compaction.revision)?;
                if compaction.step(&disk)? {
                    self.write_during(&disk, || compaction.reclaim(&disk))?;
                } else {
                    let mut queue = self.queue.lock();
                    if self.generation.load(Ordering::Acquire) == generation {
                        queue.jobs.push_front(Job::Compact(compaction));
                    }
                }
                Ok(true)
            }
        }
    }
}

fn write_loop(shared: &Shared) {
    loop {
        // fjall may panic on corrupt files. That must not stop the Raft log from being applied.
        let worked = std::panic::catch_unwind(AssertUnwindSafe(|| shared.work()));
        match worked.unwrap_or_else(|_| Err(HistoryError::broken("panic while writing the database"))) {
            Ok(true) => {
                shared.done.notify_all();
                let mut queue = shared.queue.lock();
                if queue.pending.len() < BATCH_EVENTS && queue.jobs.is_empty() && !queue.stop && !queue.is_full() {
                    shared.queued.wait_for(&mut queue, BATCH_DELAY);
                }
            }
            Err(error) => shared.disable(&error),
            Ok(false) => {
                let mut queue = shared.queue.lock();
                queue.busy = false;
                shared.done.notify_all();
                let idle = if shared.is_deferred.load(Ordering::Acquire) {
                    !queue.needs_database()
                } else {
                    queue.pending.is_empty() && queue.jobs.is_empty() && queue.clear.is_none()
                };
                if queue.stop && (idle || shared.disk.read().is_none()) {
                    queue.stopped = true;
                    return;
                }
                if idle {
                    shared.queued.wait(&mut queue);
                }
                queue.busy = true;
            }
        }
    }
}
