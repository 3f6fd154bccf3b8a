//! The queue of a replica's requests.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;

use engenho_peer_link::Sender;
use engenho_replication::{Io, Request};
use parking_lot::{Condvar, Mutex};

/// The queued bytes at which a link is no longer read. The device and the primary limit local requests themselves.
const REMOTE_BYTES_MAX: usize = 2 << 20;
/// The memory that a request takes beside its encoded bytes.
const OVERHEAD_BYTES: usize = 512;
/// The most written bytes in a batch of small I/O. Beyond it, receiving and writing in parallel repays a context switch.
const SMALL_BYTES_MAX: usize = 128 << 10;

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
    pub fn connection(&self) -> u64 {
        self.caller.as_ref().map_or(0, |caller| caller.connection)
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
}

/// Jobs are taken only under the replica's lock, so they run in order whichever thread takes them.
#[derive(Default)]
pub(super) struct Inbox {
    state: Mutex<State>,
    filled: Condvar,
    emptied: Condvar,
}

impl Inbox {
    /// Adds a job without blocking, and without waking the replica's thread.
    pub fn push(&self, job: Job, encoded_bytes: usize) {
        let next = &mut self.state.lock().next;
        next.remote_bytes += job.caller.as_ref().map_or(0, |_| encoded_bytes + OVERHEAD_BYTES);
        next.jobs.push(job);
    }

    /// Waits until a link may be read. Returns false once the queue is closed.
    pub fn await_room(&self) -> bool {
        let mut state = self.state.lock();
        self.emptied.wait_while(&mut state, |state| {
            !state.closed && state.next.remote_bytes >= REMOTE_BYTES_MAX
        });
        !state.closed
    }

    pub fn wake(&self) {
        self.filled.notify_one();
    }

    pub fn request_apply(&self) {
        self.state.lock().next.apply = true;
        self.wake();
    }

    pub fn close(&self) {
        self.state.lock().closed = true;
        self.wake();
        self.emptied.notify_all();
    }

    /// Waits until there is work, the queue is closed, or the deadline has passed.
    pub fn await_work(&self, deadline: Option<Instant>) {
        let is_idle = |state: &mut State| !state.closed && !state.next.apply && state.next.jobs.is_empty();
        match deadline {
            Some(deadline) => _ = self.filled.wait_while_until(&mut self.state.lock(), is_idle, deadline),
            None => self.filled.wait_while(&mut self.state.lock(), is_idle),
        }
    }

    pub fn take(&self) -> Batch {
        let batch = std::mem::take(&mut self.state.lock().next);
        self.emptied.notify_all();
        batch
    }

    /// Takes all jobs, if the only work is reads, flushes and small writes.
    pub fn take_small_io(&self) -> Option<Vec<Job>> {
        let mut state = self.state.lock();
        let written = state.next.jobs.iter().map(|job| match job.request.io()? {
            Io::Write { data, .. } => Some(data.len()),
            Io::Read { .. } | Io::Flush => Some(0),
            Io::Discard { .. } => None,
        });
        if state.closed || state.next.apply || written.sum::<Option<usize>>()? > SMALL_BYTES_MAX {
            return None;
        }
        self.emptied.notify_all();
        Some(std::mem::take(&mut state.next).jobs)
    }
}
