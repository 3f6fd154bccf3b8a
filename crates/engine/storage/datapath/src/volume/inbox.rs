//! The queue of a replica's requests. The replica has a thread only while it has work.

use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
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

/// The time without work after which the replica's thread ends.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// Starts the replica's thread.
type Starter = Box<dyn Fn() -> io::Result<()> + Send + Sync>;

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
    has_thread: bool,
    /// Whether the local device has read since the last flush. Only then is it worth a context switch to let reads pass.
    has_reads: bool,
    /// The time since which the replica's thread syncs without the replica's lock, amid a batch.
    syncing_since: Option<Instant>,
}

impl State {
    fn has_work(&self) -> bool {
        self.next.apply || !self.next.jobs.is_empty()
    }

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
    starter: OnceLock<Starter>,
}

impl Inbox {
    /// Sets the function that starts the replica's thread, which must run until [`Self::await_work`] returns false.
    pub(crate) fn start_threads_with(&self, starter: Starter) {
        self.starter.get_or_init(|| starter);
    }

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

    /// Wakes or starts the replica's thread, if it has work. The timer repeats a start that finds no spare either.
    pub(crate) fn wake(&self) {
        let mut state = self.state.lock();
        if state.closed || !state.has_work() {
            return;
        }
        if state.has_thread {
            drop(state);
            self.filled.notify_one();
        } else {
            state.has_thread = self.starter.get().is_some_and(|start| start().is_ok());
        }
    }

    pub(crate) fn request_apply(&self) {
        self.state.lock().next.apply = true;
        self.wake();
    }

    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.filled.notify_one();
        self.emptied.notify_all();
    }

    /// Closes the queue, and waits until the replica's thread has left it.
    pub(crate) fn close_and_wait(&self) {
        self.close();
        self.emptied
            .wait_while(&mut self.state.lock(), |state| state.has_thread);
    }

    /// Empties the queue after [`Self::close_and_wait`], and opens it again.
    pub(crate) fn reopen(&self) {
        *self.state.lock() = State::default();
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.state.lock().has_work()
    }

    /// Waits until there is work, or the deadline has passed. Returns false if the thread must end instead, because
    /// the queue is closed, or has been idle without a deadline.
    pub(crate) fn await_work(&self, deadline: Option<Instant>) -> bool {
        let mut state = self.state.lock();
        let until = deadline.unwrap_or_else(|| Instant::now() + IDLE_MAX);
        let is_idle = |state: &mut State| !state.closed && !state.has_work();
        self.filled.wait_while_until(&mut state, is_idle, until);
        state.has_thread = !state.closed && (deadline.is_some() || state.has_work());
        if !state.has_thread {
            self.emptied.notify_all();
        }
        state.has_thread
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

    /// Takes all jobs, if the only work is pings.
    pub(crate) fn take_pings(&self) -> Option<Vec<Job>> {
        let mut state = self.state.lock();
        let is_busy = state.closed || state.next.apply || state.syncing_since.is_some();
        if is_busy || !state.next.jobs.iter().all(|job| job.request.is_ping()) {
            return None;
        }
        self.emptied.notify_all();
        Some(std::mem::take(&mut state.next).jobs)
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
    use std::sync::atomic::Ordering::Relaxed;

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
    fn thread_is_started_for_work_and_again_after_a_failure_or_its_end() {
        let inbox = Inbox::default();
        let starts = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&starts);
        inbox.start_threads_with(Box::new(move || match counter.fetch_add(1, Relaxed) {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }));
        let starts_after_wake = || {
            inbox.wake();
            starts.load(Relaxed)
        };
        assert_eq!(starts_after_wake(), 0);
        push(&inbox, &Io::Flush);
        assert_eq!([(); 3].map(|()| starts_after_wake()), [1, 2, 2]);
        assert!(inbox.await_work(None) && inbox.take_pings().is_none());
        assert_eq!(inbox.take().jobs.len(), 1);
        assert!(inbox.await_work(Some(Instant::now())) && !inbox.await_work(None));
        push(&inbox, &Io::Flush);
        assert_eq!(starts_after_wake(), 3);
        inbox.close();
        assert!(!inbox.await_work(None));
        assert_eq!(starts_after_wake(), 3);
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
