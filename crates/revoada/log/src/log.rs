//! The WAL handle: thread-safe and cheap to clone, with a bounded write queue.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use foundation::task::Thread;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::disk::Disk;
use crate::error::{DamagedEntry, OpenError, Poisoned};
use crate::memory::{EntryLocation, EntrySource, MemoryState, Op, QueuedOp};
use crate::options::{APPEND_BYTES_MAX, LogOptions, STATE_BYTES_MAX, WriterMode};
use crate::record::{self, ENTRY_HEADER};
use crate::recover::{self, LiveSegment, Recovered};
use crate::segment::{self, SEGMENT_BYTES_MAX, Segment};
use crate::stats::LogStats;
use crate::writer::Writer;

/// Completion callback, called once when an operation is durable or has failed. Callbacks run in submission order on
/// the writer thread or, with [`WriterMode::Inline`], on one of the calling threads. A callback should be quick,
/// because the next fsync waits for it. It may call the log, but must not wait for that call to complete.
pub type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A segmented write-ahead log of consecutive entries, with a purge marker and up to 256 small state slots.
///
/// Mutations take effect in memory before they return, reach the disk in that order, and complete through a
/// [`Completion`]. All queued mutations are written with one fsync (group commit). An invalid mutation (an entry that
/// does not follow the last, a truncation into the purged range, an oversized value) changes nothing and completes with
/// `InvalidInput`. After the first I/O error all calls fail with that error; see [`Poisoned`].
///
/// Dropping the last clone has the effect of [`close`](Self::close).
#[derive(Clone)]
pub struct Log(Arc<Handle>);

struct Handle {
    shared: Arc<Shared>,
    recovered: Recovered,
    backend: Backend,
}

enum Backend {
    Thread(Mutex<Option<JoinHandle<()>>>),
    Inline(Mutex<Writer>),
    Driven(Mutex<Writer>, Arc<dyn Fn(FlushHandle) + Send + Sync>),
}

/// Handle that flushes the queued writes of a log in [`WriterMode::Driven`].
pub struct FlushHandle(Weak<Handle>);

impl FlushHandle {
    /// Writes and completes all queued operations with one fsync. Does nothing if the log was dropped.
    pub fn run(self) {
        if let Some(handle) = self.0.upgrade()
            && let Backend::Driven(writer, _) = &handle.backend
        {
            handle.shared.drain(writer);
        }
    }

    /// Like [`Self::run`], for a driver that simulates the disk: [`Log::latest_fsync`] then returns `latency`.
    pub fn run_with_latency(self, latency: Duration) {
        if let Some(handle) = self.0.upgrade() {
            handle.shared.memory.lock().simulated_fsync = Some(latency);
        }
        self.run();
    }
}

/// State shared by the handles and the writer.
pub(crate) struct Shared {
    pub(crate) memory: Mutex<MemoryState>,
    /// Signalled when an operation is queued or the log closes.
    pub(crate) work: Condvar,
    /// Signalled when the queue has free capacity again.
    pub(crate) room: Condvar,
    queue_bytes_max: usize,
}

impl Shared {
    /// Dequeues a batch of the oldest operations: at least one, unless the queue is empty.
    pub(crate) fn take_batch(&self, memory: &mut MemoryState, batch_bytes: usize) -> Vec<QueuedOp> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < batch_bytes {
            let Some(call) = memory.queue.pop_front() else { break };
            bytes += call.bytes;
            batch.push(call);
        }
        memory.queue_bytes -= bytes;
        memory.is_writing = true;
        self.room.notify_all();
        batch
    }
}

impl Shared {
    /// Writes the queued operations on this thread. The thread that holds the writer rechecks the queue after releasing
    /// it.
    fn drain(&self, writer: &Mutex<Writer>) {
        while let Some(mut writer) = writer.try_lock() {
            writer.drain();
            drop(writer);
            if self.memory.lock().queue.is_empty() {
                break;
            }
        }
    }
}

impl Log {
    /// Opens the log in `dir`, or creates one. Reads the whole log, truncates a torn tail, and fails on corruption
    /// before the tail. The directory must hold only this log, and no other process may have it open.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: LogOptions) -> Result<Self, OpenError> {
        disk.create_dir_all(dir).map_err(OpenError::io("create", dir))?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            disk.sync_dir(parent).map_err(OpenError::io("sync", parent))?;
        }
        let mut options = options;
        options.segment_bytes = options.segment_bytes.min(SEGMENT_BYTES_MAX / 4);
        options.batch_bytes = options.batch_bytes.clamp(1, APPEND_BYTES_MAX);

        let mut found = recover::recover(&*disk, dir)?;
        let active = match found.active.take() {
            Some(active) => active,
            None => {
                let active = segment::create(&*disk, dir, 1, &found.metadata, 0, options.segment_bytes, 0).map_err(
                    |Poisoned { action, path, source }| OpenError::Io {
                        action,
                        path,
                        source: Arc::into_inner(source).unwrap_or_else(|| io::Error::other("shared error")),
                    },
                )?;
                found.used.push_back(LiveSegment {
                    segment: active.segment.clone(),
                    max_index: None,
                });
                found.recovered.segments = 1;
                active
            }
        };

        let mut memory = MemoryState::new(found.metadata.clone(), found.slots, options.cache_bytes);
        memory.segments = found
            .used
            .iter()
            .map(|used| (used.segment.seq, used.segment.clone()))
            .collect();
        let shared = Arc::new(Shared {
            memory: Mutex::new(memory),
            work: Condvar::new(),
            room: Condvar::new(),
            queue_bytes_max: options.queue_bytes,
        });
        let mode = options.writer.clone();
        let mut writer = Writer::new(
            disk,
            dir.to_owned(),
            options,
            shared.clone(),
            found.metadata,
            active,
            found.used,
        );
        writer.remove_purged();
        let backend = match mode {
            WriterMode::Inline => Backend::Inline(Mutex::new(writer)),
            WriterMode::Driven(drive) => Backend::Driven(Mutex::new(writer), drive),
            WriterMode::Thread => {
                let thread = Thread::critical("revoada-log")
                    .spawn(move || writer.run())
                    .map_err(OpenError::io("start the writer thread for", dir))?;
                Backend::Thread(Mutex::new(Some(thread)))
            }
        };
        Ok(Self(Arc::new(Handle {
            shared,
            recovered: found.recovered,
            backend,
        })))
    }

    /// Returns the result of crash recovery at open.
    pub fn recovered(&self) -> &Recovered {
        &self.0.recovered
    }

    /// Appends entries, which must be consecutive and follow the last entry. They are readable as soon as this returns,
    /// and `done` is called when they are durable. In a log without entries or a purge marker, the first entry may have
    /// any index.
    ///
    /// Blocks while more than [`LogOptions::queue_bytes`] are queued. Accepts at most [`APPEND_BYTES_MAX`] bytes per
    /// call.
    pub fn append(&self, entries: Vec<(u64, Bytes)>, done: Completion) {
        let data: usize = entries.iter().map(|(_, data)| data.len()).sum();
        let bytes = data + entries.len() * ENTRY_HEADER;
        self.submit(bytes, APPEND_BYTES_MAX, done, |memory| memory.append(entries));
    }

    /// Removes the entries after `last_kept`, or all entries if it is `None`.
    pub fn truncate_after(&self, last_kept: Option<u64>, done: Completion) {
        self.submit(16, usize::MAX, done, |memory| memory.truncate_after(last_kept));
    }

    /// Removes the entries up to `index`, which may be beyond the last entry. If that empties the log, the next entry
    /// must be `index + 1`. `marker` (at most [`STATE_BYTES_MAX`] bytes) is stored with the purge; see
    /// [`purged`](Self::purged). Does nothing if the log is already purged that far.
    pub fn purge_to(&self, index: u64, marker: Bytes, done: Completion) {
        self.submit(marker.len(), STATE_BYTES_MAX, done, |memory| {
            memory.purge_to(index, marker)
        });
    }

    /// Sets a state slot to at most [`STATE_BYTES_MAX`] bytes. [`state`](Self::state) returns the value immediately.
    ///
    /// Unless `durable` is set, `done` does not wait for the disk. The value is then persisted with the next write,
    /// after [`LogOptions::lazy_flush`], or at close, whichever comes first.
    pub fn put_state(&self, slot: u8, value: Bytes, durable: bool, done: Completion) {
        self.submit(value.len(), STATE_BYTES_MAX, done, |memory| {
            memory.put_state(slot, value, durable)
        });
    }

    fn submit(&self, bytes: usize, bytes_max: usize, done: Completion, apply: impl FnOnce(&mut MemoryState) -> Op) {
        let shared = &self.0.shared;
        {
            let mut memory = self.wait_for_room(bytes);
            let op = match memory.refusal() {
                Some(error) if memory.closing => {
                    // The writer may have exited, so a queued operation would never complete.
                    drop(memory);
                    return done(Err(error));
                }
                Some(error) => Op::Refused(error),
                None if bytes > bytes_max => Op::Refused(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("{bytes} bytes in one call to the log, at most {bytes_max} are allowed"),
                )),
                None => apply(&mut memory),
            };
            memory.queue_bytes += bytes;
            memory.queue.push_back(QueuedOp { op, done, bytes });
        }
        match &self.0.backend {
            Backend::Thread(_) => {
                shared.work.notify_one();
            }
            Backend::Inline(writer) => shared.drain(writer),
            Backend::Driven(_, drive) => drive(FlushHandle(Arc::downgrade(&self.0))),
        }
    }

    fn wait_for_room(&self, bytes: usize) -> MutexGuard<'_, MemoryState> {
        let shared = &self.0.shared;
        let mut memory = shared.memory.lock();
        while memory.queue_bytes > 0
            && memory.queue_bytes.saturating_add(bytes) > shared.queue_bytes_max
            && memory.refusal().is_none()
            && memory.writer != Some(std::thread::current().id())
            // In the other modes no other thread would drain the queue.
            && matches!(self.0.backend, Backend::Thread(_))
        {
            shared.room.wait(&mut memory);
        }
        memory
    }

    /// Returns the value of a state slot, whether or not it is durable yet.
    pub fn state(&self, slot: u8) -> Option<Bytes> {
        self.0.shared.memory.lock().view.states.get(&slot).cloned()
    }

    /// Returns the highest purged index and its marker.
    pub fn purged(&self) -> Option<(u64, Bytes)> {
        self.0.shared.memory.lock().view.purged.clone()
    }

    /// Returns the index of the first entry, or `None` if the log is empty.
    pub fn first_index(&self) -> Option<u64> {
        let memory = self.0.shared.memory.lock();
        if memory.view.is_empty() {
            None
        } else {
            Some(memory.view.first)
        }
    }

    /// Returns the index of the last entry, or `None` if the log is empty.
    pub fn last_index(&self) -> Option<u64> {
        self.0.shared.memory.lock().view.last()
    }

    /// Returns true if entry `index` is cached. The cache always holds the newest entries, so a read from that index on
    /// needs no disk I/O.
    pub fn is_cached(&self, index: u64) -> bool {
        self.0.shared.memory.lock().is_cached(index)
    }

    /// Frees the cache except for its newest entries. Later reads of the others go to the segments.
    pub fn release_cache(&self) {
        self.0.shared.memory.lock().release_cache();
    }

    /// Returns the log's entries in `range`, in order and without gaps. Indexes outside the log are skipped. The result
    /// stops before exceeding `max_bytes`, but always includes the first entry. Concurrent appends, truncations and
    /// purges do not affect the result.
    pub fn read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let pieces = {
            let memory = self.0.shared.memory.lock();
            if let Some(error) = memory.refusal() {
                return Err(error);
            }
            memory.pieces(range, max_bytes)?
        };
        let mut entries = Vec::with_capacity(pieces.len());
        let mut run: Vec<(u64, EntryLocation)> = Vec::new();
        let mut from: Option<Arc<Segment>> = None;
        for (index, piece) in pieces {
            match piece {
                EntrySource::Cached(data) => {
                    read_run(from.as_deref(), &mut run, &mut entries)?;
                    entries.push((index, data));
                }
                EntrySource::OnDisk { segment, slot } => {
                    let joins = from.as_ref().is_some_and(|from| from.seq == segment.seq)
                        && run
                            .first()
                            .zip(run.last())
                            .is_none_or(|((_, first), (_, last))| follows(first, last, &slot));
                    if !joins {
                        read_run(from.as_deref(), &mut run, &mut entries)?;
                        from = Some(segment);
                    }
                    run.push((index, slot));
                }
            }
        }
        read_run(from.as_deref(), &mut run, &mut entries)?;
        Ok(entries)
    }

    /// Returns the counters since the log was opened.
    pub fn stats(&self) -> LogStats {
        self.0.shared.memory.lock().stats()
    }

    /// Returns the duration of the latest fsync of a batch. It excludes the time that the batch was queued.
    pub fn latest_fsync(&self) -> Duration {
        let memory = self.0.shared.memory.lock();
        memory.simulated_fsync.unwrap_or(memory.latest_fsync)
    }

    /// Sets whether writes wait for disk space, instead of stopping the log, when the next segment cannot be allocated.
    /// Only effective with [`WriterMode::Thread`]. Closing the log ends the wait.
    pub fn wait_for_space(&self, waits: bool) {
        self.0.shared.memory.lock().waits_for_space = waits && matches!(self.0.backend, Backend::Thread(_));
    }

    /// Makes the next write start a new segment, so that purging the current entries removes them from disk.
    pub fn end_segment(&self) {
        self.0.shared.memory.lock().ends_segment = true;
    }

    /// Returns a number for the oldest unfinished write, which changes when that has finished. Returns `None` if there
    /// is none, or if it only waits for disk space.
    pub fn unfinished_write(&self) -> Option<u64> {
        let memory = self.0.shared.memory.lock();
        ((memory.is_writing || !memory.queue.is_empty()) && !memory.is_full).then_some(memory.batches)
    }

    /// Returns whether writes are waiting for disk space.
    pub fn is_full(&self) -> bool {
        self.0.shared.memory.lock().is_full
    }

    /// Flushes the queue, stops the writer, and returns the error that stopped the log, if any. Later calls through
    /// other clones fail. When called from a callback, it does not wait for the writer to exit.
    pub fn close(self) -> io::Result<()> {
        self.0.shut_down();
        match &self.0.shared.memory.lock().poisoned {
            Some(poisoned) => Err(poisoned.to_io()),
            None => Ok(()),
        }
    }
}

impl Handle {
    fn shut_down(&self) {
        {
            let mut memory = self.shared.memory.lock();
            memory.closing = true;
            self.shared.work.notify_all();
            self.shared.room.notify_all();
        }
        match &self.backend {
            Backend::Thread(thread) => {
                let thread = thread.lock().take();
                if let Some(thread) = thread
                    && thread.thread().id() != std::thread::current().id()
                    && thread.join().is_err()
                {
                    tracing::error!("WAL writer thread panicked");
                }
            }
            Backend::Inline(writer) | Backend::Driven(writer, _) => {
                // The lock is already held only when closing from a callback. The outer call then continues writing.
                if let Some(mut writer) = writer.try_lock() {
                    writer.drain();
                    writer.finish();
                }
            }
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shut_down();
    }
}

/// Returns true if an entry is close enough to the preceding run to be read with it.
fn follows(first: &EntryLocation, last: &EntryLocation, next: &EntryLocation) -> bool {
    const RUN_BYTES_MAX: u64 = 1 << 20;
    const GAP_BYTES_MAX: u64 = 4 << 10;
    let end = |slot: &EntryLocation| u64::from(slot.offset) + ENTRY_HEADER as u64 + u64::from(slot.len);
    u64::from(next.offset) >= end(last)
        && u64::from(next.offset) - end(last) <= GAP_BYTES_MAX
        && end(next) - u64::from(first.offset) <= RUN_BYTES_MAX
}

/// Reads a run of nearby entries in one segment with a single read, and verifies each checksum.
fn read_run(
    from: Option<&Segment>,
    run: &mut Vec<(u64, EntryLocation)>,
    entries: &mut Vec<(u64, Bytes)>,
) -> io::Result<()> {
    let (Some(segment), Some((_, first)), Some((_, last))) = (from, run.first(), run.last()) else {
        return Ok(());
    };
    let start = first.offset as usize;
    let end = last.offset as usize + ENTRY_HEADER + last.len as usize;
    let mut buffer = vec![0; end - start];
    crate::disk::read_exact_at(&*segment.file, start as u64, &mut buffer)?;
    let buffer = Bytes::from(buffer);
    for (index, slot) in run.drain(..) {
        let at = slot.offset as usize - start;
        let len = slot.len as usize;
        let record = buffer.get(at..at + ENTRY_HEADER + len).unwrap_or_default();
        if record::entry_at(record, index).is_none_or(|data| data.len() != len) {
            let damaged = DamagedEntry {
                path: segment.path.clone(),
                offset: u64::from(slot.offset),
                index,
            };
            return Err(io::Error::new(io::ErrorKind::InvalidData, damaged));
        }
        entries.push((index, buffer.slice(at + ENTRY_HEADER..at + ENTRY_HEADER + len)));
    }
    Ok(())
}
