//! Failover of a circuit: when it falls silent, it probes its direct path and the relays, and takes the first to respond.

use std::time::Duration;

use super::message::{Message, Priority};
use super::session::{Hop, Route};
use super::{Output, Router, SessionId};
use crate::relays::SILENCE;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// The most that a slow path adds to [`SILENCE`].
const RTT_MAX: Duration = Duration::from_secs(1);
/// Deadlines are rounded up to a multiple of this, so that many circuits share a wakeup.
const GRANULARITY_MS: u64 = 125;

pub(super) struct Search {
    next_at: Duration,
    round: u32,
    /// True if no route has responded in this round.
    is_open: bool,
    /// True if the link to the relay has closed. Packets that are still on their way then prove nothing.
    is_stranded: bool,
    /// The last QUIC message. It is repeated on a new route, because QUIC's retransmissions have backed off by then.
    pub last_sent: Vec<u8>,
}

impl Search {
    pub(crate) fn new(now: Duration) -> Self {
        Self {
            next_at: now + SILENCE,
            round: 0,
            is_open: false,
            is_stranded: false,
            last_sent: Vec::new(),
        }
    }

    /// Starts a search, because the link to the relay has closed.
    pub(crate) fn start(&mut self, now: Duration) {
        (self.next_at, self.is_stranded) = (now, true);
    }

    /// Records a QUIC packet from the peer.
    pub(crate) fn on_packet(&mut self, now: Duration, rtt: Duration) {
        if self.is_stranded {
            return;
        }
        let due_ms = (now + SILENCE + rtt.min(RTT_MAX)).as_millis() as u64;
        self.next_at = Duration::from_millis(due_ms.next_multiple_of(GRANULARITY_MS));
        (self.round, self.is_open) = (0, false);
    }

    /// Ends the round, and returns true for its first response.
    pub(crate) fn finish(&mut self) -> bool {
        std::mem::take(&mut self.is_open)
    }
}

impl Router {
    /// Starts a round if one is due, and returns the time of the next.
    pub(super) fn search(&mut self, id: SessionId) -> Option<Duration> {
        let session = self.sessions.get_mut(&id).filter(|session| session.circuit.is_some())?;
        let (peer, direct, search) = (session.peer, session.route.remote(), &mut session.search);
        if search.next_at > self.now {
            return Some(search.next_at);
        }
        let (round, next_at) = (search.round, self.now + ROUND_INTERVAL);
        (search.round, search.next_at, search.is_open) = (round.saturating_add(1), next_at, true);
        if let Some(remote) = direct {
            // The kernel chooses the source, because the old one may be gone.
            self.ping(id, Route::Direct(remote.into()));
        }
        for relay in self.relays_to(peer, round) {
            self.ping(id, Route::Relay(relay));
        }
        Some(next_at)
    }

    pub(super) fn on_relay_response(&mut self, id: SessionId, route: Route) -> Option<()> {
        if !self.sessions.get_mut(&id)?.search.finish() {
            return None;
        }
        // The peer notices nothing if only its direction has failed.
        self.send_on(id, route, &Message::UseRelay.encode(&[]), Priority::Normal);
        self.set_route(id, route)
    }

    /// Moves a session to a route that is known to work.
    pub(super) fn set_route(&mut self, id: SessionId, route: Route) -> Option<()> {
        let session = self.sessions.get_mut(&id)?;
        let (before, was_direct) = (session.status().path, session.is_direct());
        (session.route, session.search.is_stranded) = (route, false);
        let (peer, path, last_sent) = (session.peer, session.status().path, session.search.last_sent.clone());
        if path != before {
            session.hop = Hop::default();
            if was_direct {
                session.punching.restart(self.now);
            }
            self.outputs.extend([Output::Moved { peer, path }, Output::Changed]);
            self.wake_at(self.now);
        }
        (!last_sent.is_empty()).then(|| self.send(id, last_sent, Priority::Normal))?
    }
}
