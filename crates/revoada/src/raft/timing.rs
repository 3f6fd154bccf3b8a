//! Election timing, and the measurements and deadlines that depend on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Raft election timing. A member is configured with the minimum, and extends it on slow disks and networks.
///
/// openraft waits for the leader's lease (`election_max_ms`) to expire before it starts a follower's random timeout
/// (`election_min_ms..election_max_ms`), so an election starts 900 to 1200 ms after the leader fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Interval of heartbeats, milliseconds.
    pub heartbeat_ms: u64,
    /// Shortest election timeout, milliseconds.
    pub election_min_ms: u64,
    /// Longest election timeout, milliseconds.
    pub election_max_ms: u64,
    /// Enables lease reads: a quorum's confirmation of leadership also serves the reads of the next 150 ms. Safe unless
    /// a member's monotonic clock runs twice as fast as the leader's, or the leader's clock pauses.
    pub lease_reads: bool,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat_ms: 100,
            election_min_ms: 300,
            election_max_ms: 600,
            lease_reads: false,
        }
    }
}

impl Timing {
    /// Returns the default timing, scaled so that the minimum election timeout is `election_min_ms`.
    pub fn with_election_timeout(election_min_ms: u64) -> Self {
        Self {
            heartbeat_ms: election_min_ms / 3,
            election_min_ms,
            election_max_ms: election_min_ms * 2,
            ..Self::default()
        }
    }
}

/// The election timeout that the voters currently require. RPC timeouts between replicas scale with it.
#[derive(Debug, Clone)]
pub(crate) struct Deadlines {
    election_timeout_ms: Arc<AtomicU64>,
}

impl Deadlines {
    pub(crate) fn new(timing: Timing) -> Self {
        let election_timeout_ms = Arc::new(AtomicU64::new(timing.election_min_ms));
        Self { election_timeout_ms }
    }

    pub(crate) fn set(&self, election_timeout_ms: u64) {
        self.election_timeout_ms.store(election_timeout_ms, Ordering::Relaxed);
    }

    /// Scales a timeout that was chosen for the default timing.
    pub(crate) fn scale(&self, deadline: Duration) -> Duration {
        let default_ms = Timing::default().election_min_ms;
        let timeout_ms = self.election_timeout_ms.load(Ordering::Relaxed).max(default_ms);
        Duration::from_millis(deadline.as_millis() as u64 * timeout_ms / default_ms)
    }
}
