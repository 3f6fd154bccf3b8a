//! An established link: the send queue, its writer thread, and the receiving half.
//!
//! No lock is held while the socket blocks, so two peers that both send cannot deadlock.

mod idle;

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, ErrorKind, IoSlice, Read, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use foundation::task::Thread;
use parking_lot::{Condvar, Mutex, MutexGuard};
use rustls::Connection;
use socket2::SockRef;

use crate::config::Config;
use crate::error::Error;
use crate::frame::{self, HEARTBEAT};
use crate::identity::PublicKey;
use crate::tls;

/// The longest frame that the caller sends itself on an idle link, which saves waking the writer.
const INLINE_BYTES_MAX: usize = 32 << 10;
/// The most that one system call reads or writes.
const BATCH_BYTES: usize = 128 << 10;

/// A connection to an authenticated peer.
pub struct Link {
    pub peer: PublicKey,
    /// The highest of [`Config::versions`] that both sides have.
    pub version: u16,
    pub sender: Sender,
    pub receiver: Receiver,
}

/// The sending half of a link.
#[derive(Clone)]
pub struct Sender(Arc<Shared>);

/// The work of a link's writer thread.
#[derive(Clone)]
pub struct Writer(Arc<Shared>);

type Starter = Box<dyn Fn(Writer) -> io::Result<()> + Send + Sync>;

/// The receiving half of a link. Dropping it closes the link.
pub struct Receiver {
    plaintext: Plaintext,
    /// Whether a frame has followed the last heartbeat.
    has_traffic: bool,
    /// Whether [`Queue::silent_at`] is set.
    is_idle: bool,
    /// Counts this link against its peer's limit.
    _token: Option<Arc<()>>,
}

struct Shared {
    config: Config,
    socket: Arc<TcpStream>,
    /// Locked after `queue`.
    tls: Mutex<Connection>,
    queue: Mutex<Queue>,
    has_work: Condvar,
    /// Set if the writer runs on demand.
    starter: OnceLock<Starter>,
    is_closed: AtomicBool,
}

#[derive(Default)]
struct Queue {
    /// TLS records that wait for the next frame, or that the socket had no room for. They precede `parts`.
    records: Vec<u8>,
    parts: VecDeque<Bytes>,
    bytes: usize,
    /// Whether only the writer thread may encrypt and send.
    is_busy: bool,
    /// Whether the writer has ended for lack of work.
    lacks_writer: bool,
    /// The earliest time at which [`Sender::keep_alive`] sends a heartbeat.
    heartbeat_at: Option<Instant>,
    /// The time at which the peer counts as dead, while no thread waits in a read with its timeout.
    silent_at: Option<Instant>,
}

impl Link {
    pub(crate) fn start(
        socket: Arc<TcpStream>,
        mut tls: Connection,
        peer: PublicKey,
        config: &Config,
        token: Option<Arc<()>>,
    ) -> Result<Self, Error> {
        let version = tls
            .alpn_protocol()
            .and_then(tls::version_of)
            .ok_or(Error::NoCommonVersion)?;
        socket.set_read_timeout(Some(config.silence_max))?;
        socket.set_write_timeout(None)?;
        tls.set_buffer_limit(None);
        let records = BufReader::with_capacity(BATCH_BYTES, socket.try_clone()?);
        let shared = Arc::new(Shared {
            config: config.clone(),
            socket,
            tls: Mutex::new(tls),
            queue: Mutex::default(),
            has_work: Condvar::new(),
            starter: OnceLock::new(),
            is_closed: AtomicBool::new(false),
        });
        let sender = Sender(shared.clone());
        let writer = Writer(shared.clone());
        Thread::isolated("link writer").spawn(move || writer.run())?;
        let receiver = Receiver {
            plaintext: Plaintext { shared, records },
            has_traffic: true,
            is_idle: false,
            _token: token,
        };
        Ok(Self {
            peer,
            version,
            sender,
            receiver,
        })
    }
}

impl Sender {
    /// Sends `head` and `body` as one frame, without blocking. An error closes the link, so the peer never sees a gap.
    pub fn send(&self, head: Bytes, body: Bytes) -> Result<(), Error> {
        self.send_in_burst(head, body, false)
    }

    /// [`Self::send`] for one frame of several. If `has_more`, a small frame can wait for the next one, which saves a
    /// system call on both sides. Without a next one, it leaves with the heartbeat.
    pub fn send_in_burst(&self, head: Bytes, body: Bytes, has_more: bool) -> Result<(), Error> {
        let mut queue = self.0.queue.lock();
        self.0
            .send(&mut queue, head, body, has_more)
            .inspect_err(|_| self.0.close_locked(&mut queue))
    }

    /// Closes the link, which also ends a waiting [`Receiver::recv`]. Frames that are on their way may be lost.
    pub fn close(&self) {
        self.0.close();
    }
}

impl Receiver {
    /// Returns whether bytes beyond the last frame were read from the socket. They need not make a frame.
    pub fn has_buffered(&self) -> bool {
        !self.plaintext.records.buffer().is_empty() || !self.plaintext.shared.tls.lock().wants_read()
    }

    /// Waits for the next frame. An error closes the link.
    pub fn recv(&mut self) -> Result<Bytes, Error> {
        loop {
            if let Some(frame) = self.read(&mut || ())? {
                return Ok(frame);
            }
        }
    }

    /// Waits for the next frame, or returns `None` for a heartbeat.
    fn read(&mut self, on_progress: &mut dyn FnMut()) -> Result<Option<Bytes>, Error> {
        if std::mem::take(&mut self.is_idle) {
            self.plaintext.shared.queue.lock().silent_at = None;
        }
        let bytes_max = self.plaintext.shared.config.frame_bytes_max;
        let frame = frame::read(&mut self.plaintext, bytes_max, on_progress);
        let frame = frame.inspect_err(|_| self.plaintext.shared.close())?;
        self.has_traffic = frame.is_some();
        Ok(frame)
    }
}

impl Writer {
    /// Sends the queue until the link closes. A writer on demand also returns when it has no work.
    pub fn run(self) {
        if self.0.write_queue().is_err() {
            self.0.close();
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.plaintext.shared.close();
    }
}

impl Shared {
    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn close(&self) {
        self.close_locked(&mut self.queue.lock());
    }

    fn close_locked(&self, queue: &mut Queue) {
        self.is_closed.store(true, Ordering::Release);
        *queue = Queue::default();
        let _ = self.socket.shutdown(Shutdown::Both);
        self.has_work.notify_one();
    }

    /// Appends the TLS records of `parts`.
    fn encrypt(&self, parts: &[IoSlice<'_>], records: &mut Vec<u8>) -> io::Result<()> {
        let mut tls = self.tls.lock();
        if tls.writer().write_vectored(parts)? < parts.iter().map(|part| part.len()).sum() {
            return Err(ErrorKind::WriteZero.into());
        }
        while tls.wants_write() {
            tls.write_tls(records)?;
        }
        Ok(())
    }

    fn send(self: &Arc<Self>, queue: &mut Queue, head: Bytes, body: Bytes, has_more: bool) -> Result<(), Error> {
        let prefix = frame::prefix(head.len() + body.len(), self.config.frame_bytes_max)?;
        let bytes = prefix.len() + head.len() + body.len();
        if self.is_closed() {
            return Err(Error::Closed);
        }
        if queue.bytes + bytes > self.config.queue_bytes_max {
            return Err(Error::Full);
        }
        if queue.is_busy || bytes > INLINE_BYTES_MAX {
            queue.parts.extend([Bytes::copy_from_slice(&prefix), head, body]);
            queue.bytes += bytes;
        } else {
            self.encrypt(&[&prefix[..], &head, &body].map(IoSlice::new), &mut queue.records)?;
            if (has_more && queue.records.len() < INLINE_BYTES_MAX) || self.send_records(queue) {
                return Ok(());
            }
        }
        self.wake_writer(queue);
        Ok(())
    }

    /// Sends the records without blocking. Returns whether the socket took all of them.
    fn send_records(&self, queue: &mut Queue) -> bool {
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        // The writer meets a lasting error again.
        let sent = SockRef::from(&*self.socket)
            .send_with_flags(&queue.records, flags)
            .unwrap_or(0);
        queue.records.drain(..sent);
        queue.records.is_empty()
    }

    /// Leaves the queue to the writer. The next frame or [`Sender::keep_alive`] repeats a failed start.
    fn wake_writer(self: &Arc<Self>, queue: &mut Queue) {
        queue.is_busy = true;
        match self.starter.get().filter(|_| queue.lacks_writer) {
            Some(start) => queue.lacks_writer = start(Writer(self.clone())).is_err(),
            None => _ = self.has_work.notify_one(),
        }
    }

    fn write_queue(&self) -> io::Result<()> {
        let mut queue = self.queue.lock();
        while !self.is_closed() {
            if !queue.is_busy {
                self.has_work.wait_for(&mut queue, self.config.silence_max / 4);
            }
            if !queue.is_busy && self.starter.get().is_some() {
                queue.lacks_writer = true;
                break;
            }
            let batch = match std::mem::replace(&mut queue.is_busy, true) {
                true => queue.next_batch(),
                false => vec![Bytes::from_static(&HEARTBEAT)],
            };
            let mut records = std::mem::take(&mut queue.records);
            MutexGuard::unlocked(&mut queue, || {
                let parts: Vec<_> = batch.iter().map(|part| IoSlice::new(part)).collect();
                self.encrypt(&parts, &mut records)?;
                (&*self.socket).write_all(&records)
            })?;
            queue.is_busy = !queue.parts.is_empty();
        }
        Ok(())
    }
}

impl Queue {
    fn next_batch(&mut self) -> Vec<Bytes> {
        let (mut batch, mut room) = (Vec::new(), BATCH_BYTES);
        while room > 0
            && let Some(mut part) = self.parts.pop_front()
        {
            if part.len() > room {
                self.parts.push_front(part.split_off(room));
            }
            room -= part.len();
            self.bytes -= part.len();
            batch.push(part);
        }
        batch
    }
}

/// The decrypted stream from the peer.
struct Plaintext {
    shared: Arc<Shared>,
    records: BufReader<TcpStream>,
}

impl Plaintext {
    /// Decrypts more records. Waits for the socket if none are buffered.
    fn decrypt(&mut self) -> io::Result<()> {
        let mut records = self.records.fill_buf()?;
        let mut tls = self.shared.tls.lock();
        let used = tls.read_tls(&mut records)?;
        self.records.consume(used);
        tls.process_new_packets().map(drop).map_err(io::Error::other)
    }
}

impl Read for Plaintext {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.shared.is_closed() {
            match self.shared.tls.lock().reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return read,
            }
            self.decrypt()?;
        }
        Ok(0)
    }
}
