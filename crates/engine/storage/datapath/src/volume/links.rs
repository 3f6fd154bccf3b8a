//! A volume's connections. The primary dials its write set, and a replica admits only the primary in its record.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_peer_link::{Link, PublicKey, Receiver, Sender, connect};
use engenho_replication::{Peer, Regions, Request, Response, WireError};
use foundation::{Backoff, Wait};
use parking_lot::Mutex;

use super::Volume;
use super::inbox::{Caller, Job};
use super::primary::Driver;
use crate::hello::{self, HelloError};

const REDIAL: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// A shorter outage is not reported. It is usual while a peer restarts, or has yet to get a new record.
const OUTAGE_GRACE: Duration = Duration::from_secs(3);
/// The time after a start in which the primary counts as linked, because it may not have dialled yet.
const START_GRACE: Duration = Duration::from_secs(8);
/// The time after which an unread link no longer shows that the primary lives, so that a hung disk cannot veto a failover.
const UNREAD_MAX: Duration = Duration::from_secs(15);
/// The interval at which the primary learns that a long message is still arriving.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a stopping replica goes on serving, so that the planner can drop it without a pause.
const HANDOVER_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("the node has not published a valid key and address")]
    Unpublished,
    #[error("the record has changed")]
    Cancelled,
    #[error(transparent)]
    Link(#[from] engenho_peer_link::Error),
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// The link to one remote replica. Dropping it ends its thread.
pub(super) struct Outgoing {
    dialler: u64,
    peer: Peer,
    pub sender: Option<Sender>,
    pub problem: Option<String>,
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.sender.iter().for_each(Sender::close);
    }
}

/// The link from a remote primary. There is at most one.
pub(super) struct Incoming {
    caller: Option<Arc<Caller>>,
    connections: u64,
    grace_until: Instant,
    pub is_linked: bool,
}

impl Incoming {
    pub(crate) fn new() -> Self {
        Self {
            caller: None,
            connections: 0,
            grace_until: Instant::now() + START_GRACE,
            is_linked: false,
        }
    }
}

/// The arguments of a thread that keeps one [`Outgoing`] link up.
struct Dialler {
    id: u64,
    node: String,
    peer: Peer,
}

impl Dialler {
    /// Returns the link, unless the record no longer asks for it.
    fn link<'a>(&self, driver: &'a mut Driver) -> Option<&'a mut Outgoing> {
        driver
            .outgoing
            .get_mut(&self.node)
            .filter(|link| link.dialler == self.id)
    }
}

impl Volume {
    /// Queues a message. A failure closes the link, which its reader then notices.
    pub(super) fn send(&self, sender: &Sender, message: (Vec<u8>, Bytes)) {
        self.send_in_burst(sender, message, false);
    }

    /// [`Self::send`] that lets the message wait if `has_more`, which promises another one for this link.
    pub(super) fn send_in_burst(&self, sender: &Sender, (head, body): (Vec<u8>, Bytes), has_more: bool) {
        self.statistics.lock().sent_bytes += (head.len() + body.len()) as u64;
        let _ = sender.send_in_burst(head.into(), body, has_more);
    }

    /// Waits for a message, and calls `on_progress` at intervals while its parts arrive.
    fn receive(&self, receiver: &mut Receiver, on_progress: &dyn Fn()) -> Result<Bytes, engenho_peer_link::Error> {
        let mut since = None;
        let mut on_part = || {
            if since.get_or_insert_with(Instant::now).elapsed() >= PROGRESS_INTERVAL {
                since = Some(Instant::now());
                on_progress();
            }
        };
        receiver
            .recv_with_progress(&mut on_part)
            .inspect(|message| self.statistics.lock().received_bytes += message.len() as u64)
    }

    /// Starts and ends diallers, so that they match the record.
    pub(super) fn review_outgoing(self: &Arc<Self>, driver: &mut Driver) {
        let (record, own) = (self.record(), &self.host.config.node);
        let remote = || {
            record
                .write_set()
                .filter(|node| node != own && record.is_primary(own) && !self.is_retired() && !self.is_suspended())
        };
        let wanted = || remote().filter_map(|node| record.nodes.get_key_value(node));
        driver.outgoing.retain(|node, link| {
            let is_wanted = wanted().any(|wanted| wanted == (node, &link.peer));
            if !is_wanted {
                driver.machine.disconnected(node);
                self.publish(&mut link.problem, None);
            }
            is_wanted
        });
        for (node, peer) in wanted() {
            if driver.outgoing.contains_key(node) {
                continue;
            }
            let dialler = Dialler {
                id: driver.next_id(),
                node: node.clone(),
                peer: peer.clone(),
            };
            let link = Outgoing {
                dialler: dialler.id,
                peer: peer.clone(),
                sender: None,
                problem: None,
            };
            if self
                .spawn("volume dialler", move |volume| volume.keep_linked(&dialler))
                .is_ok()
            {
                driver.outgoing.insert(node.clone(), link);
            }
        }
    }

    fn keep_linked(&self, dialler: &Dialler) {
        let Dialler { node, peer, .. } = dialler;
        let (mut backoff, mut down_since) = (REDIAL, Instant::now());
        while dialler.link(&mut self.primary.lock()).is_some() {
            let dialled = Instant::now();
            let Err(error) = self.run_link(dialler);
            self.drive(|driver| {
                let Some(link) = dialler.link(driver) else { return };
                if link.sender.take().is_some() && dialled.elapsed() >= OUTAGE_GRACE {
                    (backoff, down_since) = (REDIAL, Instant::now());
                }
                if down_since.elapsed() >= OUTAGE_GRACE {
                    let problem = format!("failed to reach the replica on {node} at {}: {error}", peer.address);
                    self.publish(&mut link.problem, Some(problem));
                }
                driver.machine.disconnected(node);
            });
            std::thread::sleep(backoff.next_delay());
        }
    }

    fn run_link(&self, dialler: &Dialler) -> Result<Infallible, DialError> {
        let (Ok(address), Ok(key)) = (dialler.peer.address.parse(), dialler.peer.key.parse()) else {
            return Err(DialError::Unpublished);
        };
        let mut link = connect(&self.host.identity, address, key, &self.host.links)?;
        hello::request(&mut link, &self.name)?;
        let mut outcome = Err(DialError::Cancelled);
        self.drive(|driver| {
            if let Some(outgoing) = dialler.link(driver) {
                outgoing.sender = Some(link.sender.clone());
                self.publish(&mut outgoing.problem, None);
                driver.machine.connected(&dialler.node);
                outcome = Ok(());
            }
        });
        outcome?;
        let deliver = |response| {
            self.drive(|driver| {
                if dialler.link(driver).is_some() {
                    driver.machine.receive(&dialler.node, response);
                }
            });
        };
        loop {
            let message = self.receive(&mut link.receiver, &|| deliver(Response::PROGRESS))?;
            deliver(Response::decode(&message)?);
        }
    }

    /// Asks the primary to repair regions of the local replica from another one.
    pub(super) fn report_damage(&self, regions: Regions) {
        if regions.is_empty() {
            return;
        }
        let (notice, caller) = (Response::damage(regions), self.incoming.lock().caller.clone());
        match caller {
            Some(caller) => self.send(&caller.sender, (notice.encode(), Bytes::new())),
            None => self.drive(|driver| driver.machine.receive(&self.host.config.node, notice)),
        }
    }

    /// Tells a remote primary that this process stops, and serves it until it has gone on without this replica.
    pub(crate) fn announce_stop(&self) {
        let Some(caller) = self.incoming.lock().caller.clone() else {
            return;
        };
        self.send(&caller.sender, (Response::STOPPING.encode(), Bytes::new()));
        let record = self.record();
        if record.attached && !record.is_last_copy(&self.host.config.node) {
            let wait = Wait::new("the end of the primary's link", HANDOVER_MAX);
            let _ = wait.block_until_true(|| self.incoming.lock().caller.is_none());
        }
    }

    /// Returns the name and the key of the one node that may connect.
    fn remote_primary(&self) -> Option<(String, String)> {
        let (record, own) = (self.record(), &self.host.config.node);
        let primary = record
            .primary
            .as_ref()
            .filter(|node| *node != own && record.mentions(own) && !self.is_retired())?;
        Some((primary.clone(), record.nodes.get(primary)?.key.clone()))
    }

    pub(crate) fn admits(&self, key: &PublicKey) -> bool {
        self.remote_primary()
            .is_some_and(|(_, admitted)| admitted == key.to_string())
    }

    pub(super) fn has_caller(&self) -> bool {
        self.incoming.lock().caller.is_some()
    }

    /// Closes a link that the record no longer admits, and reports whether the primary is linked.
    pub(super) fn review_incoming(&self) {
        let mut incoming = self.incoming.lock();
        let primary = self.remote_primary();
        let is_admitted = |caller: &Caller| {
            primary
                .as_ref()
                .is_some_and(|(node, key)| (node, key) == (&caller.node, &caller.key))
        };
        if let Some(caller) = incoming.caller.take_if(|caller| !is_admitted(caller)) {
            caller.sender.close();
        }
        let is_read = |caller: &Caller| {
            caller
                .unread_since
                .lock()
                .is_none_or(|since| since.elapsed() < UNREAD_MAX)
        };
        let is_linked = primary.is_some()
            && !self.is_suspended()
            && (incoming.caller.as_deref().is_some_and(is_read) || Instant::now() < incoming.grace_until);
        self.publish(&mut incoming.is_linked, is_linked);
    }

    /// Passes the requests of an accepted link to the replica, until the link ends.
    pub(crate) fn serve_link(self: &Arc<Self>, mut link: Link) {
        let Some(caller) = self.admit(&link) else {
            return hello::refuse(link);
        };
        // The caller keeps the volume from being suspended again.
        let is_running = self.keep_running().is_ok();
        hello::admit(&link);
        let send_progress = || {
            if caller.unanswered.load(Relaxed) == 0 {
                self.send(&caller.sender, (Response::PROGRESS.encode(), Bytes::new()));
            }
        };
        while is_running && self.inbox.await_room() {
            *caller.unread_since.lock() = None;
            let Ok(message) = self.receive(&mut link.receiver, &send_progress) else {
                break;
            };
            let Ok(request) = Request::decode_shared(&message) else {
                break;
            };
            *caller.unread_since.lock() = Some(Instant::now());
            caller.unanswered.fetch_add(1, Relaxed);
            self.inbox.push(
                Job {
                    caller: Some(caller.clone()),
                    request,
                },
                message.len(),
            );
            // The replica's thread takes a burst as one batch, which needs only one sync of the bitmap.
            if link.receiver.has_buffered() {
                self.inbox.wake();
            } else {
                self.dispatch_jobs();
            }
        }
        let mut incoming = self.incoming.lock();
        if incoming
            .caller
            .take_if(|current| Arc::ptr_eq(current, &caller))
            .is_some()
        {
            incoming.grace_until = Instant::now() + OUTAGE_GRACE;
        }
    }

    fn admit(&self, link: &Link) -> Option<Arc<Caller>> {
        let mut incoming = self.incoming.lock();
        let (node, key) = self.remote_primary().filter(|(_, key)| *key == link.peer.to_string())?;
        incoming.connections += 1;
        let caller = Arc::new(Caller {
            node,
            key,
            connection: incoming.connections,
            sender: link.sender.clone(),
            unread_since: Mutex::default(),
            unanswered: 0.into(),
        });
        if let Some(earlier) = incoming.caller.replace(caller.clone()) {
            earlier.sender.close();
        }
        self.publish(&mut incoming.is_linked, true);
        Some(caller)
    }
}
