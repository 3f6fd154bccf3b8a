//! Lease expiry: the leader's local deadlines, on a monotonic clock that the caller supplies.

use std::collections::BTreeMap;
use std::time::Duration;

/// Minimum time that a lease has left after a leader change, or its TTL if that is shorter. Clients cannot renew leases
/// while there is no leader.
const GRACE: Duration = Duration::from_secs(10);

/// Current state of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseInfo {
    /// Lease ID.
    pub id: i64,
    /// TTL in seconds, counted from the grant or the last keep-alive.
    pub ttl_s: i64,
    /// Renewal counter, which increases with each keep-alive. A pair of ID and counter is never reused, even by a later
    /// lease with the same ID.
    pub renewals: u64,
    /// Number of attached keys.
    pub keys: usize,
    /// Time since the grant or the last keep-alive, from checkpoints and this replica's clock. Never exceeds the real
    /// elapsed time.
    pub age: Duration,
}

impl LeaseInfo {
    fn ttl(&self) -> Duration {
        Duration::from_secs(self.ttl_s.max(0).unsigned_abs())
    }

    /// Returns the remaining TTL.
    pub fn remaining(&self) -> Duration {
        self.ttl().saturating_sub(self.age)
    }
}

#[derive(Debug, Clone, Copy)]
struct LeaseDeadline {
    renewals: u64,
    ends: Duration,
}

/// Detects expired leases. A new clock, as on a new leader, resumes each lease's remaining TTL and gives its holder a
/// grace period to renew it. A lease can therefore expire late, but never early.
#[derive(Debug, Default)]
pub struct LeaseClock {
    deadlines: BTreeMap<i64, LeaseDeadline>,
}

impl LeaseClock {
    /// Updates the deadlines from `leases` and returns the leases that have expired at `now`, the monotonic time since
    /// this replica became the leader.
    pub fn expired(&mut self, now: Duration, leases: &[LeaseInfo]) -> Vec<LeaseInfo> {
        let mut deadlines = BTreeMap::new();
        let mut expired = Vec::new();
        for lease in leases {
            let tracked = self
                .deadlines
                .get(&lease.id)
                .filter(|tracked| tracked.renewals == lease.renewals);
            #[cfg(feature = "mutations")]
            let lease = &LeaseInfo {
                ttl_s: if sim_mutation::is("short-lease") {
                    lease.ttl_s / 2
                } else {
                    lease.ttl_s
                },
                ..*lease
            };
            let deadline = tracked.copied().unwrap_or_else(|| LeaseDeadline {
                renewals: lease.renewals,
                ends: now.saturating_add(lease.remaining()).max(GRACE.min(lease.ttl())),
            });
            if deadline.ends <= now {
                expired.push(*lease);
            }
            deadlines.insert(lease.id, deadline);
        }
        self.deadlines = deadlines;
        expired
    }

    /// Returns the remaining TTL of a lease, or `None` if the clock does not track it.
    pub fn remaining(&self, now: Duration, id: i64) -> Option<Duration> {
        self.deadlines
            .get(&id)
            .map(|deadline| deadline.ends.saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(renewals: u64) -> LeaseInfo {
        LeaseInfo {
            id: 7,
            ttl_s: 10,
            renewals,
            keys: 0,
            age: Duration::ZERO,
        }
    }

    #[test]
    fn new_leader_resumes_remaining_ttl_with_a_grace_period() {
        let at = Duration::from_secs;
        for (age_s, left) in [(3_000, at(600)), (3_599, GRACE), (9_000, GRACE)] {
            let mut clock = LeaseClock::default();
            assert!(
                clock
                    .expired(
                        at(0),
                        &[LeaseInfo {
                            ttl_s: 3_600,
                            age: at(age_s),
                            ..lease(1)
                        }]
                    )
                    .is_empty()
            );
            assert_eq!(clock.remaining(at(0), 7), Some(left));
        }
    }

    #[test]
    fn lease_expires_after_its_ttl_unless_renewed() {
        let at = Duration::from_secs;
        let mut clock = LeaseClock::default();
        assert!(clock.expired(at(100), &[lease(1)]).is_empty());
        assert!(clock.expired(at(109), &[lease(1)]).is_empty());
        assert!(clock.expired(at(110), &[lease(2)]).is_empty());
        assert_eq!(clock.remaining(at(115), 7), Some(at(5)));
        assert_eq!(clock.expired(at(120), &[lease(2)]), [lease(2)]);
        assert!(clock.expired(at(121), &[]).is_empty());
        assert_eq!(clock.remaining(at(121), 7), None);
    }
}
