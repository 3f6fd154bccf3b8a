//! A volume's connections. The primary dials its write set, and a replica admits only the primary in its record.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_peer_link::{Link, PublicKey, Sender, connect};
use engenho_replication::{Peer, Regions, Response, WireError};
use foundation::{Backoff, Wait};
use parking_lot::Mutex;

use super::Volume;
use super::inbox::Caller;
use super::primary::Driver;
use super::reader::{End, Reader};
use crate::hello::{self, HelloError};

const REDIAL: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// A shorter outage is not reported. It is usual while a peer restarts, or has yet to get a new record.
const OUTAGE_GRACE: Duration = Duration::from_secs(3);
/// The time after a start in which the primary counts as linked, because it may not have dialled yet.
const START_GRACE: Duration = Duration::from_secs(8);
/// The time after which an unread link no longer shows that the primary lives, so that a hung disk cannot veto a failover.
const UNREAD_MAX: Duration = Duration::from_secs(15);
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

/// The link to one remote replica. Dropping it closes the link, and ends its dialler.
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

/// The state that keeps one [`Outgoing`] link up. It passes from each connection to the next.
#[derive(Clone)]
pub(super) struct Dialler {
    id: u64,
    node: String,
    peer: Peer,
    backoff: Backoff,
    dialled_at: Instant,
    down_since: Instant,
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

    /// Sends the heartbeats of the volume's links, and closes the silent ones. Returns a time for the next call.
    pub(super) fn keep_links_alive(&self, driver: &Driver) -> Option<Instant> {
        let caller = self.incoming.lock().caller.clone();
        let outgoing = driver.outgoing.values().filter_map(|link| link.sender.as_ref());
        let senders = outgoing.chain(caller.as_ref().map(|caller| &caller.sender));
        senders.filter_map(Sender::keep_alive).min()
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
                backoff: REDIAL,
                dialled_at: Instant::now(),
                down_since: Instant::now(),
            };
            let link = Outgoing {
                dialler: dialler.id,
                peer: peer.clone(),
                sender: None,
                problem: None,
            };
            if self
                .spawn("volume dialler", move |volume| volume.keep_dialling(dialler))
                .is_ok()
            {
                driver.outgoing.insert(node.clone(), link);
            }
        }
    }

    /// Dials until a link is up, and reads that while it is busy.
    fn keep_dialling(self: &Arc<Self>, mut dialler: Dialler) {
        while dialler.link(&mut self.primary.lock()).is_some() {
            dialler.dialled_at = Instant::now();
            match self.dial(&dialler) {
                Ok(link) => return Reader::new(self, link, End::Primary(dialler)).run(),
                Err(error) => self.note_outage(&mut dialler, &error),
            }
            std::thread::sleep(dialler.backoff.next_delay());
        }
    }

    /// Starts to replace a link that has ended. Never blocks.
    pub(super) fn redial(self: &Arc<Self>, dialler: &Dialler, error: &DialError) {
        let mut next = dialler.clone();
        self.note_outage(&mut next, error);
        let mut driver = self.primary.lock();
        let Some(link) = dialler.link(&mut driver) else { return };
        let started = self.spawn("volume dialler", move |volume| {
            std::thread::sleep(next.backoff.next_delay());
            volume.keep_dialling(next);
        });
        if started.is_err() {
            // The timer starts another dialler.
            self.publish(&mut link.problem, None);
            driver.outgoing.remove(&dialler.node);
        }
    }

    fn note_outage(&self, dialler: &mut Dialler, error: &DialError) {
        self.drive(|driver| {
            let Some(link) = dialler.link(driver) else { return };
            if link.sender.take().is_some() && dialler.dialled_at.elapsed() >= OUTAGE_GRACE {
                dialler.backoff = REDIAL;
                dialler.down_since = Instant::now();
            }
            let Dialler { node, peer, .. } = &*dialler;
            if dialler.down_since.elapsed() >= OUTAGE_GRACE {
                let problem = format!("failed to reach the replica on {node} at {}: {error}", peer.address);
                self.publish(&mut link.problem, Some(problem));
            }
            driver.machine.disconnected(node);
        });
    }

    fn dial(&self, dialler: &Dialler) -> Result<Link, DialError> {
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
        outcome.map(|()| link)
    }

    /// Passes a replica's response to the primary, unless the record no longer asks for that link.
    pub(super) fn deliver(&self, dialler: &Dialler, response: Response) {
        self.drive(|driver| {
            if dialler.link(driver).is_some() {
                driver.machine.receive(&dialler.node, response);
            }
        });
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

    /// Passes the requests of an accepted link to the replica. Returns when the link is idle, or has ended.
    pub(crate) fn serve_link(self: &Arc<Self>, link: Link) {
        let Some(caller) = self.admit(&link) else {
            return hello::refuse(link);
        };
        // The caller keeps the volume from being suspended again.
        let is_running = self.keep_running().is_ok();
        hello::admit(&link);
        if is_running {
            Reader::new(self, link, End::Replica(caller)).run();
        } else {
            self.forget_caller(&caller);
        }
    }

    /// Notes the end of a link from the primary.
    pub(super) fn forget_caller(&self, caller: &Arc<Caller>) {
        let mut incoming = self.incoming.lock();
        if incoming
            .caller
            .take_if(|current| Arc::ptr_eq(current, caller))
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
