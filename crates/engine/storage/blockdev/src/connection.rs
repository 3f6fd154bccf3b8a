//! The FUSE connection of one device, and the thread that reads its requests.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use foundation::task::Thread;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::frontend::{Fault, Handler, Op, Reply, Request};
use crate::fuse::{self, Action};
use crate::handover::Descriptors;
use crate::os;
use crate::shared::{Flag, Pending, Shared};

/// The time without requests after which a device gives its buffer back.
const IDLE_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Connection {
    files: Arc<Descriptors>,
    /// An eventfd that interrupts the thread's wait.
    waker: File,
    state: Mutex<State>,
}

struct State {
    shared: Shared,
    /// Requests that the handler has not seen.
    backlog: VecDeque<(u64, Op)>,
    /// A handler on its way to the thread.
    handler: Option<Handler>,
    /// Whether the thread waits for an answer to make room.
    is_full: bool,
    is_closed: bool,
}

impl Connection {
    /// Starts to serve a new or inherited connection.
    pub(crate) fn start(files: Arc<Descriptors>) -> io::Result<Arc<Self>> {
        let mut shared = Shared::open(&files.memory)?;
        let unanswered = shared.recover(&files.fuse)?;
        let state = Mutex::new(State {
            shared,
            backlog: VecDeque::new(),
            handler: None,
            is_full: false,
            is_closed: false,
        });
        let connection = Arc::new(Self {
            files,
            waker: os::eventfd()?,
            state,
        });
        for request in unanswered {
            connection.dispatch(&mut connection.state.lock(), &request);
        }
        let reader = connection.clone();
        Thread::critical("block device").spawn(move || reader.run())?;
        Ok(connection)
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
    fn run(self: Arc<Self>) {
        let mut handler = None;
        loop {
            let mut state = self.state.lock();
            if state.is_closed {
                return;
            }
            if state.handler.is_some() || (handler.is_some() && state.shared.is(Flag::Failed)) {
                let next = state.handler.take();
                drop(state);
                handler = next;
                continue;
            }
            if let Some(handler) = &mut handler
                && let Some((unique, op)) = state.backlog.pop_front()
            {
                drop(state);
                handler(Request {
                    op,
                    reply: self.reply(unique),
                });
                continue;
            }
            let events = match state.shared.receive(&self.files.fuse) {
                Ok(Some(request)) => {
                    self.dispatch(&mut state, &request);
                    continue;
                }
                Ok(None) => 0,
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::WouldBlock | ErrorKind::Interrupted | ErrorKind::OutOfMemory
                    ) =>
                {
                    libc::POLLIN
                }
                Err(_) => {
                    MutexGuard::unlocked(&mut state, || self.fail());
                    libc::POLLIN
                }
            };
            state.is_full = events == 0;
            drop(state);
            self.wait(events);
        }
    }

    fn wait(&self, events: i16) {
        let mut timeout = Some(IDLE_MAX);
        loop {
            match os::poll(
                [(self.files.fuse.as_fd(), events), (self.waker.as_fd(), libc::POLLIN)],
                timeout,
            ) {
                [0, 0] => timeout = (!self.shared().trim()).then_some(IDLE_MAX),
                // The connection was aborted, or the loop device is gone.
                [fuse, _] if fuse & libc::POLLERR != 0 => return self.close(),
                [_, 0] => return,
                _ => return drop((&self.waker).read(&mut [0; 8])),
            }
        }
    }

    /// Answers a request, or queues it for the handler.
    fn dispatch(&self, state: &mut State, request: &Pending) {
        let (shared, head) = (&mut state.shared, &request.head);
        let answer = |result: Result<&[u8], i32>| fuse::answer(&self.files.fuse, head, result);
        match head.decode(shared.data(request), shared.size_bytes()) {
            Action::Serve(_) if shared.is(Flag::Failed) => answer(Err(libc::EIO)),
            // The loop driver flushes while it binds. There is no handler yet, so nothing was written.
            Action::Serve(Op::Flush) if !shared.is(Flag::Attached) => answer(Ok(&[])),
            Action::Serve(op) => return state.backlog.push_back((head.unique(), op)),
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
