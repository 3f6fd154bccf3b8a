//! Recently seen heartbeats, from which a resumed watch learns of deleted virtual Leases.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::heartbeat::Heartbeat;

/// Time for which a heartbeat is remembered. It covers the delay until every replica's watches report a deletion.
const RETENTION: Duration = Duration::from_secs(60);

/// The heartbeats that requests to this server saw within [`RETENTION`].
#[derive(Default)]
pub(crate) struct RecentHeartbeats {
    /// Keyed by node and `serves`, because a node can lose its identity Lease alone.
    seen: BTreeMap<(String, bool), (Heartbeat, Instant)>,
    /// A client at an earlier revision may know of a Lease that is not in `seen`.
    complete_from: u64,
}

impl RecentHeartbeats {
    /// Records the heartbeats at a store revision. After a time without requests all entries have expired, which also
    /// accounts for members that joined and left unseen.
    pub(crate) fn record(&mut self, beats: &[Heartbeat], revision: u64, now: Instant) {
        let count = self.seen.len();
        self.seen.retain(|_, (_, at)| now.duration_since(*at) < RETENTION);
        if self.seen.len() < count || (count == 0 && !beats.is_empty()) {
            self.complete_from = self.complete_from.max(revision);
        }
        for beat in beats {
            self.seen.insert((beat.node.clone(), beat.serves), (beat.clone(), now));
        }
    }

    /// Returns the oldest revision at which a watch can resume.
    pub(crate) fn complete_from(&self) -> u64 {
        self.complete_from
    }

    /// Returns one heartbeat for each node, with `serves` set if any of its heartbeats had it.
    pub(crate) fn all(&self) -> Vec<Heartbeat> {
        let mut beats: Vec<_> = self.seen.values().rev().map(|(beat, _)| beat.clone()).collect();
        beats.dedup_by(|a, b| a.node == b.node);
        beats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgetting_a_heartbeat_expires_earlier_revisions() {
        let beats = |serves| {
            [Heartbeat {
                node: "a".into(),
                holder: "a".into(),
                acquire_unix_ms: 0,
                renew_unix_ms: 0,
                duration_s: 40,
                serves,
            }]
        };
        let start = Instant::now();
        let mut recent = RecentHeartbeats::default();
        for (seconds, serves, revision, remembered, oldest) in [
            (0, true, 5, true, 5),
            (40, false, 6, true, 5),
            (80, false, 7, false, 7),
            (120, false, 8, false, 7),
            (600, false, 9, false, 9),
        ] {
            recent.record(&beats(serves), revision, start + Duration::from_secs(seconds));
            assert_eq!(recent.all(), beats(remembered), "at {seconds} s");
            assert_eq!(recent.complete_from(), oldest, "at {seconds} s");
        }
    }
}
