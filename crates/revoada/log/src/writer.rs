//! The WAL writer (group commit): writes the queued operations as one frame, fsyncs once, then runs the callbacks in
//! order.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::disk::Disk;
use crate::error::{Poisoned, is_out_of_space};
use crate::frame::{self, FRAME_HEADER};
use crate::log::{Completion, Shared};
use crate::memory::{Op, QueuedOp};
use crate::metadata::LogMetadata;
use crate::options::LogOptions;
use crate::record::Record;
use crate::recover::LiveSegment;
use crate::segment::{self, ActiveSegment};

/// Retry interval while the disk is full.
const SPACE_POLL: Duration = Duration::from_millis(250);

/// Unit in which small frames fill the space ahead of them with zeros. The first write to a preallocated block also
/// changes the file's metadata, which doubles the time of its fsync.
const ZEROED_BYTES: u64 = 32 << 10;

pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: LogOptions,
    shared: Arc<Shared>,
    /// Metadata of the durable part of the log.
    durable: LogMetadata,
    active: ActiveSegment,
    /// All segments, oldest first, the active one last.
    used: VecDeque<LiveSegment>,
    /// Non-durable state slots waiting for the next frame.
    lazy: BTreeMap<u8, Bytes>,
    /// Deadline for writing those slots if no other write occurs.
    lazy_deadline: Option<Instant>,
    /// True if a frame was written since the log was opened.
    wrote: bool,
    buffer: Vec<u8>,
}

/// An entry in the write buffer: the stamp of its append call, its index, and the offset of its record in the frame.
type BufferedEntry = (u64, u64, usize);

impl Writer {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        options: LogOptions,
        shared: Arc<Shared>,
        durable: LogMetadata,
        active: ActiveSegment,
        used: VecDeque<LiveSegment>,
    ) -> Self {
        Self {
            disk,
            dir,
            options,
            shared,
            durable,
            active,
            used,
            lazy: BTreeMap::new(),
            lazy_deadline: None,
            wrote: false,
            buffer: Vec::new(),
        }
    }

    /// Main loop of the writer thread. Returns when the log is closed and all queued operations have completed.
    pub(crate) fn run(mut self) {
        self.shared.memory.lock().writer = Some(std::thread::current().id());
        loop {
            let batch = {
                let mut memory = self.shared.memory.lock();
                while memory.queue.is_empty() && !memory.closing {
                    match self.lazy_deadline {
                        None => self.shared.work.wait(&mut memory),
                        Some(deadline) => {
                            if self.shared.work.wait_until(&mut memory, deadline).timed_out() {
                                break;
                            }
                        }
                    }
                }
                if memory.queue.is_empty() && memory.closing {
                    break;
                }
                self.shared.take_batch(&mut memory, self.options.batch_bytes)
            };
            self.commit(batch, false);
        }
        self.finish();
    }

    /// Writes the queued operations on the calling thread.
    pub(crate) fn drain(&mut self) {
        loop {
            let batch = {
                let mut memory = self.shared.memory.lock();
                if memory.queue.is_empty() {
                    memory.writer = None;
                    return;
                }
                memory.writer = Some(std::thread::current().id());
                self.shared.take_batch(&mut memory, self.options.batch_bytes)
            };
            self.commit(batch, false);
        }
    }

    /// Writes a final frame, so that later corruption of the frame before it cannot be mistaken for a torn tail.
    pub(crate) fn finish(&mut self) {
        if self.wrote || !self.lazy.is_empty() {
            self.commit(Vec::new(), true);
        }
        self.wrote = false;
    }

    /// Makes a batch durable and runs its callbacks. An empty batch writes the pending state slots.
    fn commit(&mut self, batch: Vec<QueuedOp>, last: bool) {
        let poisoned = self.shared.memory.lock().poisoned.clone();
        let mut placed = Vec::new();
        let outcome = match poisoned {
            Some(poisoned) => Err(poisoned),
            None => self.write(&batch, last, &mut placed),
        };
        if let Err(poisoned) = &outcome {
            let mut memory = self.shared.memory.lock();
            if memory.poisoned.is_none() {
                tracing::error!(error = %poisoned, "failed to write the WAL; it accepts no more writes");
                memory.poisoned = Some(poisoned.clone());
            }
            self.shared.room.notify_all();
            self.lazy.clear();
            self.lazy_deadline = None;
        }
        for call in batch {
            let result = match (&outcome, call.op) {
                (_, Op::Refused(error)) => Err(error),
                (Ok(()), _) => Ok(()),
                (Err(poisoned), _) => Err(poisoned.to_io()),
            };
            report(call.done, result);
        }
        if outcome.is_ok() {
            self.remove_purged();
        }
        let mut memory = self.shared.memory.lock();
        (memory.is_writing, memory.batches) = (false, memory.batches + 1);
    }

    fn write(&mut self, batch: &[QueuedOp], last: bool, placed: &mut Vec<BufferedEntry>) -> Result<(), Poisoned> {
        let must = last
            || batch.is_empty()
            || batch
                .iter()
                .any(|call| !matches!(call.op, Op::Nothing | Op::Refused(_) | Op::State { durable: false, .. }));
        if !must {
            for call in batch {
                if let Op::State { slot, value, .. } = &call.op {
                    self.lazy.insert(*slot, value.clone());
                    self.lazy_deadline
                        .get_or_insert_with(|| Instant::now() + self.options.lazy_flush);
                }
            }
            return Ok(());
        }
        self.fill_buffer(batch, placed);
        let ends_segment = std::mem::take(&mut self.shared.memory.lock().ends_segment);
        if ends_segment || self.active.pos + self.buffer.len() as u64 > self.active.capacity {
            self.rotate()?;
        }
        let (seq, pos) = (self.active.segment.seq, self.active.pos);
        frame::seal(&mut self.buffer, seq, pos);
        let frame_bytes = self.buffer.len();
        self.buffer
            .resize(padded_bytes(pos, frame_bytes as u64, self.active.capacity) as usize, 0);
        let segment = self.active.segment.clone();
        segment
            .file
            .write_at(pos, &self.buffer)
            .map_err(Poisoned::new("write", &segment.path))?;
        let started = Instant::now();
        #[cfg(feature = "mutations")]
        let must_sync = !sim_mutation::is("skip-fsync");
        #[cfg(not(feature = "mutations"))]
        let must_sync = true;
        if must_sync {
            segment.file.sync_data().map_err(Poisoned::new("sync", &segment.path))?;
        }
        let took = started.elapsed();
        self.active.pos = frame::align(pos as usize + frame_bytes) as u64;
        self.wrote = true;
        self.note_durable(batch);

        let mut memory = self.shared.memory.lock();
        for (stamp, index, offset) in placed.iter() {
            memory.locate(*stamp, *index, seq, (pos as usize + offset) as u32);
        }
        memory.evict();
        memory.latest_fsync = took;
        let stats = &mut memory.stats;
        stats.entries_appended += placed.len() as u64;
        stats.frames += 1;
        stats.bytes_written += self.buffer.len() as u64;
        stats.count_fsync(took);
        if !batch.is_empty() {
            stats.count_batch(batch.len());
        }
        Ok(())
    }

    fn fill_buffer(&mut self, batch: &[QueuedOp], placed: &mut Vec<BufferedEntry>) {
        const KEPT_BYTES: usize = 8 << 20;
        self.buffer.clear();
        self.buffer.shrink_to(KEPT_BYTES);
        self.buffer.resize(FRAME_HEADER, 0);
        for (slot, value) in &self.lazy {
            Record::State { slot: *slot, value }.encode(&mut self.buffer);
        }
        for call in batch {
            match &call.op {
                Op::Append { stamp, entries } => {
                    for (index, data) in entries {
                        placed.push((*stamp, *index, self.buffer.len()));
                        Record::Entry { index: *index, data }.encode(&mut self.buffer);
                    }
                }
                Op::TruncateAfter(last_kept) => {
                    Record::TruncateAfter { last_kept: *last_kept }.encode(&mut self.buffer);
                }
                Op::PurgeTo(index, marker) => {
                    Record::PurgeTo { index: *index, marker }.encode(&mut self.buffer);
                }
                Op::State { slot, value, .. } => {
                    Record::State { slot: *slot, value }.encode(&mut self.buffer);
                }
                Op::Nothing | Op::Refused(_) => {}
            }
        }
    }

    /// Creates the next segment, waiting for disk space if the log is configured to. A failed attempt leaves only a
    /// temporary file.
    fn create_segment(&self) -> Result<ActiveSegment, Poisoned> {
        loop {
            let created = segment::create(
                &*self.disk,
                &self.dir,
                self.active.segment.seq + 1,
                &self.durable,
                self.active.pos,
                self.options.segment_bytes,
                self.buffer.len(),
            );
            let lacks_space = created
                .as_ref()
                .is_err_and(|error| is_out_of_space(&error.source) && error.path.ends_with(segment::TEMP_NAME));
            let mut memory = self.shared.memory.lock();
            let waits = lacks_space && memory.waits_for_space && !memory.closing;
            let waited = std::mem::replace(&mut memory.is_full, waits);
            drop(memory);
            if !waits {
                if waited && created.is_ok() {
                    tracing::info!("disk space is available again; resuming WAL writes");
                }
                return created;
            }
            if !waited {
                tracing::error!(dir = %self.dir.display(), "the disk is full; writes are refused until space is available");
            }
            std::thread::sleep(SPACE_POLL);
        }
    }

    /// Switches to a new segment that is large enough for the buffer.
    fn rotate(&mut self) -> Result<(), Poisoned> {
        let active = self.create_segment()?;
        let segment = active.segment.clone();
        self.used.push_back(LiveSegment {
            segment: segment.clone(),
            max_index: None,
        });
        self.active = active;
        let mut memory = self.shared.memory.lock();
        memory.stats.frames += 1;
        memory.stats.fsyncs += 1;
        memory.stats.bytes_written += self.active.pos;
        memory.segments.insert(segment.seq, segment);
        Ok(())
    }

    /// Applies a batch that was just fsynced to the durable metadata.
    fn note_durable(&mut self, batch: &[QueuedOp]) {
        self.lazy_deadline = None;
        for (slot, value) in std::mem::take(&mut self.lazy) {
            self.durable.put_state(slot, value);
        }
        for call in batch {
            // The operations were validated against the in-memory metadata, which is ahead by exactly these operations.
            let checked = match &call.op {
                Op::Append { entries, .. } => {
                    if let (Some(used), Some((index, _))) = (self.used.back_mut(), entries.last()) {
                        used.max_index = Some(*index);
                    }
                    entries.iter().try_for_each(|(index, _)| self.durable.append(*index))
                }
                Op::TruncateAfter(last_kept) => {
                    let checked = self.durable.truncate_after(*last_kept);
                    let last = self.durable.last();
                    for used in &mut self.used {
                        used.max_index = used.max_index.min(last);
                    }
                    checked
                }
                Op::PurgeTo(index, marker) => {
                    self.durable.purge_to(*index, marker);
                    Ok(())
                }
                Op::State { slot, value, .. } => {
                    self.durable.put_state(*slot, value.clone());
                    Ok(())
                }
                Op::Nothing | Op::Refused(_) => Ok(()),
            };
            debug_assert_eq!(checked, Ok(()));
        }
    }

    /// Removes the oldest segments whose entries are all purged. A failure is harmless, because the next purge or
    /// restart retries. The removal needs no fsync, because recovery removes segments that reappear.
    pub(crate) fn remove_purged(&mut self) {
        let purged = self.durable.purged_index();
        while self.used.len() > 1 {
            let Some(oldest) = self.used.front() else { break };
            if oldest.max_index.is_some() && oldest.max_index > purged {
                break;
            }
            if let Err(error) = self.disk.remove(&oldest.segment.path)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(path = %oldest.segment.path.display(), %error, "failed to remove a purged WAL segment");
                break;
            }
            self.shared.memory.lock().segments.remove(&oldest.segment.seq);
            self.used.pop_front();
        }
    }
}

/// Returns the length of the write of a frame at `pos`, with the zeros that follow it. See [`ZEROED_BYTES`].
fn padded_bytes(pos: u64, frame_bytes: u64, capacity: u64) -> u64 {
    let last_unit = (pos + frame_bytes) / ZEROED_BYTES;
    if frame_bytes >= ZEROED_BYTES || last_unit == pos / ZEROED_BYTES {
        return frame_bytes;
    }
    let end = capacity.min((last_unit + 1) * ZEROED_BYTES);
    frame_bytes.max(end.saturating_sub(pos))
}

fn report(done: Completion, result: io::Result<()>) {
    // A panic in one callback must not prevent the remaining callbacks from running.
    if catch_unwind(AssertUnwindSafe(move || done(result))).is_err() {
        tracing::error!("WAL completion callback panicked");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_frame_that_enters_a_unit_is_padded() {
        const UNIT: u64 = ZEROED_BYTES;
        for (pos, frame_bytes, capacity, written) in [
            (UNIT + 8, 100, 4 * UNIT, 100),
            (UNIT - 8, 100, 4 * UNIT, UNIT + 8),
            (UNIT - 8, 8, 4 * UNIT, UNIT + 8),
            (UNIT - 8, 100, UNIT + 200, 208),
            (UNIT - 8, 8, UNIT, 8),
            (UNIT - 8, UNIT, 4 * UNIT, UNIT),
        ] {
            assert_eq!(
                padded_bytes(pos, frame_bytes, capacity),
                written,
                "{frame_bytes} bytes at {pos}"
            );
        }
    }
}
