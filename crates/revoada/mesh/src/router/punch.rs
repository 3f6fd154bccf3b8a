//! Hole punching between the two ends of a relayed circuit.
//!
//! A packet that reaches a Linux router before its own host has sent one can leave a conntrack entry. The host's packets
//! then get another port, and the attempt fails. The two ends therefore take turns with rising TTLs: the first probes
//! open the sender's own NATs, and expire before they reach the peer's.

use std::net::SocketAddr;
use std::time::Duration;

use super::message::{Message, Priority};
use super::probe::PING_BYTES;
use super::session::Route;
use super::shaper::Bucket;
use super::{Output, Router, SessionId};
use crate::address_book::usable;

/// The TTL with which the receiver of each step probes. Two steps with the default TTL follow.
const TTLS: [u8; 6] = [2, 2, 3, 3, 4, 4];
const LAST_STEP: u8 = TTLS.len() as u8 + 1;
const ADDRESSES_MAX: usize = 8;
/// The pauses after the first attempts.
const FIRST_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];
/// The pause after later ones. Linux forgets an unanswered flow after 30 s, so a spoiled attempt does not spoil the next.
const PAUSE: Duration = Duration::from_secs(40);
/// Time that the acceptor leaves the dialler to begin.
const ACCEPTOR_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Punching {
    next_at: Duration,
    attempts: usize,
    delay: Duration,
    /// The limit on the steps that the peer can cause, because it chooses where their probes go.
    steps: Bucket,
}

impl Punching {
    pub(crate) fn new(now: Duration, is_dialler: bool) -> Self {
        let delay = ACCEPTOR_DELAY * u32::from(!is_dialler);
        Self {
            next_at: now + delay,
            attempts: 0,
            delay,
            steps: Bucket::new(1.0, Duration::from_secs(24)),
        }
    }

    pub(crate) fn restart(&mut self, now: Duration) {
        (self.next_at, self.attempts) = (now + self.delay, 0);
    }

    fn count_attempt(&mut self, now: Duration) {
        self.next_at = now + self.delay + *FIRST_PAUSES.get(self.attempts).unwrap_or(&PAUSE);
        self.attempts += 1;
    }
}

impl Router {
    /// Starts an attempt if one is due, and returns the time of the next.
    pub(super) fn punch(&mut self, id: SessionId) -> Option<Duration> {
        let session = self
            .sessions
            .get_mut(&id)
            .filter(|session| session.is_confirmed && !session.is_direct())?;
        if session.punching.next_at <= self.now {
            session.punching.count_attempt(self.now);
            let route = session.route;
            self.send_step(id, route, 0);
        }
        Some(self.sessions.get(&id)?.punching.next_at)
    }

    pub(super) fn on_punch(
        &mut self,
        id: SessionId,
        route: Route,
        step: u8,
        addresses: &[SocketAddr],
        padding_bytes: usize,
    ) -> Option<()> {
        let punching = &mut self.sessions.get_mut(&id)?.punching;
        // The padding pays for the probes, so that they amplify nothing.
        if addresses.len() > ADDRESSES_MAX.min(padding_bytes / PING_BYTES) || !punching.steps.take(1, self.now) {
            return None;
        }
        if step == 0 {
            punching.count_attempt(self.now);
        }
        let is_on_loopback = self.own_addresses.iter().any(|own| own.ip().is_loopback());
        for to in addresses.iter().copied().filter_map(usable) {
            if (to.is_ipv6() && self.local.is_ipv4()) || (to.ip().is_loopback() && !is_on_loopback) {
                continue;
            }
            let direct = Route::Direct(to.into());
            // IPv6 has firewalls rather than NATs, and an early packet does them no harm.
            if let Some(&ttl) = TTLS.get(usize::from(step)).filter(|_| to.is_ipv4()) {
                let content = self.new_ping(id, direct, PING_BYTES)?;
                let packet = self.sessions.get_mut(&id)?.cipher.seal(&content);
                self.outputs.push(Output::SendShort { to, packet, ttl });
            } else {
                self.ping(id, direct);
            }
        }
        (step < LAST_STEP).then(|| self.send_step(id, route, step + 1))?
    }

    fn send_step(&mut self, id: SessionId, route: Route, step: u8) -> Option<()> {
        let Route::Relay(relay) = route else { return None };
        let by_relay = self.hop_to(relay)?.hop.observed;
        let observed = by_relay
            .into_iter()
            .chain(self.observed_addresses().into_iter().take(2));
        // A forwarded port usually keeps its number, whichever port the NAT gives to outgoing packets.
        let forwarded = by_relay.map(|address| SocketAddr::new(address.ip(), self.local.port()));
        let mut addresses = Vec::new();
        for address in observed.chain(forwarded).chain(self.own_addresses.iter().copied()) {
            if addresses.len() < ADDRESSES_MAX && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        let padding = vec![0; addresses.len() * PING_BYTES];
        self.send_on(
            id,
            route,
            &Message::Punch { step, addresses }.encode(&padding),
            Priority::Normal,
        )
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::MemberId;

    use super::*;
    use crate::router::NewSession;
    use crate::router::frame::Cipher;

    #[test]
    fn unanswered_addresses_get_only_a_bounded_number_of_probes() {
        let address = |n| SocketAddr::from(([192, 0, 2, n], 1));
        let (peer, relay, secret) = (MemberId([1; 32]), MemberId([2; 32]), [3; 32]);
        let (mut router, mut cipher) = (Router::new(address(99), [0; 32]), Cipher::new(&secret, true));
        let ends = router.open_circuit(peer, relay).unwrap().into();
        let id = router
            .open(&NewSession {
                peer,
                is_preferred_relay: true,
                secret,
                is_dialler: false,
                ends,
            })
            .unwrap();
        let mut packets_after = |route, content: Vec<u8>| {
            let (_, outputs) = router.step(Duration::ZERO, |router| {
                router.receive(route, &mut cipher.seal(&content))
            });
            outputs
                .iter()
                .filter(|output| matches!(output, Output::Send { .. }))
                .count()
        };
        let punch = |count, paid: usize| {
            let (step, addresses) = (LAST_STEP, (0..count).map(address).collect());
            Message::Punch { step, addresses }.encode(&vec![0; paid * PING_BYTES])
        };
        let (relayed, direct) = (Route::Relay(relay), Route::Direct(address(0).into()));
        assert_eq!(packets_after(relayed, punch(8, 7)), 0);
        assert_eq!(packets_after(relayed, punch(9, 9)), 0);
        assert_eq!(
            (0..100).map(|_| packets_after(relayed, punch(8, 8))).sum::<usize>(),
            24 * 8
        );
        let guess = |nonce| {
            Message::Pong {
                nonce,
                from: None,
                to: None,
            }
            .encode(&[])
        };
        assert_eq!(
            (0..200).map(|nonce| packets_after(direct, guess(nonce))).sum::<usize>(),
            1
        );
        assert_eq!(router.sessions[&id].route, relayed);
    }
}
