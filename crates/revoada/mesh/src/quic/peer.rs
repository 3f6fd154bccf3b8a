//! Per-peer connection state: the active connection, the dial in progress, and the backoff.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use foundation::Backoff;
use parking_lot::Mutex;
use revoada_core::MemberId;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::link::{Link, LinkOrigin, PeerAddress};
use crate::error::{MeshError, Refusal};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Maximum backoff of background dials to a peer that stays unreachable.
const QUIET_BACKOFF_MAX: Duration = Duration::from_secs(15);

/// Result of the tie-break between a new connection and the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TieBreak {
    /// Use the new connection and drain the current one.
    Replace,
    /// Keep the current connection and drain the new one.
    Keep,
}

/// Chooses between duplicate connections. Both sides get the same result, in whichever order they see the two: after
/// simultaneous dials, a direct connection wins, and then the one dialled by the smaller id.
pub(crate) fn tie_break(present: LinkOrigin, new: LinkOrigin, smaller: MemberId) -> TieBreak {
    let rank = |origin: LinkOrigin| (origin.is_circuit, origin.dialled_by != smaller);
    if present.peer_boot != new.peer_boot || present.dialled_by == new.dialled_by || rank(new) < rank(present) {
        TieBreak::Replace
    } else {
        TieBreak::Keep
    }
}

/// Returns the backoff after the `failures`-th consecutive failure. `jitter` is an arbitrary number.
pub(crate) fn backoff(failures: u32, longest: Duration, jitter: u64) -> Duration {
    let full = Backoff::new(BACKOFF_MIN, longest).delay(failures);
    // Jitter between 75% and 100%, so that members do not dial in lockstep.
    full.mul_f64(0.75 + (jitter % 256) as f64 / 1024.0)
}

/// Result of [`Peer::reach`].
pub(crate) enum Reach {
    /// Connected.
    Link(Arc<Link>),
    /// The caller must dial now, and pass the result to [`Peer::dialled`].
    Dial,
    /// Another task is dialling.
    Wait,
    /// The peer is in backoff.
    Backoff { retry_in: Duration, last: Arc<MeshError> },
}

#[derive(Default)]
struct State {
    present: Option<Arc<Link>>,
    draining: Vec<Arc<Link>>,
    dialling: bool,
    failures: u32,
    failed_dials: u64,
    not_before: Option<Instant>,
    quiet_until: Option<Instant>,
    last_error: Option<Arc<MeshError>>,
    last_address: Option<PeerAddress>,
    last_seen_ms: Option<u64>,
    /// True if the peer closed the last connection because it was shutting down.
    has_shut_down: bool,
    shut_down_at: Option<Instant>,
    /// The cause of the last refusal that was logged as a warning.
    logged_refusal: Option<String>,
}

/// Connection state of one peer.
pub(crate) struct Peer {
    pub(crate) id: MemberId,
    state: Mutex<State>,
    changed: Notify,
    new_address: Notify,
}

/// A copy of a peer's state.
pub(crate) struct PeerSnapshot {
    pub(crate) link: Option<Arc<Link>>,
    pub(crate) last_error: Option<Arc<MeshError>>,
    pub(crate) last_address: Option<PeerAddress>,
    pub(crate) last_seen_ms: Option<u64>,
}

impl Peer {
    pub(crate) fn new(id: MemberId) -> Arc<Self> {
        Arc::new(Self {
            id,
            state: Mutex::default(),
            changed: Notify::new(),
            new_address: Notify::new(),
        })
    }

    /// Resolves at the next change of state.
    pub(crate) fn changed(&self) -> tokio::sync::futures::Notified<'_> {
        self.changed.notified()
    }

    /// Resets the backoff, and makes a dial in progress reread the address book.
    pub(crate) fn has_new_address(&self) {
        self.reset_backoff();
        self.new_address.notify_one();
    }

    /// Resolves when the peer has a new address, or immediately if it got one since the last call.
    pub(crate) async fn new_address(&self) {
        self.new_address.notified().await;
    }

    /// Returns the active connection.
    pub(crate) fn link(&self) -> Option<Arc<Link>> {
        self.state.lock().present.clone().filter(|link| link.is_open())
    }

    /// Returns the address at which the peer should be listening: that of the last connection, unless it shut down.
    pub(crate) fn expected_address(&self) -> Option<PeerAddress> {
        let state = self.state.lock();
        let present = state.present.as_ref().map(|link| link.address());
        present.unwrap_or(state.last_address).filter(|_| !state.has_shut_down)
    }

    pub(crate) fn shut_down_at(&self) -> Option<Instant> {
        self.state.lock().shut_down_at
    }

    /// Returns the connection, or the caller's next action to get one. With `quiet`, applies the longer background
    /// backoff.
    pub(crate) fn reach(&self, quiet: bool) -> Reach {
        let mut state = self.state.lock();
        if let Some(link) = state.present.as_ref().filter(|link| link.is_open()) {
            return Reach::Link(link.clone());
        }
        if state.dialling {
            return Reach::Wait;
        }
        let until = if quiet { state.quiet_until } else { state.not_before };
        let now = Instant::now();
        if let (Some(until), Some(last)) = (until, &state.last_error)
            && until > now
        {
            return Reach::Backoff {
                retry_in: until - now,
                last: last.clone(),
            };
        }
        state.dialling = true;
        Reach::Dial
    }

    /// Returns the number of failed dials and the last error.
    pub(crate) fn failed_dials(&self) -> (u64, Option<Arc<MeshError>>) {
        let state = self.state.lock();
        (state.failed_dials, state.last_error.clone())
    }

    /// Returns whether `error` differs from the last refusal of this peer since it was connected, and remembers it.
    pub(crate) fn is_new_refusal(&self, error: &MeshError) -> bool {
        let cause = error.to_string();
        self.state.lock().logged_refusal.replace(cause.clone()) != Some(cause)
    }

    /// Completes the dial that [`Peer::reach`] requested.
    pub(crate) fn dialled(&self, result: Result<(), MeshError>, jitter: u64) {
        let mut state = self.state.lock();
        state.dialling = false;
        if let Err(error) = result {
            state.failures = state.failures.saturating_add(1);
            state.failed_dials += 1;
            let now = Instant::now();
            state.not_before = Some(now + backoff(state.failures, BACKOFF_MAX, jitter));
            state.quiet_until = Some(now + backoff(state.failures, QUIET_BACKOFF_MAX, jitter));
            state.last_error = Some(Arc::new(error));
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Installs an established connection, and returns the connection that must drain, if any.
    pub(crate) fn install(&self, link: Arc<Link>, me: MemberId, now_ms: u64) -> Option<Arc<Link>> {
        let mut state = self.state.lock();
        state.failures = 0;
        state.not_before = None;
        state.quiet_until = None;
        state.last_error = None;
        state.logged_refusal = None;
        state.has_shut_down = false;
        state.last_seen_ms = Some(now_ms);
        let smaller = me.min(self.id);
        let (used, loser) = match state.present.take().filter(|present| present.is_open()) {
            Some(present) if tie_break(present.origin, link.origin, smaller) == TieBreak::Keep => (present, Some(link)),
            present => (link, present),
        };
        state.present = Some(used);
        state.draining.retain(|link| link.is_open());
        state
            .draining
            .extend(loser.clone().inspect(|loser| loser.set_draining(true)));
        drop(state);
        self.changed.notify_waiters();
        loser
    }

    /// Records that a connection closed. Returns true if the peer is now disconnected.
    pub(crate) fn lost(&self, link: &Arc<Link>, error: MeshError, now_ms: u64) -> bool {
        let mut state = self.state.lock();
        state
            .draining
            .retain(|other| !Arc::ptr_eq(other, link) && other.is_open());
        if !state.present.as_ref().is_some_and(|present| Arc::ptr_eq(present, link)) {
            return false;
        }
        state.last_address = link.address();
        // The peer may consider the other connection the active one.
        state.present = state.draining.pop().inspect(|other| other.set_draining(false));
        state.last_seen_ms = Some(now_ms);
        let unconnected = state.present.is_none();
        let is_shutdown = matches!(
            error,
            MeshError::Refused {
                refusal: Refusal::ShuttingDown,
                ..
            }
        );
        if is_shutdown {
            (state.has_shut_down, state.shut_down_at) = (true, Some(Instant::now()));
        }
        if unconnected {
            state.last_error = Some(Arc::new(error));
        }
        drop(state);
        self.changed.notify_waiters();
        unconnected
    }

    /// Records the reason that an incoming connection from the peer was refused.
    pub(crate) fn refused(&self, error: MeshError) {
        let mut state = self.state.lock();
        if state.present.is_none() {
            state.last_error = Some(Arc::new(error));
        }
    }

    pub(crate) fn reset_backoff(&self) {
        let mut state = self.state.lock();
        state.failures = 0;
        state.not_before = None;
        state.quiet_until = None;
    }

    /// Returns all open connections, active and draining.
    pub(crate) fn links(&self) -> Vec<Arc<Link>> {
        let state = self.state.lock();
        state.present.iter().chain(&state.draining).cloned().collect()
    }

    pub(crate) fn snapshot(&self) -> PeerSnapshot {
        let state = self.state.lock();
        PeerSnapshot {
            link: state.present.clone().filter(|link| link.is_open()),
            last_error: state.last_error.clone(),
            last_address: state.present.as_ref().map_or(state.last_address, |link| link.address()),
            last_seen_ms: state.last_seen_ms,
        }
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Peer({})", self.id.short())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Two members dial each other simultaneously, and each sees the two connections in any order.
        #[test]
        fn both_sides_keep_the_same_connection(a: [u8; 32], b: [u8; 32], order_a: bool, order_b: bool, relayed: [bool; 2]) {
            prop_assume!(a != b);
            let (a, b) = (MemberId(a), MemberId(b));
            let smaller = a.min(b);
            let kept = |peer_boot, a_first: bool| {
                let by_a = LinkOrigin { dialled_by: a, peer_boot, is_circuit: relayed[0] };
                let by_b = LinkOrigin { dialled_by: b, peer_boot, is_circuit: relayed[1] };
                let (first, second) = if a_first { (by_a, by_b) } else { (by_b, by_a) };
                match tie_break(first, second, smaller) {
                    TieBreak::Keep => first.dialled_by,
                    TieBreak::Replace => second.dialled_by,
                }
            };
            let (_, winner) = (relayed[0], a).min((relayed[1], b));
            prop_assert_eq!(kept(1, order_a), winner);
            prop_assert_eq!(kept(2, order_b), winner);
        }

        #[test]
        fn backoff_is_bounded_and_grows(failures in 1u32..1000, jitter: u64) {
            let wait = backoff(failures, BACKOFF_MAX, jitter);
            prop_assert!(wait <= BACKOFF_MAX && wait >= BACKOFF_MIN.mul_f64(0.75));
            prop_assert!(backoff(failures + 1, BACKOFF_MAX, jitter) >= wait);
        }
    }

    #[test]
    fn refusal_is_new_only_when_its_cause_changes() {
        let peer = Peer::new(MemberId([1; 32]));
        let is_new = |theirs| {
            peer.is_new_refusal(&MeshError::Fenced {
                peer: peer.id,
                ours: 1,
                theirs,
            })
        };
        assert_eq!([2, 2, 3, 3].map(is_new), [true, false, true, false]);
    }

    #[test]
    fn connection_of_a_restarted_peer_replaces_the_old_one() {
        let (small, large) = (MemberId([1; 32]), MemberId([2; 32]));
        let stale = LinkOrigin {
            dialled_by: small,
            peer_boot: 1,
            is_circuit: false,
        };
        let fresh = LinkOrigin {
            dialled_by: large,
            peer_boot: 2,
            is_circuit: true,
        };
        assert_eq!(tie_break(stale, fresh, small), TieBreak::Replace);
    }
}
