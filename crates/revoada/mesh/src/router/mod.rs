//! The packet router below QUIC: relays, hole punching, datagrams and heartbeats, without I/O or a clock.
//!
//! Each connection has a *session*, with keys exported from its TLS handshake. Sessions exchange [frames](frame) on the
//! mesh's port. A connection that was dialled directly sends its QUIC packets past the router. One that was dialled
//! through a relay is a *circuit*: QUIC sees a fixed, made-up address, and the router picks the route behind it.
//!
//! Private methods return `None` if they drop a packet, which needs no handling. `docs/adr/0019-nat-traversal.md` has
//! the reasons for the design.

mod fragments;
mod frame;
mod heartbeat;
mod message;
mod probe;
mod punch;
mod relay;
mod search;
mod session;
mod shaper;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use revoada_core::MemberId;

use self::frame::{Cipher, OVERHEAD_BYTES};
pub(crate) use self::frame::{SessionId, is_frame};
pub(crate) use self::message::HeartbeatKind;
use self::message::{Cargo, Message, Priority};
pub(crate) use self::relay::is_circuit;
use self::relay::{Circuit, Forwarding};
pub(crate) use self::session::{Ends, PathStatus};
use self::session::{Route, Session};
use crate::datagram::DATAGRAM_BYTES_MAX;
use crate::report::LinkPath;

/// Time that a session outlives its connection, so that a member that stops can still close its relayed connections.
const LINGER: Duration = Duration::from_secs(2);
/// Maximum size of a message: a datagram, and the headers for a relay.
const MESSAGE_BYTES_MAX: usize = DATAGRAM_BYTES_MAX + 128;

/// An effect that the caller carries out.
#[derive(Debug)]
pub(crate) enum Output {
    /// Send a UDP packet.
    Send { to: Ends, packet: Vec<u8> },
    /// Send a UDP packet that expires after `ttl` routers.
    SendShort { to: SocketAddr, packet: Vec<u8>, ttl: u8 },
    /// Pass a packet to QUIC.
    Quic { circuit: SocketAddr, packet: Vec<u8> },
    /// Pass a datagram to its channel.
    Datagram {
        from: MemberId,
        channel: u8,
        payload: Vec<u8>,
    },
    /// Pass a heartbeat's payload to gossip or Raft.
    Heartbeat {
        from: MemberId,
        kind: HeartbeatKind,
        payload: Vec<u8>,
    },
    /// Pass a relay's offer to the dial that asked for it.
    Offer { peer: MemberId, relay: MemberId },
    /// Log a change of path.
    Moved { peer: MemberId, path: LinkPath },
    /// Report that a session's status or observed address has changed.
    Changed,
    /// Read [`Router::deadline`] again, because it is earlier now.
    Wake,
}

/// A connection whose hello exchange has completed.
pub(crate) struct NewSession {
    pub peer: MemberId,
    pub is_preferred_relay: bool,
    /// A secret that only the two ends of this connection have.
    pub secret: [u8; 32],
    pub is_dialler: bool,
    /// The addresses that QUIC knows.
    pub ends: Ends,
}

pub(crate) struct Router {
    now: Duration,
    deadline: Option<Duration>,
    outputs: Vec<Output>,
    seed: [u8; 32],
    drawn: u64,
    /// The address of the socket.
    local: SocketAddr,
    own_addresses: Vec<SocketAddr>,
    sessions: BTreeMap<SessionId, Box<Session>>,
    /// Each peer's sessions, oldest first.
    by_peer: BTreeMap<MemberId, Vec<SessionId>>,
    circuits: BTreeMap<SocketAddr, Circuit>,
    forwarding: Forwarding,
    rotation: usize,
}

impl Router {
    /// Creates a router. `seed` must be secret, and new in each process.
    pub(crate) fn new(local: SocketAddr, seed: [u8; 32]) -> Self {
        Self {
            now: Duration::ZERO,
            deadline: None,
            outputs: Vec::new(),
            seed,
            drawn: 0,
            local,
            own_addresses: Vec::new(),
            sessions: BTreeMap::new(),
            by_peer: BTreeMap::new(),
            circuits: BTreeMap::new(),
            forwarding: Forwarding::new(),
            rotation: 0,
        }
    }

    /// Runs `event` at the time `now`, which never decreases. Returns its result and its effects.
    pub(crate) fn step<T>(&mut self, now: Duration, event: impl FnOnce(&mut Self) -> T) -> (T, Vec<Output>) {
        self.now = now;
        (event(self), std::mem::take(&mut self.outputs))
    }

    /// Returns the time at which [`Router::on_timer`] is due. A router without circuits or datagrams has none.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    pub(crate) fn on_timer(&mut self) {
        let now = self.now;
        // No deadline is earlier than this one, so the calls below cause no `Output::Wake`.
        self.deadline = Some(now);
        let mut deadlines = Vec::new();
        for id in self.sessions.keys().copied().collect::<Vec<_>>() {
            match self.sessions[&id].expires_at {
                Some(at) if at <= now => self.forget(id),
                Some(at) => deadlines.push(Some(at)),
                None => deadlines.extend([self.greet(id), self.search(id), self.punch(id), self.drain(id)]),
            }
        }
        deadlines.push(self.expire_circuits());
        self.deadline = deadlines.into_iter().flatten().min();
    }

    /// Adds the session of a connection. Returns `None` if its circuit has expired, or belongs to another peer.
    pub(crate) fn open(&mut self, new: &NewSession) -> Option<SessionId> {
        let cipher = Cipher::new(&new.secret, new.is_dialler);
        let (id, circuit) = (cipher.id(), Some(new.ends.remote).filter(|remote| is_circuit(*remote)));
        if self.sessions.contains_key(&id) {
            return None;
        }
        let route = match circuit {
            Some(address) => Route::Relay(self.circuits.get_mut(&address)?.attach(new.peer, id)?),
            None => Route::Direct(new.ends),
        };
        let session = Session {
            peer: new.peer,
            is_preferred_relay: new.is_preferred_relay,
            cipher,
            circuit,
            route,
            hop: session::Hop::default(),
            is_confirmed: false,
            expires_at: None,
            is_revoked: false,
            fragments: fragments::Fragments::default(),
            heartbeats: heartbeat::Heartbeats::default(),
            probes: probe::Probes::new(self.now, new.is_dialler),
            search: search::Search::new(self.now),
            punching: punch::Punching::new(self.now, new.is_dialler),
            reserve: relay::reserve(),
        };
        self.sessions.insert(id, Box::new(session));
        self.by_peer.entry(new.peer).or_default().push(id);
        self.wake_at(self.now);
        Some(id)
    }

    /// Ends the session of a closed connection. Circuits that depend on it look for another relay.
    pub(crate) fn close(&mut self, id: SessionId, is_revoked: bool) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        (session.expires_at, session.is_revoked) = (Some(self.now + LINGER), is_revoked);
        self.outputs.push(Output::Changed);
        let peer = session.peer;
        if self.usable_session(peer).is_none() {
            let sessions = self.sessions.values_mut();
            for stranded in sessions.filter(|session| session.route == Route::Relay(peer)) {
                stranded.search.start(self.now);
            }
        }
        self.wake_at(self.now);
    }

    /// Sets the addresses that this member offers for hole punching, besides the observed ones.
    pub(crate) fn set_own_addresses(&mut self, addresses: Vec<SocketAddr>) {
        self.own_addresses = addresses;
    }

    pub(crate) fn status(&self, id: SessionId) -> Option<PathStatus> {
        self.sessions.get(&id).map(|session| session.status())
    }

    /// Returns this member's addresses as the peers beyond a NAT see them.
    pub(crate) fn observed_addresses(&self) -> Vec<SocketAddr> {
        let usable = self.sessions.values().filter(|session| session.is_usable());
        let mut addresses: Vec<_> = usable.filter_map(|session| session.hop.observed).collect();
        addresses.sort_unstable();
        addresses.dedup();
        addresses
    }

    /// Handles a frame from the socket.
    pub(crate) fn on_frame(&mut self, from: Ends, frame: &mut [u8]) {
        self.receive(Route::Direct(from), frame);
    }

    /// Sends a datagram, and returns false if the queue is full. Returns `None` if the peer has no usable session.
    pub(crate) fn send_datagram(&mut self, peer: MemberId, channel: u8, payload: &[u8]) -> Option<bool> {
        let id = self.usable_session(peer)?;
        Some(
            self.send(id, Message::Datagram { channel }.encode(payload), Priority::Bulk)
                .is_some(),
        )
    }

    fn receive(&mut self, route: Route, frame: &mut [u8]) -> Option<()> {
        let id = frame::session_of(frame)?;
        let session = self.sessions.get_mut(&id)?;
        if session.is_revoked || (route.ends().is_none() && session.circuit.is_none()) {
            return None;
        }
        let content = session.cipher.open(frame)?;
        if !std::mem::replace(&mut session.is_confirmed, true) {
            self.outputs.push(Output::Changed);
            self.wake_at(self.now);
        }
        if let Route::Direct(from) = route {
            self.on_source(id, from);
        }
        match Message::decode(content)? {
            (Message::Fragment(fragment), part) => {
                let mut content = self.sessions.get_mut(&id)?.fragments.join(fragment, part)?;
                let (message, payload) = Message::decode(&mut content)?;
                self.dispatch(id, route, message, payload)
            }
            (message, payload) => self.dispatch(id, route, message, payload),
        }
    }

    fn dispatch(&mut self, id: SessionId, route: Route, message: Message, payload: &mut [u8]) -> Option<()> {
        let session = self.sessions.get_mut(&id)?;
        let (sender, is_direct) = (session.peer, route.ends().is_some());
        let output = match message {
            _ if payload.len() > MESSAGE_BYTES_MAX => return None,
            Message::Quic => {
                session.search.on_packet(self.now, session.probes.rtt());
                Output::Quic {
                    circuit: session.circuit?,
                    packet: payload.to_vec(),
                }
            }
            // A relayed packet is never relayed again, so none can loop.
            Message::Forward { to, cargo } if is_direct => return self.forward(id, to, cargo, payload),
            Message::Deliver { from, cargo } if is_direct => return self.on_delivery(sender, from, cargo, payload),
            _ if !session.is_usable() => return None,
            Message::Datagram { channel } if payload.len() <= DATAGRAM_BYTES_MAX => Output::Datagram {
                from: sender,
                channel,
                payload: payload.to_vec(),
            },
            Message::Heartbeat { kind, sent_ms, echo } if is_direct => {
                return self.on_heartbeat(id, kind, sent_ms, echo, payload);
            }
            Message::Ping { nonce, to } => return self.on_ping(id, route, nonce, to, payload.len()),
            Message::Pong { nonce, from, to } => return self.on_pong(id, route, nonce, from, to),
            Message::Lookup { peer } if is_direct => return self.on_lookup(id, peer),
            Message::Offer { peer } => Output::Offer { peer, relay: sender },
            Message::UseRelay if !is_direct => return self.set_route(id, route),
            Message::Punch { step, addresses } if !is_direct => {
                return self.on_punch(id, route, step, &addresses, payload.len());
            }
            _ => return None,
        };
        self.outputs.push(output);
        Some(())
    }

    /// Sends an encoded message on the session's current route.
    fn send(&mut self, id: SessionId, content: Vec<u8>, priority: Priority) -> Option<()> {
        let session = self.sessions.get_mut(&id)?;
        match (session.route, priority) {
            (Route::Direct(_), Priority::Normal) => self.send_within_mtu(id, &content),
            (Route::Direct(_), Priority::Bulk) => {
                let is_queued = session.hop.shaper.push(content);
                if let Some(at) = self.drain(id) {
                    self.wake_at(at);
                }
                is_queued.then_some(())
            }
            (route, _) => self.send_on(id, route, &content, priority),
        }
    }

    /// Sends an encoded message as one frame, on any route.
    fn send_on(&mut self, id: SessionId, route: Route, content: &[u8], priority: Priority) -> Option<()> {
        let session = self.sessions.get_mut(&id)?;
        let (peer, packet) = (session.peer, session.cipher.seal(content));
        match route {
            Route::Direct(to) => self.outputs.push(Output::Send { to, packet }),
            Route::Relay(relay) => self.send_through(relay, peer, Cargo::Frame(priority), &packet)?,
        }
        Some(())
    }

    fn send_within_mtu(&mut self, id: SessionId, content: &[u8]) -> Option<()> {
        let mtu = self.mtu_for(id, content.len() + OVERHEAD_BYTES)?;
        self.send_split(id, content, mtu)
    }

    /// Sends an encoded message on the session's current route, in frames of at most `mtu` bytes.
    fn send_split(&mut self, id: SessionId, content: &[u8], mtu: usize) -> Option<()> {
        let session = self.sessions.get_mut(&id)?;
        let route = session.route;
        if content.len() + OVERHEAD_BYTES <= mtu {
            return self.send_on(id, route, content, Priority::Normal);
        }
        let parts = session.fragments.split(content, mtu);
        parts
            .iter()
            .try_for_each(|part| self.send_on(id, route, part, Priority::Normal))
    }

    /// Sends the datagrams that the shaper releases, and returns the time to try the rest.
    fn drain(&mut self, id: SessionId) -> Option<Duration> {
        loop {
            let session = self.sessions.get_mut(&id)?;
            let (route, shaper) = (session.route, &mut session.hop.shaper);
            let Some(content) = shaper.pop(self.now) else {
                return (!shaper.is_empty()).then_some(self.now + shaper::DRAIN_INTERVAL);
            };
            if shaper.start_probe(self.now) {
                self.ping(id, route);
            }
            self.send_within_mtu(id, &content);
        }
    }

    /// Returns the peer's sessions, newest first.
    fn sessions_of(&self, peer: MemberId) -> impl Iterator<Item = &Session> {
        let ids = self.by_peer.get(&peer).into_iter().flatten().rev();
        ids.filter_map(|id| self.sessions.get(id).map(Box::as_ref))
    }

    fn usable_session(&self, peer: MemberId) -> Option<SessionId> {
        Some(self.sessions_of(peer).find(|session| session.is_usable())?.cipher.id())
    }

    fn forget(&mut self, id: SessionId) {
        let Some(session) = self.sessions.remove(&id) else {
            return;
        };
        let ids = self.by_peer.entry(session.peer).or_default();
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            self.by_peer.remove(&session.peer);
        }
        if let Some(circuit) = session.circuit {
            self.circuits.remove(&circuit);
        }
    }

    fn wake_at(&mut self, at: Duration) {
        if self.deadline.is_none_or(|deadline| at < deadline) {
            self.deadline = Some(at);
            self.outputs.push(Output::Wake);
        }
    }

    /// Returns a number that nobody else can predict.
    fn draw(&mut self) -> u64 {
        self.drawn += 1;
        let hash = blake3::keyed_hash(&self.seed, &self.drawn.to_le_bytes());
        u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
    }
}
