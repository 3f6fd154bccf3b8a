//! A link without threads while it is idle. Its owner then keeps the timer, and polls the socket.
//!
//! The peer sees no difference.

use std::io::{self, BufRead as _, ErrorKind, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Instant;

use bytes::Bytes;
use socket2::SockRef;

use super::{Plaintext, Receiver, Sender, Writer};
use crate::error::Error;
use crate::frame::{self, HEARTBEAT};

/// The most that [`Receiver::skim`] takes as one frame, with its length.
const SKIM_BYTES_MAX: usize = 64;

impl Sender {
    /// Lets the writer end when it has no work, and has `start` run the next one on another thread. From now on, the
    /// link needs [`Self::keep_alive`].
    pub fn write_on_demand(&self, start: impl Fn(Writer) -> io::Result<()> + Send + Sync + 'static) {
        self.0.starter.get_or_init(|| Box::new(start));
    }

    /// Sends a heartbeat, and closes an idle link whose peer is silent. Never blocks.
    ///
    /// Call it at least four times in [`silence_max`](crate::Config::silence_max), and at the returned time.
    pub fn keep_alive(&self) -> Option<Instant> {
        let shared = &self.0;
        let mut queue = shared.queue.lock();
        let now = Instant::now();
        if shared.is_closed() || queue.silent_at.is_some_and(|at| at <= now) {
            shared.close_locked(&mut queue);
        } else if queue.is_busy {
            shared.wake_writer(&mut queue);
        } else if queue.heartbeat_at.is_none_or(|at| at <= now) {
            queue.heartbeat_at = Some(now + shared.config.silence_max / 10);
            if shared.encrypt(&[IoSlice::new(&HEARTBEAT)], &mut queue.records).is_err() {
                shared.close_locked(&mut queue);
            } else if !shared.send_records(&mut queue) {
                shared.wake_writer(&mut queue);
            }
        }
        queue.silent_at
    }
}

/// The socket, only for polling. It is readable when an idle link has input, or is closed.
impl AsFd for Sender {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.socket.as_fd()
    }
}

impl Receiver {
    /// [`Self::recv`] that calls `on_progress` for every 16 KiB of an unfinished frame, and returns `None` after two
    /// heartbeats in a row. The link is then idle: call [`Self::skim`] whenever its socket is readable.
    pub fn recv_unless_idle(&mut self, on_progress: &mut dyn FnMut()) -> Result<Option<Bytes>, Error> {
        loop {
            let had_traffic = self.has_traffic;
            let frame = self.read(on_progress)?;
            if frame.is_some() {
                return Ok(frame);
            }
            if !had_traffic && !self.has_buffered() {
                self.postpone_silence();
                return Ok(None);
            }
        }
    }

    /// Takes the heartbeats of an idle link without blocking, and offers `take` one short frame after each.
    ///
    /// Returns whether the link is still idle. If not, the next frame, also one that `take` has declined, is left to
    /// [`Self::recv_unless_idle`]. An error closes the link.
    pub fn skim(&mut self, take: &mut dyn FnMut(&Bytes) -> bool) -> Result<bool, Error> {
        self.take_available(take).inspect_err(|_| self.plaintext.shared.close())
    }

    fn take_available(&mut self, take: &mut dyn FnMut(&Bytes) -> bool) -> Result<bool, Error> {
        // One read of the socket, so that a peer cannot keep the caller from its other links.
        let mut may_read = true;
        loop {
            if let Some(start) = self.plaintext.peek()? {
                let mut rest = &start[..];
                match frame::read(&mut rest, SKIM_BYTES_MAX, &mut || ()) {
                    Ok(None) => self.has_traffic = false,
                    Ok(Some(frame)) if !self.has_traffic && take(&frame) => self.has_traffic = true,
                    _ => return Ok(false),
                }
                let used = start.len() - rest.len();
                self.plaintext.shared.tls.lock().reader().consume(used);
            } else if !self.plaintext.records.buffer().is_empty()
                || (std::mem::take(&mut may_read) && self.plaintext.is_readable()?)
            {
                self.plaintext.decrypt()?;
                self.postpone_silence();
            } else {
                return Ok(true);
            }
        }
    }

    fn postpone_silence(&mut self) {
        let shared = &self.plaintext.shared;
        shared.queue.lock().silent_at = Some(Instant::now() + shared.config.silence_max);
        self.is_idle = true;
    }
}

impl Plaintext {
    /// Returns the start of the next decrypted record, if there is one.
    fn peek(&self) -> Result<Option<Vec<u8>>, Error> {
        if self.shared.is_closed() {
            return Err(Error::Closed);
        }
        match self.shared.tls.lock().reader().into_first_chunk() {
            Ok([]) => Err(Error::Closed),
            Ok(record) => Ok(Some(record[..record.len().min(SKIM_BYTES_MAX)].to_vec())),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether a read of the socket returns at once.
    fn is_readable(&self) -> io::Result<bool> {
        let flags = libc::MSG_PEEK | libc::MSG_DONTWAIT;
        match SockRef::from(&*self.shared.socket).recv_with_flags(&mut [MaybeUninit::uninit()], flags) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            peeked => peeked.map(|_| true),
        }
    }
}
