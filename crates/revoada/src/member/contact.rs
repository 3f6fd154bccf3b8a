//! This member's contact with the cluster: when it last heard from a leader, and whether peers refuse it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::MemberId;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Contact {
    silent_since: Mutex<Option<Instant>>,
    has_met_leader: AtomicBool,
    is_refused: AtomicBool,
    /// The peers that last refused this member because of clock skew.
    pub(super) skewed_peers: Mutex<BTreeSet<MemberId>>,
}

impl Contact {
    /// Records a message from a leader.
    pub(super) fn record_leader(&self) {
        self.reset_silence();
        self.has_met_leader.store(true, Ordering::Relaxed);
    }

    /// Makes the silence count from now.
    pub(super) fn reset_silence(&self) {
        *self.silent_since.lock() = Some(Instant::now());
    }

    /// Returns the time since a leader's last message or the opening of the replica, or `None` before either.
    pub(super) fn silence(&self) -> Option<Duration> {
        self.silent_since.lock().map(|since| since.elapsed())
    }

    /// Returns whether a leader has replicated to this process.
    pub(super) fn has_met_leader(&self) -> bool {
        self.has_met_leader.load(Ordering::Relaxed)
    }

    /// Returns whether some peers refuse this member's key, but too few to be believed yet.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Relaxed)
    }

    pub(super) fn set_refused(&self, is_refused: bool) {
        self.is_refused.store(is_refused, Ordering::Relaxed);
    }
}
