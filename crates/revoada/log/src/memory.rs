//! In-memory state of the WAL: entry locations, cache, small values such as the Raft vote, counters and the writer's queue.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Duration;

use bytes::Bytes;

use crate::error::Poisoned;
use crate::log::Completion;
use crate::metadata::LogMetadata;
use crate::segment::Segment;
use crate::stats::LogStats;

/// Location of an entry: its segment and offset or, while it is queued, the number of its append call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryLocation {
    place: u64,
    /// Offset of the entry's record in the segment.
    pub(crate) offset: u32,
    /// Length of the entry's data.
    pub(crate) len: u32,
}

const PENDING: u64 = 1 << 63;

impl EntryLocation {
    pub(crate) fn located(seq: u64, offset: u32, len: u32) -> Self {
        Self {
            place: seq,
            offset,
            len,
        }
    }

    fn pending(stamp: u64, len: u32) -> Self {
        Self {
            place: PENDING | stamp,
            offset: 0,
            len,
        }
    }

    /// Returns the segment number, once the entry is durable.
    pub(crate) fn segment(&self) -> Option<u64> {
        if self.place & PENDING == 0 {
            Some(self.place)
        } else {
            None
        }
    }
}

/// One operation queued for the writer.
pub(crate) struct QueuedOp {
    pub(crate) op: Op,
    pub(crate) done: Completion,
    pub(crate) bytes: usize,
}

pub(crate) enum Op {
    Append {
        stamp: u64,
        entries: Vec<(u64, Bytes)>,
    },
    TruncateAfter(Option<u64>),
    PurgeTo(u64, Bytes),
    State {
        slot: u8,
        value: Bytes,
        durable: bool,
    },
    /// Changes nothing, but completes in queue order.
    Nothing,
    /// A rejected operation, which fails in queue order.
    Refused(io::Error),
}

/// Source of an entry to read: the cache or a segment.
pub(crate) enum EntrySource {
    Cached(Bytes),
    OnDisk { segment: Arc<Segment>, slot: EntryLocation },
}

/// State behind the log's single lock. No I/O happens while the lock is held.
pub(crate) struct MemoryState {
    /// The log's metadata after all submitted operations, durable or not.
    pub(crate) view: LogMetadata,
    /// One per entry of `view`.
    slots: VecDeque<EntryLocation>,
    /// Data of the newest entries, ending with the last entry.
    cache: VecDeque<Bytes>,
    cache_bytes: usize,
    cache_bytes_max: usize,
    next_stamp: u64,
    pub(crate) segments: BTreeMap<u64, Arc<Segment>>,
    pub(crate) queue: VecDeque<QueuedOp>,
    pub(crate) queue_bytes: usize,
    pub(crate) closing: bool,
    /// See [`Log::wait_for_space`](crate::Log::wait_for_space).
    pub(crate) waits_for_space: bool,
    /// See [`Log::end_segment`](crate::Log::end_segment).
    pub(crate) ends_segment: bool,
    /// True while the writer is waiting for disk space.
    pub(crate) is_full: bool,
    pub(crate) poisoned: Option<Poisoned>,
    /// The thread that is currently writing. It must never wait for queue capacity.
    pub(crate) writer: Option<ThreadId>,
    /// True while the writer is busy with a batch.
    pub(crate) is_writing: bool,
    /// Number of batches that it has finished.
    pub(crate) batches: u64,
    pub(crate) stats: LogStats,
    /// See [`Log::latest_fsync`](crate::Log::latest_fsync).
    pub(crate) latest_fsync: Duration,
    /// Replaces `latest_fsync`; see [`FlushHandle::run_with_latency`](crate::FlushHandle::run_with_latency).
    pub(crate) simulated_fsync: Option<Duration>,
}

impl MemoryState {
    pub(crate) fn new(view: LogMetadata, slots: VecDeque<EntryLocation>, cache_bytes_max: usize) -> Self {
        Self {
            view,
            slots,
            cache: VecDeque::new(),
            cache_bytes: 0,
            cache_bytes_max,
            next_stamp: 0,
            segments: BTreeMap::new(),
            queue: VecDeque::new(),
            queue_bytes: 0,
            closing: false,
            waits_for_space: false,
            ends_segment: false,
            is_full: false,
            poisoned: None,
            writer: None,
            is_writing: false,
            batches: 0,
            stats: LogStats::default(),
            latest_fsync: Duration::ZERO,
            simulated_fsync: None,
        }
    }

    /// Returns the error that all calls fail with, if the log is poisoned or closed.
    pub(crate) fn refusal(&self) -> Option<io::Error> {
        if let Some(poisoned) = &self.poisoned {
            return Some(poisoned.to_io());
        }
        self.closing.then(|| io::Error::other("the log is closed"))
    }

    /// Makes entries readable, either all or none.
    pub(crate) fn append(&mut self, entries: Vec<(u64, Bytes)>) -> Op {
        let Some((first, _)) = entries.first() else {
            return Op::Nothing;
        };
        let consecutive = entries
            .windows(2)
            .all(|pair| pair[0].0.checked_add(1) == Some(pair[1].0));
        let refused = |what: String| Op::Refused(io::Error::new(io::ErrorKind::InvalidInput, what));
        if !consecutive {
            return refused(format!("the entries that begin with {first} are not consecutive"));
        }
        let stamp = self.next_stamp;
        for (index, data) in &entries {
            // Only the first entry can fail, or the last if the index overflows.
            if let Err(what) = self.view.append(*index) {
                return refused(what);
            }
            self.slots.push_back(EntryLocation::pending(stamp, data.len() as u32));
            self.cache.push_back(data.clone());
            self.cache_bytes += data.len();
        }
        self.next_stamp += 1;
        self.evict();
        Op::Append { stamp, entries }
    }

    pub(crate) fn truncate_after(&mut self, last_kept: Option<u64>) -> Op {
        let before = self.view.next;
        if let Err(what) = self.view.truncate_after(last_kept) {
            return Op::Refused(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        if self.view.next == before {
            return Op::Nothing;
        }
        for _ in self.view.next..before {
            self.slots.pop_back();
            self.cache_bytes -= self.cache.pop_back().map_or(0, |data| data.len());
        }
        Op::TruncateAfter(last_kept)
    }

    pub(crate) fn purge_to(&mut self, index: u64, marker: Bytes) -> Op {
        if !self.view.purge_to(index, &marker) {
            return Op::Nothing;
        }
        let live = self.view.next - self.view.first;
        while self.slots.len() as u64 > live {
            self.slots.pop_front();
        }
        while self.cache.len() > self.slots.len() {
            self.cache_bytes -= self.cache.pop_front().map_or(0, |data| data.len());
        }
        Op::PurgeTo(index, marker)
    }

    pub(crate) fn put_state(&mut self, slot: u8, value: Bytes, durable: bool) -> Op {
        self.view.put_state(slot, value.clone());
        Op::State { slot, value, durable }
    }

    /// Records the location of a durable entry, unless the entry has since been replaced or removed.
    pub(crate) fn locate(&mut self, stamp: u64, index: u64, seq: u64, offset: u32) {
        let Some(at) = index.checked_sub(self.view.first) else {
            return;
        };
        if let Some(slot) = self.slots.get_mut(at as usize)
            && slot.place == PENDING | stamp
        {
            *slot = EntryLocation::located(seq, offset, slot.len);
        }
    }

    /// Evicts the oldest cached entries down to the size limit. Entries that are not yet durable are never evicted.
    pub(crate) fn evict(&mut self) {
        self.evict_to(self.cache_bytes_max, 0);
    }

    /// Evicts all but the newest entries. Raft reads the last one again, which must not wait for a disk.
    pub(crate) fn release_cache(&mut self) {
        const KEPT_BYTES: usize = 256 << 10;
        self.evict_to(KEPT_BYTES, 1);
        self.cache.shrink_to_fit();
    }

    fn evict_to(&mut self, bytes_max: usize, entries_min: usize) {
        while self.cache_bytes > bytes_max && self.cache.len() > entries_min {
            let oldest = self.slots.len() - self.cache.len();
            if self.slots.get(oldest).is_none_or(|slot| slot.segment().is_none()) {
                break;
            }
            self.cache_bytes -= self.cache.pop_front().map_or(0, |data| data.len());
        }
    }

    /// Returns true if entry `index` is cached.
    pub(crate) fn is_cached(&self, index: u64) -> bool {
        (self.view.next - self.cache.len() as u64..self.view.next).contains(&index)
    }

    /// Returns the sources of the existing entries in `range`: as many as fit in `max_bytes`, but at least one.
    pub(crate) fn pieces(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<(u64, EntrySource)>> {
        let indexes = range.start.max(self.view.first)..range.end.min(self.view.next);
        let cached_from = self.slots.len() - self.cache.len();
        let mut pieces = Vec::new();
        let mut bytes = 0usize;
        for index in indexes {
            let at = (index - self.view.first) as usize;
            let hole = || {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("log entry {index} is in neither the cache nor a segment"),
                )
            };
            let slot = self.slots.get(at).ok_or_else(hole)?;
            bytes = bytes.saturating_add(slot.len as usize);
            if bytes > max_bytes && !pieces.is_empty() {
                break;
            }
            let piece = match at.checked_sub(cached_from).and_then(|at| self.cache.get(at)) {
                Some(data) => EntrySource::Cached(data.clone()),
                None => {
                    let segment = slot
                        .segment()
                        .and_then(|seq| self.segments.get(&seq))
                        .ok_or_else(hole)?;
                    EntrySource::OnDisk {
                        segment: segment.clone(),
                        slot: *slot,
                    }
                }
            };
            pieces.push((index, piece));
        }
        Ok(pieces)
    }

    pub(crate) fn stats(&self) -> LogStats {
        LogStats {
            segments: self.segments.len(),
            entries: self.view.next - self.view.first,
            queued_bytes: self.queue_bytes,
            cached_bytes: self.cache_bytes,
            ..self.stats.clone()
        }
    }
}
