//! Probes, which validate a path and measure its round trip, its MTU and its address translation.
//!
//! An address gets nothing but probes and their responses until it has returned a probe's nonce. A member therefore
//! cannot turn another member's traffic on a third party.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use super::frame::OVERHEAD_BYTES;
use super::message::{Message, Priority};
use super::session::{Ends, Route};
use super::{Output, Router, SessionId};

/// Size of a probe's frame. No response is larger.
pub(super) const PING_BYTES: usize = 112;
/// The padding that a probe of that size has at least.
const PADDING_BYTES_MIN: usize = 47;
const PENDING_MAX: usize = 48;
/// Bounds of the interval between the first probes of a session, to which an older release never responds.
const GREETING_INTERVAL_MIN: Duration = Duration::from_millis(250);
const GREETING_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// Minimum interval between probes that the peer causes by changing an address.
const CHALLENGE_INTERVAL: Duration = Duration::from_millis(100);
/// Time without a frame after which a direct path yields to another. Two working paths would otherwise alternate.
const REPLACE_AFTER: Duration = Duration::from_millis(250);

/// The UDP payload that every path carries, because QUIC needs it.
pub(super) const MTU_MIN: usize = 1_200;
/// The larger payloads to try, in descending order.
const MTUS: [usize; 4] = [1_452, 1_372, 1_312, 1_252];
const MTU_PROBE_INTERVAL: Duration = Duration::from_secs(2);
const MTU_LIFETIME: Duration = Duration::from_secs(5);

struct Pending {
    nonce: u64,
    route: Route,
    bytes: usize,
    sent_at: Duration,
}

/// The probes of one session.
pub(super) struct Probes {
    pending: VecDeque<Pending>,
    /// The last round trip, on any route.
    rtt: Option<Duration>,
    greet_at: Duration,
    greeting_interval: Duration,
    challenge_at: Duration,
}

impl Probes {
    pub(crate) fn new(now: Duration, is_dialler: bool) -> Self {
        Self {
            pending: VecDeque::new(),
            rtt: None,
            // The acceptor completes the hello exchange last, so it begins.
            greet_at: now + GREETING_INTERVAL_MIN * u32::from(is_dialler),
            greeting_interval: GREETING_INTERVAL_MIN,
            challenge_at: now,
        }
    }

    pub(crate) fn rtt(&self) -> Duration {
        self.rtt.unwrap_or_default()
    }
}

/// The packet sizes that a direct path has carried recently.
#[derive(Default)]
pub(super) struct Mtu {
    valid_until: [Duration; MTUS.len()],
    probe_at: Duration,
}

impl Router {
    /// Follows a connection that QUIC has migrated to another address.
    pub(crate) fn follow(&mut self, id: SessionId, ends: Ends) {
        let session = self.sessions.get(&id).filter(|session| session.is_usable());
        if session.is_some_and(|session| session.route.remote() != Some(ends.remote)) {
            self.challenge(id, Route::Direct(ends));
        }
    }

    /// Probes a new session until the peer responds. Returns the time of the next attempt.
    pub(super) fn greet(&mut self, id: SessionId) -> Option<Duration> {
        let session = self
            .sessions
            .get_mut(&id)
            .filter(|session| session.probes.rtt.is_none())?;
        let (route, probes) = (session.route, &mut session.probes);
        if probes.greet_at <= self.now {
            probes.greet_at = self.now + probes.greeting_interval;
            probes.greeting_interval = (probes.greeting_interval * 2).min(GREETING_INTERVAL_MAX);
            self.ping(id, route);
        }
        Some(self.sessions.get(&id)?.probes.greet_at)
    }

    pub(super) fn ping(&mut self, id: SessionId, route: Route) -> Option<()> {
        let content = self.new_ping(id, route, PING_BYTES)?;
        self.send_on(id, route, &content, Priority::Normal)
    }

    /// Registers a probe, and returns its message for a frame of `bytes`.
    pub(super) fn new_ping(&mut self, id: SessionId, route: Route, bytes: usize) -> Option<Vec<u8>> {
        let (nonce, sent_at, to) = (self.draw(), self.now, route.remote());
        let pending = &mut self.sessions.get_mut(&id)?.probes.pending;
        pending.truncate(PENDING_MAX - 1);
        pending.push_front(Pending {
            nonce,
            route,
            bytes,
            sent_at,
        });
        let mut content = Message::Ping { nonce, to }.encode(&[]);
        content.resize(bytes - OVERHEAD_BYTES, 0);
        Some(content)
    }

    /// Returns the MTU for a frame of `bytes` on a direct route. Only large frames cause it to be measured.
    pub(super) fn mtu_for(&mut self, id: SessionId, bytes: usize) -> Option<usize> {
        let session = self.sessions.get_mut(&id)?;
        let (route, mtu) = (session.route, &mut session.hop.mtu);
        let largest = mtu.valid_until.iter().position(|until| *until > self.now);
        if bytes > MTU_MIN && mtu.probe_at <= self.now {
            mtu.probe_at = self.now + MTU_PROBE_INTERVAL;
            for size in &MTUS[..largest.map_or(MTUS.len(), |index| index + 1)] {
                let content = self.new_ping(id, route, *size)?;
                self.send_on(id, route, &content, Priority::Normal);
            }
        }
        Some(largest.map_or(MTU_MIN, |index| MTUS[index]))
    }

    /// Handles the source of an authentic frame. A new one may be a better path.
    pub(super) fn on_source(&mut self, id: SessionId, from: Ends) -> Option<()> {
        let session = self.sessions.get_mut(&id).filter(|session| session.is_usable())?;
        if session.route.remote() == Some(from.remote) {
            session.hop.heard_at = self.now;
            return Some(());
        }
        self.challenge(id, Route::Direct(from))
    }

    fn challenge(&mut self, id: SessionId, route: Route) -> Option<()> {
        let probes = &mut self.sessions.get_mut(&id)?.probes;
        if self.now < probes.challenge_at {
            return None;
        }
        probes.challenge_at = self.now + CHALLENGE_INTERVAL;
        self.ping(id, route)
    }

    pub(super) fn on_ping(
        &mut self,
        id: SessionId,
        route: Route,
        nonce: u64,
        addressed_as: Option<SocketAddr>,
        padding_bytes: usize,
    ) -> Option<()> {
        if padding_bytes < PADDING_BYTES_MIN {
            return None;
        }
        let (from, to) = (route.remote(), self.arrived_at(route));
        self.send_on(
            id,
            route,
            &Message::Pong { nonce, from, to }.encode(&[]),
            Priority::Normal,
        );
        let session = self.sessions.get_mut(&id)?;
        let current = session.route;
        if current.remote() == from && std::mem::replace(&mut session.hop.addressed_as, addressed_as) != addressed_as {
            self.challenge(id, current);
        }
        Some(())
    }

    pub(super) fn on_pong(
        &mut self,
        id: SessionId,
        route: Route,
        nonce: u64,
        from: Option<SocketAddr>,
        to: Option<SocketAddr>,
    ) -> Option<()> {
        let (now, own) = (self.now, self.arrived_at(route));
        let session = self.sessions.get_mut(&id)?;
        let pending = &mut session.probes.pending;
        let probe = pending.remove(pending.iter().position(|probe| probe.nonce == nonce)?)?;
        let rtt = now - probe.sent_at;
        session.probes.rtt = Some(rtt);
        let (Some(remote), Some(_)) = (probe.route.remote(), route.remote()) else {
            return (probe.route == route).then(|| self.on_relay_response(id, route))?;
        };
        let is_other = session.route.remote().is_some_and(|current| current != remote);
        if is_other && now < session.hop.heard_at + REPLACE_AFTER {
            return None;
        }
        if session.search.finish() || session.route != probe.route {
            self.set_route(id, probe.route);
        }
        let hop = &mut self.sessions.get_mut(&id)?.hop;
        hop.heard_at = now;
        let before = (hop.observed, hop.is_peer_mapped);
        hop.observed = from.filter(|from| own.is_some_and(|own| own != *from));
        // The scope of a link-local address is not sent.
        hop.is_peer_mapped = to.is_some_and(|to| (to.ip(), to.port()) != (remote.ip(), remote.port()));
        if before != (hop.observed, hop.is_peer_mapped) {
            self.outputs.push(Output::Changed);
        }
        hop.shaper.on_response(rtt, now);
        if let Some(index) = MTUS.iter().position(|size| *size == probe.bytes) {
            hop.mtu.valid_until[index] = now + MTU_LIFETIME;
        }
        Some(())
    }

    /// Returns the local address at which a frame arrived.
    fn arrived_at(&self, route: Route) -> Option<SocketAddr> {
        Some(SocketAddr::new(route.ends()?.local?, self.local.port()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_is_no_larger_than_any_accepted_probe() {
        let (nonce, to) = (u64::MAX, Some(SocketAddr::from(([0xff_u8; 16], u16::MAX))));
        let padding = [0; PADDING_BYTES_MIN];
        assert_eq!(
            Message::Ping { nonce, to }.encode(&padding).len() + OVERHEAD_BYTES,
            PING_BYTES
        );
        let smallest = Message::Ping { nonce, to: None }.encode(&padding);
        assert!(Message::Pong { nonce, from: to, to }.encode(&[]).len() <= smallest.len());
    }
}
