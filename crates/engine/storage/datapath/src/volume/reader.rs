//! The reader of a volume's link. It has a thread only while the link carries more than heartbeats and pings.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_blockdev::Source;
use engenho_peer_link::{Error, Link, Receiver, Sender};
use engenho_replication::{Request, Response};
use parking_lot::Mutex;

use super::Volume;
use super::inbox::{Caller, Job};
use super::links::{DialError, Dialler};

/// The interval at which the primary learns that a long message is still arriving.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// This node's end of a link.
pub(super) enum End {
    Primary(Dialler),
    Replica(Arc<Caller>),
}

/// Either one thread runs it or the host's idle links have it, so its messages stay in order.
pub(crate) struct Reader {
    volume: Arc<Volume>,
    end: End,
    sender: Sender,
    receiver: Mutex<Receiver>,
}

impl Reader {
    /// Takes a link that [`Volume::keep_links_alive`] finds.
    pub(super) fn new(volume: &Arc<Volume>, link: Link, end: End) -> Arc<Self> {
        let writers = Arc::clone(&volume.host.link_writers);
        link.sender
            .write_on_demand(move |writer| writers.run(move || writer.run()));
        Arc::new(Self {
            volume: Arc::clone(volume),
            end,
            sender: link.sender,
            receiver: Mutex::new(link.receiver),
        })
    }

    /// Reads the link until it is idle, or has ended.
    pub(super) fn run(self: Arc<Self>) {
        let outcome = match &self.end {
            End::Primary(dialler) => self.read_responses(dialler),
            End::Replica(caller) => self.read_requests(caller),
        };
        match outcome {
            Ok(()) => self.volume.host.idle_links.add(Arc::clone(&self)),
            Err(error) => self.close(&error),
        }
    }

    /// Never blocks.
    fn close(&self, error: &DialError) {
        self.sender.close();
        match &self.end {
            End::Primary(dialler) => self.volume.redial(dialler, error),
            End::Replica(caller) => self.volume.forget_caller(caller),
        }
    }

    /// Waits for a message, and calls `on_progress` at intervals while its parts arrive. Returns `None` if the link is
    /// idle.
    fn receive(&self, receiver: &mut Receiver, on_progress: &dyn Fn()) -> Result<Option<Bytes>, Error> {
        let mut since = None;
        let mut on_part = || {
            if since.get_or_insert_with(Instant::now).elapsed() >= PROGRESS_INTERVAL {
                since = Some(Instant::now());
                on_progress();
            }
        };
        let message = receiver.recv_unless_idle(&mut on_part)?;
        Ok(message.inspect(|message| self.count(message)))
    }

    fn count(&self, message: &Bytes) {
        self.volume.statistics.lock().received_bytes += message.len() as u64;
    }

    fn read_responses(&self, dialler: &Dialler) -> Result<(), DialError> {
        let mut receiver = self.receiver.lock();
        let deliver = |response| self.volume.deliver(dialler, response);
        while let Some(message) = self.receive(&mut receiver, &|| deliver(Response::PROGRESS))? {
            deliver(Response::decode(&message)?);
        }
        Ok(())
    }

    fn read_requests(&self, caller: &Arc<Caller>) -> Result<(), DialError> {
        let volume = &self.volume;
        let mut receiver = self.receiver.lock();
        let send_progress = || {
            if caller.unanswered.load(Relaxed) == 0 {
                volume.send(&caller.sender, (Response::PROGRESS.encode(), Bytes::new()));
            }
        };
        *caller.unread_since.lock() = Some(Instant::now());
        while volume.inbox.await_room() {
            *caller.unread_since.lock() = None;
            let Some(message) = self.receive(&mut receiver, &send_progress)? else {
                return Ok(());
            };
            let request = Request::decode_shared(&message)?;
            *caller.unread_since.lock() = Some(Instant::now());
            self.enqueue(caller, request, message.len());
            // The replica's thread takes a burst as one batch, which needs only one sync of the bitmap.
            if receiver.has_buffered() {
                volume.inbox.wake();
            } else {
                volume.dispatch_jobs();
            }
        }
        Err(Error::Closed.into())
    }

    fn enqueue(&self, caller: &Arc<Caller>, request: Request, encoded_bytes: usize) {
        caller.unanswered.fetch_add(1, Relaxed);
        let caller = Some(Arc::clone(caller));
        self.volume.inbox.push(Job { caller, request }, encoded_bytes);
    }

    /// Handles a ping or a response on the thread of all idle links, so it never waits for a disk or a peer. Returns
    /// false if the message needs the link's own thread.
    fn take_while_idle(&self, message: &Bytes) -> bool {
        match &self.end {
            End::Primary(dialler) => {
                let Ok(response) = Response::decode(message) else {
                    return false;
                };
                self.volume.deliver(dialler, response);
            }
            End::Replica(caller) => {
                // This thread cannot wait for room in the inbox, so it adds nothing behind an unanswered request.
                let is_lone_ping = |request: &Request| request.is_ping() && caller.unanswered.load(Relaxed) == 0;
                let Some(ping) = Request::decode_shared(message).ok().filter(is_lone_ping) else {
                    return false;
                };
                self.enqueue(caller, ping, message.len());
                self.volume.dispatch_pings();
            }
        }
        self.count(message);
        true
    }
}

impl Source for Reader {
    fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        std::iter::once(self.sender.as_fd())
    }

    fn on_input(self: &Arc<Self>) -> io::Result<bool> {
        let is_idle = self.receiver.lock().skim(&mut |message| self.take_while_idle(message));
        match is_idle {
            Ok(true) => return Ok(true),
            Ok(false) => {
                let reader = Arc::clone(self);
                self.volume.host.idle_links.threads.run(move || reader.run())?;
            }
            Err(error) => self.close(&error.into()),
        }
        Ok(false)
    }
}
