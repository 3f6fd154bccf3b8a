//! The FUSE connection of one device, and the thread that reads its requests.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::buffers::Buffers;
use crate::frontend::{Fault, Handler, IN_FLIGHT_MAX, Op, Reply, Request};
use crate::fuse::{self, Action};
use crate::handover::Descriptors;
use crate::idle::{Idle, Source};
use crate::os;
use crate::shared::{Flag, Pending, Shared};

/// The time without requests after which a device gives its buffers and its thread back.
const IDLE_MAX: Duration = Duration::from_secs(1);
/// The written data at which a batch goes to the handler, although more requests may wait.
const BATCH_BYTES: usize = 256 << 10;

pub(crate) struct Connection {
    files: Arc<Descriptors>,
    /// An eventfd that interrupts the thread's wait.
    waker: File,
    buffers: Buffers,
    idle: Arc<Idle<Self>>,
    state: Mutex<State>,
}

struct State {
    shared: Shared,
    /// Requests that the handler has not seen.
    backlog: Vec<(u64, Op)>,
    handler: Option<Handler>,
    /// The number of the one thread that may read requests.
    thread: u64,
    /// The time at which that thread called the handler, until the call returns.
    called_at: Option<Instant>,
    /// Whether the thread waits for an answer to make room.
    is_full: bool,
    is_closed: bool,
}

impl Source for Connection {
    fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        [self.files.fuse.as_fd(), self.waker.as_fd()].into_iter()
    }

    fn on_input(self: &Arc<Self>) -> io::Result<bool> {
        let thread = self.state.lock().thread;
        self.spawn(thread).map(|()| false)
    }
}

impl Connection {
    /// Starts to serve a new or inherited connection.
    pub(crate) fn start(files: Arc<Descriptors>, idle: &Arc<Idle<Self>>) -> io::Result<Arc<Self>> {
        let mut shared = Shared::open(&files.memory)?;
        let unanswered = shared.recover(&files.fuse)?;
        let state = Mutex::new(State {
            shared,
            backlog: Vec::new(),
            handler: None,
            thread: 0,
            called_at: None,
            is_full: false,
            is_closed: false,
        });
        let connection = Arc::new(Self {
            files,
            waker: os::eventfd()?,
            buffers: Buffers::default(),
            idle: Arc::clone(idle),
            state,
        });
        for request in unanswered {
            connection.dispatch(&mut connection.state.lock(), &request);
        }
        connection.spawn(0)?;
        Ok(connection)
    }

    fn spawn(self: &Arc<Self>, thread: u64) -> io::Result<()> {
        let reader = self.clone();
        self.idle.threads.run(move || reader.run(thread))
    }

    /// Replaces a thread that is blocked in the handler. That one ends when the handler returns.
    pub(crate) fn unblock(self: &Arc<Self>, blocked_max: Duration) {
        let mut state = self.state.lock();
        if state.called_at.is_some_and(|at| at.elapsed() >= blocked_max) && self.spawn(state.thread + 1).is_ok() {
            state.thread += 1;
            state.called_at = None;
        }
    }

    pub(crate) fn shared(&self) -> MappedMutexGuard<'_, Shared> {
        MutexGuard::map(self.state.lock(), |state| &mut state.shared)
    }

    pub(crate) fn serve(&self, handler: Handler) {
        let _unused = self.state.lock().handler.replace(handler);
        self.wake();
    }

    /// Enlarges the file. The loop device follows when it is told to.
    pub(crate) fn extend(&self, size_bytes: u64) -> io::Result<()> {
        let mut shared = self.shared();
        let (size_bytes, tag) = (size_bytes.max(shared.size_bytes()), shared.tag());
        shared.store(size_bytes, &tag);
        drop(shared);
        fuse::extend(&self.files.fuse, size_bytes)
    }

    pub(crate) fn fail(&self) {
        let mut state = self.state.lock();
        state.shared.set(Flag::Failed);
        state.backlog.clear();
        for head in state.shared.take_all() {
            fuse::answer(&self.files.fuse, &head, Err(libc::EIO));
        }
        self.wake();
    }

    /// Fails the device, and ends the thread.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.fail();
    }

    fn wake(&self) {
        let _ = (&self.waker).write(&1_u64.to_ne_bytes());
    }

    /// The handler is called and dropped without the lock, because it may answer requests.
    fn run(mut self: Arc<Self>, thread: u64) {
        loop {
            let mut state = self.state.lock();
            if state.shared.is(Flag::Failed) {
                let handler = state.handler.take();
                MutexGuard::unlocked(&mut state, || drop(handler));
            }
            if state.is_closed {
                return;
            }
            let events = self.receive(&mut state);
            let handler = state.handler.clone().filter(|_| !state.backlog.is_empty());
            let mut requests = Vec::new();
            if handler.is_some() {
                state.called_at = Some(Instant::now());
                requests.extend(state.backlog.drain(..).map(|(unique, op)| Request {
                    op,
                    reply: self.reply(unique),
                }));
            }
            drop(state);
            if let Some(handler) = handler {
                // A blocked handler must not keep a detached device's connection open, or its users would hang.
                let connection = Arc::downgrade(&self);
                drop(self);
                handler(requests);
                let Some(connection) = connection.upgrade() else { return };
                self = connection;
                let mut state = self.state.lock();
                if state.thread != thread {
                    return;
                }
                state.called_at = None;
            }
            if !self.wait(events) {
                return self.idle.add(self.clone());
            }
        }
    }

    /// Reads a batch of requests. Returns the events of the FUSE descriptor to wait for before the next batch.
    fn receive(&self, state: &mut MutexGuard<'_, State>) -> i16 {
        use ErrorKind::{Interrupted, OutOfMemory, WouldBlock};
        let mut bytes = 0;
        for _ in 0..IN_FLIGHT_MAX {
            match state.shared.receive(&self.files.fuse) {
                Ok(Some(request)) => {
                    self.dispatch(state, &request);
                    bytes += request.head.data_bytes();
                    if bytes >= BATCH_BYTES {
                        break;
                    }
                }
                Ok(None) => {
                    state.is_full = true;
                    return 0;
                }
                Err(error) if matches!(error.kind(), WouldBlock | Interrupted | OutOfMemory) => break,
                Err(_) => {
                    MutexGuard::unlocked(state, || self.fail());
                    break;
                }
            }
        }
        libc::POLLIN
    }

    /// Returns false if the device has become idle.
    fn wait(&self, events: i16) -> bool {
        let [fuse, waker] = [self.files.fuse.as_fd(), self.waker.as_fd()];
        loop {
            match os::poll([(fuse, events), (waker, libc::POLLIN)], Some(IDLE_MAX)) {
                [0, 0] => {
                    self.buffers.trim();
                    if self.shared().trim() {
                        return false;
                    }
                    continue;
                }
                // The connection was aborted, or the loop device is gone.
                [fuse, _] if fuse & libc::POLLERR != 0 => self.close(),
                [_, 0] => {}
                _ => drop((&self.waker).read(&mut [0; 8])),
            }
            return true;
        }
    }

    /// Answers a request, or queues it for the handler.
    fn dispatch(&self, state: &mut State, request: &Pending) {
        let (shared, head) = (&mut state.shared, &request.head);
        let answer = |result: Result<&[u8], i32>| fuse::answer(&self.files.fuse, head, result);
        match head.decode(shared.data(request), shared.size_bytes(), &self.buffers) {
            Action::Serve(_) if shared.is(Flag::Failed) => answer(Err(libc::EIO)),
            // The loop driver flushes while it binds. There is no handler yet, so nothing was written.
            Action::Serve(Op::Flush) if !shared.is(Flag::Attached) => answer(Ok(&[])),
            Action::Serve(op) => return state.backlog.push((head.unique(), op)),
            Action::Answer(body) => answer(Ok(&body)),
            Action::Refuse(errno) => answer(Err(errno)),
            Action::Ignore => {}
        }
        shared.take(head.unique());
    }

    fn reply(self: &Arc<Self>, unique: u64) -> Reply {
        let connection = Arc::downgrade(self);
        Reply::new(move |result| {
            if let Some(connection) = connection.upgrade() {
                connection.complete(unique, result);
            }
        })
    }

    fn complete(&self, unique: u64, result: Result<&[u8], Fault>) {
        let mut state = self.state.lock();
        let Some(head) = state.shared.take(unique) else {
            return;
        };
        let result = match result {
            // The loop driver would fill a short read with zeros.
            Ok(data) if data.len() == head.read_bytes() => Ok(data),
            Ok(_) | Err(Fault::Io) => Err(libc::EIO),
            Err(Fault::NoSpace) => Err(libc::ENOSPC),
        };
        fuse::answer(&self.files.fuse, &head, result);
        if std::mem::take(&mut state.is_full) {
            self.wake();
        }
    }
}
