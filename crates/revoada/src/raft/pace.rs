//! Pace of heartbeats: half as many while the log is idle.
//!
//! Elections are timed from the last heartbeat, so they start no later. A follower still probes a silent leader before
//! its promise for lease reads ends, which is the earliest time for an election.

use std::time::Duration;

use tokio::time::Instant;

use super::timing::Timing;

/// Time without a new entry after which a leader slows down, and after which a follower expects that.
const LEADER_IDLE_AFTER: Duration = Duration::from_secs(2);
const FOLLOWER_IDLE_AFTER: Duration = Duration::from_secs(1);

/// The heartbeat intervals of one replica.
pub(crate) struct HeartbeatPace {
    busy: Duration,
    idle: Duration,
    last_index: Option<u64>,
    busy_at: Instant,
}

impl HeartbeatPace {
    pub(crate) fn new(timing: Timing, now: Instant) -> Self {
        let busy = Duration::from_millis(timing.heartbeat_ms);
        let promised_ms = timing.election_min_ms.min(Timing::default().election_min_ms);
        Self {
            busy,
            idle: if timing.heartbeat_ms * 3 <= promised_ms {
                busy * 2
            } else {
                busy
            },
            last_index: None,
            busy_at: now,
        }
    }

    /// Records the end of the log.
    pub(crate) fn observe(&mut self, last_index: Option<u64>, now: Instant) {
        if std::mem::replace(&mut self.last_index, last_index) != last_index {
            self.busy_at = now;
        }
    }

    /// Returns the leader's interval. A heartbeat that no quorum has acknowledged restores the full rate.
    pub(crate) fn interval(&mut self, quorum_ack_age: Option<Duration>, now: Instant) -> Duration {
        if quorum_ack_age.is_none_or(|age| age > self.idle + self.busy / 2) {
            self.busy_at = now;
        }
        self.interval_at(now, LEADER_IDLE_AFTER)
    }

    /// Returns whether the leader currently sends heartbeats at the lower rate.
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        self.interval_at(now, LEADER_IDLE_AFTER) > self.busy
    }

    /// Returns the time after the request of `contact` at which a follower misses a heartbeat.
    pub(crate) fn overdue(&self, contact: Instant) -> Duration {
        self.interval_at(contact, FOLLOWER_IDLE_AFTER) + self.busy / 2
    }

    fn interval_at(&self, at: Instant, idle_after: Duration) -> Duration {
        if at < self.busy_at + idle_after {
            self.busy
        } else {
            self.idle
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_or_missed_quorum_restores_the_full_rate() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut pace = HeartbeatPace::new(Timing::default(), start);
        for (at_ms, last_index, ack_age_ms, expected) in [
            (0, 1, 100, [100, 150]),
            (1_000, 1, 100, [100, 250]),
            (2_000, 1, 100, [200, 250]),
            (2_200, 1, 200, [200, 250]),
            (2_400, 1, 400, [100, 150]),
            (4_400, 1, 100, [200, 250]),
            (4_600, 2, 200, [100, 150]),
        ] {
            let now = start + ms(at_ms);
            pace.observe(Some(last_index), now);
            let found = [pace.interval(Some(ms(ack_age_ms)), now), pace.overdue(now)];
            assert_eq!(found, expected.map(ms), "at {at_ms} ms");
        }
    }

    #[test]
    fn idle_follower_can_start_an_election_as_early_as_a_busy_one() {
        let start = Instant::now();
        for election_ms in 30..2_000 {
            let pace = HeartbeatPace::new(Timing::with_election_timeout(election_ms), start);
            let earliest = pace.overdue(start).max(Duration::from_millis(election_ms.min(300)));
            assert!(pace.overdue(start + LEADER_IDLE_AFTER) <= earliest, "{election_ms} ms");
        }
    }
}
