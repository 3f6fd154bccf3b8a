//! The queue of a replica's requests.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use engenho_peer_link::Sender;
use engenho_replication::{Io, Request};
use parking_lot::{Condvar, Mutex};

/// The queued bytes at which a link is no longer read. The device and the primary limit local requests themselves.
const REMOTE_BYTES_MAX: usize = 2 << 20;
/// The memory that a request takes beside its encoded bytes.
const OVERHEAD_BYTES: usize = 512;
/// The most written bytes in a batch of small I/O. Beyond it, receiving and writing in parallel repays a context switch.
const SMALL_BYTES_MAX: usize = 128 << 10;
/// The time for which reads pass a sync. Their answers must not hide a hung disk from the primary for longer.
const OVERTAKING_MAX: Duration = Duration::from_secs(2);

/// A link from a primary on another node.
pub(super) struct Caller {
    pub node: String,
    pub key: String,
    pub connection: u64,
    pub sender: Sender,
    /// The time since which the link is not read, because its thread waits for the disk.
    pub unread_since: Mutex<Option<Instant>>,
    /// The number of requests that were received and not yet answered.
    pub unanswered: AtomicUsize,
}

pub(super) struct Job {
    /// `None` for this node's primary.
    pub caller: Option<Arc<Caller>>,
    pub request: Request,
}

impl Job {
    pub(crate) fn connection(&self) -> u64 {
        self.caller.as_ref().map_or(0, |caller| caller.connection)
    }

    pub(crate) fn may_overtake(&self) -> bool {
        self.caller.is_none() && self.request.may_overtake()
    }
}

#[derive(Default)]
pub(super) struct Batch {
    /// Whether to apply the newest record before the jobs.
    pub apply: bool,
    pub jobs: Vec<Job>,
    remote_bytes: usize,
}

#[derive(Default)]
struct State {
    next: Batch,
    closed: bool,
    /// Whether the local device has read since the last flush. Only then is it worth a context switch to let reads pass.
    has_reads: bool,
    /// The time since which the replica's thread syncs without the replica's lock, amid a batch.
    syncing_since: Option<Instant>,
}

impl State {
    fn take_reads(&mut self) -> Vec<Job> {
        if self.closed || self.next.apply {
            return Vec::new();
        }
        self.next.jobs.extract_if(.., |job| job.may_overtake()).collect()
    }
}

/// Jobs are taken only under the replica's lock, so they run in order whichever thread takes them. Only local reads
/// pass a flush.
#[derive(Default)]
pub(super) struct Inbox {
    state: Mutex<State>,
    filled: Condvar,
    emptied: Condvar,
}

impl Inbox {
    /// Adds a job without blocking, and without waking the replica's thread.
    pub(crate) fn push(&self, job: Job, encoded_bytes: usize) {
        let mut state = self.state.lock();
        state.has_reads |= job.may_overtake();
        let next = &mut state.next;
        next.remote_bytes += job.caller.as_ref().map_or(0, |_| encoded_bytes + OVERHEAD_BYTES);
        next.jobs.push(job);
    }

    /// Waits until a link may be read. Returns false once the queue is closed.
    pub(crate) fn await_room(&self) -> bool {
        let mut state = self.state.lock();
        self.emptied.wait_while(&mut state, |state| {
            !state.closed && state.next.remote_bytes >= REMOTE_BYTES_MAX
        });
        !state.closed
    }

    pub(crate) fn wake(&self) {
        self.filled.notify_one();
    }

    pub(crate) fn request_apply(&self) {
        self.state.lock().next.apply = true;
        self.wake();
    }

    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.wake();
        self.emptied.notify_all();
    }

    /// Empties a closed queue, and opens it again. Its last reader must have ended.
    pub(crate) fn reopen(&self) {
        *self.state.lock() = State::default();
    }

    pub(crate) fn is_empty(&self) -> bool {
        let state = self.state.lock();
        !state.next.apply && state.next.jobs.is_empty()
    }

    /// Waits until there is work, the queue is closed, or the deadline has passed.
    pub(crate) fn await_work(&self, deadline: Option<Instant>) {
        let is_idle = |state: &mut State| !state.closed && !state.next.apply && state.next.jobs.is_empty();
        match deadline {
            Some(deadline) => _ = self.filled.wait_while_until(&mut self.state.lock(), is_idle, deadline),
            None => self.filled.wait_while(&mut self.state.lock(), is_idle),
        }
    }

    pub(crate) fn take(&self) -> Batch {
        let batch = std::mem::take(&mut self.state.lock().next);
        self.emptied.notify_all();
        batch
    }

    /// Returns whether the local device has read since the last call.
    pub(crate) fn take_has_reads(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_reads)
    }

    /// Holds back all jobs but local reads until [`Self::end_sync`], and takes those that wait.
    pub(crate) fn begin_sync(&self) -> Vec<Job> {
        let mut state = self.state.lock();
        state.syncing_since = Some(Instant::now());
        state.take_reads()
    }

    pub(crate) fn end_sync(&self) {
        self.state.lock().syncing_since = None;
    }

    /// Takes all jobs, if the only work is reads, small writes, and flushes that hold up no reader. During a sync, it
    /// takes the local reads.
    pub(crate) fn take_small_io(&self) -> Option<Vec<Job>> {
        let mut state = self.state.lock();
        if let Some(since) = state.syncing_since {
            return (since.elapsed() < OVERTAKING_MAX).then(|| state.take_reads());
        }
        let written = state.next.jobs.iter().map(|job| match job.request.io()? {
            Io::Write { data, .. } => Some(data.len()),
            Io::Read { .. } => Some(0),
            Io::Flush => (!state.has_reads).then_some(0),
            Io::Discard { .. } => None,
        });
        if state.closed || state.next.apply || written.sum::<Option<usize>>()? > SMALL_BYTES_MAX {
            return None;
        }
        self.emptied.notify_all();
        Some(std::mem::take(&mut state.next).jobs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: Io = Io::Read { offset: 0, length: 1 };

    fn push(inbox: &Inbox, io: &Io) {
        // The version, the ID and `Command::Io`, before the operation.
        let operation: &[u8] = if *io == READ { &[0, 0, 1] } else { &[3] };
        let request = Request::decode(&[&[1, 1, 2][..], operation].concat()).unwrap();
        assert_eq!(request.io(), Some(io));
        inbox.push(Job { caller: None, request }, 0);
    }

    fn small_io(inbox: &Inbox) -> Option<usize> {
        inbox.take_small_io().map(|jobs| jobs.len())
    }

    #[test]
    fn flush_leaves_the_device_thread_only_while_the_device_reads() {
        let inbox = Inbox::default();
        push(&inbox, &Io::Flush);
        assert_eq!(small_io(&inbox), Some(1));
        push(&inbox, &READ);
        assert_eq!(small_io(&inbox), Some(1));
        push(&inbox, &Io::Flush);
        assert_eq!(small_io(&inbox), None);
        assert!(inbox.take_has_reads() && !inbox.take_has_reads());
    }

    #[test]
    fn only_reads_pass_a_sync_and_not_for_long() {
        let inbox = Inbox::default();
        push(&inbox, &Io::Flush);
        push(&inbox, &READ);
        assert_eq!(inbox.begin_sync().len(), 1);
        push(&inbox, &READ);
        assert_eq!(small_io(&inbox), Some(1));
        inbox.state.lock().syncing_since = Some(Instant::now() - OVERTAKING_MAX);
        push(&inbox, &READ);
        assert_eq!(small_io(&inbox), None);
        inbox.end_sync();
        assert_eq!(inbox.take().jobs.len(), 2);
    }
}
