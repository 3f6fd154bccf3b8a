//! The values that this member gossips about itself, other than those read from its replica and membership view.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use super::MemberOptions;
use crate::gossip::Announcement;

pub(crate) struct Advertised {
    pub(super) announcement: watch::Sender<Announcement>,
    pub(super) api_ready: watch::Sender<bool>,
    election_timeout_ms: AtomicU64,
}

impl Advertised {
    pub(super) fn new(options: &MemberOptions) -> Self {
        Self {
            announcement: watch::Sender::new(options.announcement.clone()),
            api_ready: watch::Sender::new(false),
            election_timeout_ms: AtomicU64::new(options.timing.election_min_ms),
        }
    }

    /// Returns the election timeout that this member's disk and network require.
    pub(super) fn election_timeout_ms(&self) -> u64 {
        self.election_timeout_ms.load(Ordering::Relaxed)
    }

    pub(super) fn set_election_timeout_ms(&self, timeout_ms: u64) {
        self.election_timeout_ms.store(timeout_ms, Ordering::Relaxed);
    }
}
