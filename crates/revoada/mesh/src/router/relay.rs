//! Relaying: finding a relay, the circuits that run through one, and forwarding for others.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use revoada_core::MemberId;

use super::message::{Cargo, Message, Priority};
use super::session::{Route, Session};
use super::shaper::Bucket;
use super::{Output, Router, SessionId};
use crate::relays::{self, Candidate};
use crate::report::RelayStats;

/// The rate at which a member forwards for all others together, for each of the two priorities.
const FORWARDED_BYTES_PER_SECOND_MAX: f64 = 32e6;
/// The rate that each sender gets beyond that for its connections, so that others cannot crowd out its Raft messages.
const RESERVED_BYTES_PER_SECOND: f64 = 256e3;
const BURST: Duration = Duration::from_millis(50);
/// Time for the TLS handshake and the hello exchange of a circuit.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(7);
/// Maximum number of circuits in their handshake through one relay.
const HANDSHAKES_PER_RELAY_MAX: usize = 256;
/// Maximum number of those from one peer.
const HANDSHAKES_PER_PEER_MAX: usize = 16;

/// Returns true for the made-up address of a circuit. It is an IPv4 multicast address, from which no packet can come.
pub(crate) fn is_circuit(address: SocketAddr) -> bool {
    matches!(address.ip().to_canonical(), IpAddr::V4(ip) if ip.is_multicast())
}

/// A QUIC connection that began at a relay.
pub(super) struct Circuit {
    peer: MemberId,
    number: u64,
    /// The relay of the handshake.
    relay: MemberId,
    handshake_until: Duration,
    session: Option<SessionId>,
}

impl Circuit {
    /// Completes the handshake, and returns the relay. Fails unless `peer` is the member that the relay named.
    pub(crate) fn attach(&mut self, peer: MemberId, session: SessionId) -> Option<MemberId> {
        (self.peer == peer && self.session.is_none()).then(|| {
            self.session = Some(session);
            self.relay
        })
    }
}

/// The limits and counters of this member as a relay.
pub(super) struct Forwarding {
    normal: Bucket,
    bulk: Bucket,
    stats: RelayStats,
}

impl Forwarding {
    pub(crate) fn new() -> Self {
        Self {
            normal: Bucket::new(FORWARDED_BYTES_PER_SECOND_MAX, BURST),
            bulk: Bucket::new(FORWARDED_BYTES_PER_SECOND_MAX, BURST),
            stats: RelayStats::default(),
        }
    }

    fn allows(&mut self, priority: Priority, bytes: usize, reserve: &mut Bucket, now: Duration) -> bool {
        // A small packet costs nearly as much CPU time as a large one.
        let cost = bytes.max(256);
        match priority {
            Priority::Normal => self.normal.take(cost, now) || reserve.take(cost, now),
            Priority::Bulk => self.bulk.take(cost, now),
        }
    }
}

/// Returns a sender's guaranteed share.
pub(super) fn reserve() -> Bucket {
    Bucket::new(RESERVED_BYTES_PER_SECOND, BURST)
}

impl Router {
    pub(crate) fn relay_stats(&self) -> RelayStats {
        self.forwarding.stats
    }

    /// Returns true if a member beyond this one's NAT is connected, and so can relay to other sites.
    pub(crate) fn has_outside_relay(&self) -> bool {
        let mut sessions = self.sessions.values();
        sessions.any(|session| session.is_usable() && session.is_beyond_nat())
    }

    /// Returns the members to try as relays to `peer` in one round.
    pub(crate) fn relays_to(&mut self, peer: MemberId, round: u32) -> Vec<MemberId> {
        self.rotation = self.rotation.wrapping_add(usize::from(round > 0));
        let others = self.by_peer.keys().filter(|id| **id != peer);
        let hops = others
            .filter_map(|id| self.hop_to(*id))
            .filter(|session| session.is_usable());
        let candidates = hops.map(|session| Candidate {
            id: session.peer,
            is_preferred: session.is_preferred_relay,
            is_beyond_nat: session.is_beyond_nat(),
        });
        relays::to_ask(candidates.collect(), round, self.rotation)
    }

    /// Asks for offers to relay to `peer`, and returns the members that were asked.
    pub(crate) fn ask_for_relay(&mut self, peer: MemberId, round: u32) -> Vec<MemberId> {
        let asked = self.relays_to(peer, round);
        for relay in &asked {
            self.send_to_hop(*relay, Message::Lookup { peer }.encode(&[]), Priority::Normal);
        }
        asked
    }

    /// Returns a new address at which QUIC reaches `peer` through `relay`.
    pub(crate) fn open_circuit(&mut self, peer: MemberId, relay: MemberId) -> Option<SocketAddr> {
        let number = self.draw();
        self.find_or_add_circuit(peer, number, relay)
    }

    /// Sends a packet that QUIC addressed to a circuit.
    pub(crate) fn send_quic(&mut self, address: SocketAddr, packet: &[u8]) -> Option<()> {
        let circuit = self.circuits.get(&address)?;
        if let Some(id) = circuit.session
            && let Some(session) = self.sessions.get_mut(&id).filter(|session| session.is_confirmed)
        {
            let content = Message::Quic.encode(packet);
            session.search.last_sent.clone_from(&content);
            return self.send(id, content, Priority::Normal);
        }
        let cargo = Cargo::Handshake {
            circuit: circuit.number,
        };
        self.send_through(circuit.relay, circuit.peer, cargo, packet)
    }

    pub(super) fn send_through(&mut self, relay: MemberId, to: MemberId, cargo: Cargo, packet: &[u8]) -> Option<()> {
        self.send_to_hop(relay, Message::Forward { to, cargo }.encode(packet), cargo.priority())
    }

    pub(super) fn on_lookup(&mut self, id: SessionId, peer: MemberId) -> Option<()> {
        self.hop_to(peer).filter(|session| session.is_usable())?;
        self.send(id, Message::Offer { peer }.encode(&[]), Priority::Normal)
    }

    /// Forwards a packet from the peer of session `id`. Only a connected member can be its destination.
    pub(super) fn forward(&mut self, id: SessionId, to: MemberId, cargo: Cargo, packet: &[u8]) -> Option<()> {
        let target = self.hop_to(to)?.cipher.id();
        let sender = self.sessions.get_mut(&id).filter(|sender| sender.peer != to)?;
        let (from, priority) = (sender.peer, cargo.priority());
        let is_allowed = self
            .forwarding
            .allows(priority, packet.len(), &mut sender.reserve, self.now);
        let deliver = Message::Deliver { from, cargo };
        if is_allowed && self.send(target, deliver.encode(packet), priority).is_some() {
            self.forwarding.stats.forwarded_bytes += packet.len() as u64;
        } else {
            self.forwarding.stats.dropped_packets += 1;
        }
        Some(())
    }

    /// Handles a relayed packet. `from` is only the relay's claim: TLS or the inner frame authenticates the sender.
    pub(super) fn on_delivery(
        &mut self,
        relay: MemberId,
        from: MemberId,
        cargo: Cargo,
        packet: &mut [u8],
    ) -> Option<()> {
        let Cargo::Handshake { circuit } = cargo else {
            return self.receive(Route::Relay(relay), packet);
        };
        let (circuit, packet) = (self.find_or_add_circuit(from, circuit, relay)?, packet.to_vec());
        self.outputs.push(Output::Quic { circuit, packet });
        Some(())
    }

    /// Removes the circuits whose handshake has timed out, and returns the next such time.
    pub(super) fn expire_circuits(&mut self) -> Option<Duration> {
        self.circuits
            .retain(|_, circuit| circuit.session.is_some() || circuit.handshake_until > self.now);
        let pending = self.circuits.values().filter(|circuit| circuit.session.is_none());
        pending.map(|circuit| circuit.handshake_until).min()
    }

    /// Returns the session with a direct path to `peer`. A closed one is the last resort.
    pub(super) fn hop_to(&self, peer: MemberId) -> Option<&Session> {
        self.sessions_of(peer)
            .filter(|session| session.is_confirmed && session.is_direct() && !session.is_revoked)
            .min_by_key(|session| session.expires_at.is_some())
    }

    fn send_to_hop(&mut self, peer: MemberId, content: Vec<u8>, priority: Priority) -> Option<()> {
        self.send(self.hop_to(peer)?.cipher.id(), content, priority)
    }

    fn find_or_add_circuit(&mut self, peer: MemberId, number: u64, relay: MemberId) -> Option<SocketAddr> {
        let hash = blake3::keyed_hash(&self.seed, &[&peer.0[..], &number.to_le_bytes()].concat());
        let [a, b, c, d, high, low, ..] = *hash.as_bytes();
        let address = SocketAddr::from(([0xe0 | (a >> 4), b, c, d], u16::from_be_bytes([high, low | 1])));
        if self.circuits.contains_key(&address) {
            return Some(address);
        }
        let pending = self
            .circuits
            .values()
            .filter(|circuit| circuit.session.is_none() && circuit.relay == relay);
        if pending.clone().count() >= HANDSHAKES_PER_RELAY_MAX
            || pending.filter(|circuit| circuit.peer == peer).count() >= HANDSHAKES_PER_PEER_MAX
        {
            return None;
        }
        let handshake_until = self.now + HANDSHAKE_TIMEOUT;
        self.circuits.insert(
            address,
            Circuit {
                peer,
                number,
                relay,
                handshake_until,
                session: None,
            },
        );
        self.wake_at(handshake_until);
        Some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_bounded_and_leaves_other_senders_their_reserve() {
        let (mut forwarding, mut flooder, mut voter) = (Forwarding::new(), reserve(), reserve());
        let mut forwarded = 0;
        for now in (0..1_000).map(Duration::from_millis) {
            for priority in [Priority::Normal, Priority::Bulk] {
                while forwarding.allows(priority, 1_300, &mut flooder, now) {
                    forwarded += 1_300;
                }
            }
            assert!(forwarding.allows(Priority::Normal, 200, &mut voter, now));
        }
        assert!((64_000_000..68_000_000).contains(&forwarded), "{forwarded}");
    }

    #[test]
    fn handshakes_are_bounded_expire_and_belong_to_the_named_peer() {
        let mut router = Router::new(([192, 0, 2, 1], 1).into(), [0; 32]);
        let [peer, other, relay] = [1, 2, 3].map(|n| MemberId([n; 32]));
        let opened: Vec<_> = (0..100).filter_map(|_| router.open_circuit(peer, relay)).collect();
        assert_eq!(opened.len(), HANDSHAKES_PER_PEER_MAX);
        let session = |peer| crate::router::NewSession {
            peer,
            is_preferred_relay: true,
            secret: [1; 32],
            is_dialler: false,
            ends: opened[0].into(),
        };
        assert_eq!(router.open(&session(other)), None);
        let id = router.open(&session(peer)).unwrap();
        router.step(HANDSHAKE_TIMEOUT, Router::on_timer);
        assert_eq!(router.circuits.len(), 1);
        router.close(id, false);
        router.step(HANDSHAKE_TIMEOUT * 2, Router::on_timer);
        assert!(router.circuits.is_empty() && router.by_peer.is_empty() && router.deadline().is_none());
    }
}
