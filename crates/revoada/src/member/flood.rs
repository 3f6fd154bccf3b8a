//! Detection of nodes and witnesses that flood this member with mesh RPCs or log entries. Nobody is throttled.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::MemberId;
use tokio::time::Instant;

use super::Shared;

const WINDOW: Duration = Duration::from_secs(60);

/// A kind of work that a peer causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Load {
    /// A gRPC call, allowed or not. API requests use other streams and do not count.
    Calls,
    /// A committed proposal. Nodes and witnesses propose only to leave, upgrade or rebuild.
    LogEntries,
}

impl Load {
    /// Returns the count per [`WINDOW`] that is a flood.
    fn threshold(self) -> u32 {
        match self {
            Self::Calls => 60_000,
            Self::LogEntries => 600,
        }
    }
}

/// The start of the current window, and the counts within it.
#[derive(Default)]
pub(super) struct FloodDetector(Mutex<(Option<Instant>, BTreeMap<(MemberId, Load), u32>)>);

impl FloodDetector {
    /// Counts one unit of load. Returns true when the peer reaches the threshold, which is at most once per window.
    fn record(&self, peer: MemberId, load: Load, now: Instant) -> bool {
        let (since, counts) = &mut *self.0.lock();
        if since.is_none_or(|since| now.duration_since(since) >= WINDOW) {
            *since = Some(now);
            counts.clear();
        }
        let count = counts.entry((peer, load)).or_default();
        *count = count.saturating_add(1);
        *count == load.threshold()
    }
}

impl Shared {
    /// Counts the load from an untrusted peer, and logs a warning if it is a flood.
    pub(super) fn record_load(&self, peer: MemberId, load: Load) {
        if !self.is_trusted(&peer) && self.requests.floods.record(peer, load, Instant::now()) {
            tracing::warn!(
                member = %peer.short(),
                kind = ?load,
                per_minute = load.threshold(),
                "a node or witness is flooding this member; inspect it, and remove it with `engenho expel`"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_reported_once_per_window_and_peer() {
        let (detector, start) = (FloodDetector::default(), Instant::now());
        let reports = |peer: u8, load, count: u32, window: u32| {
            let now = start + WINDOW * window;
            let reported = (0..count).filter(|_| detector.record(MemberId([peer; 32]), load, now));
            reported.count()
        };
        assert_eq!(reports(1, Load::LogEntries, 5_000, 0), 1);
        assert_eq!(reports(2, Load::LogEntries, 599, 0), 0);
        assert_eq!(reports(2, Load::Calls, 59_999, 0), 0);
        assert_eq!(reports(2, Load::LogEntries, 599, 1), 0);
        assert_eq!(reports(1, Load::LogEntries, 600, 1), 1);
        assert_eq!(reports(1, Load::Calls, 60_000, 1), 1);
    }
}
