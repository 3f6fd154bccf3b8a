//! Rate limits on the mesh RPCs and log entries of nodes and witnesses: one token bucket for each peer and kind of load.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::MemberId;
use tokio::time::Instant;
use tonic::Status;

use super::Shared;

/// Minimum time between two log lines about one bucket.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// A kind of work that a peer causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Load {
    /// A gRPC call, allowed or not. API requests use other streams and do not count.
    Calls,
    /// A proposal. Nodes and witnesses propose only to leave, upgrade or rebuild.
    LogEntries,
}

impl Load {
    /// Returns the time in which a bucket gains one token.
    fn interval(self) -> Duration {
        match self {
            Self::Calls => Duration::from_millis(2),
            Self::LogEntries => Duration::from_secs(1),
        }
    }

    /// Returns the size of a bucket. A witness that leaves repeats its proposal up to 300 times.
    fn burst(self) -> u32 {
        match self {
            Self::Calls => 5_000,
            Self::LogEntries => 400,
        }
    }
}

struct Bucket {
    /// The time at which the bucket is full again.
    full_at: Instant,
    reported_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Admitted,
    Rejected,
    /// Rejected, and the first rejection within [`REPORT_INTERVAL`].
    Reported,
}

/// The buckets that are not full.
#[derive(Default)]
pub(super) struct RateLimiter(Mutex<BTreeMap<(MemberId, Load), Bucket>>);

impl RateLimiter {
    /// Takes one token. A rejection takes none, so a peer that slows down is served again at once.
    fn take(&self, peer: MemberId, load: Load, now: Instant) -> Verdict {
        let mut buckets = self.0.lock();
        if !buckets.contains_key(&(peer, load)) {
            buckets.retain(|_, bucket| bucket.full_at + REPORT_INTERVAL > now);
        }
        let bucket = buckets.entry((peer, load)).or_insert(Bucket {
            full_at: now,
            reported_at: None,
        });
        let full_at = bucket.full_at.max(now) + load.interval();
        if full_at <= now + load.interval() * load.burst() {
            bucket.full_at = full_at;
            return Verdict::Admitted;
        }
        if bucket.reported_at.is_some_and(|at| now < at + REPORT_INTERVAL) {
            return Verdict::Rejected;
        }
        bucket.reported_at = Some(now);
        Verdict::Reported
    }
}

impl Shared {
    /// Charges one unit of load to a node or a witness, and fails if that exceeds its rate limit.
    pub(super) fn charge(&self, peer: MemberId, load: Load) -> Result<(), Status> {
        if self.is_trusted(&peer) {
            return Ok(());
        }
        match self.requests.limits.take(peer, load, Instant::now()) {
            Verdict::Admitted => return Ok(()),
            Verdict::Rejected => {}
            Verdict::Reported => {
                tracing::warn!(member = %peer.short(), kind = ?load, "rate limiting a node or witness");
            }
        }
        Err(Status::resource_exhausted("the caller exceeds its rate limit"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_limited_to_the_rate_and_spares_other_peers() {
        let limiter = RateLimiter::default();
        let start = Instant::now();
        // Returns how many of 10,000 requests were admitted, and how many were reported.
        let flood = |peer: u8, load, second: u64| {
            let now = start + Duration::from_secs(second);
            let verdicts = Vec::from_iter((0..10_000).map(|_| limiter.take(MemberId([peer; 32]), load, now)));
            [Verdict::Admitted, Verdict::Reported].map(|wanted| verdicts.iter().filter(|one| **one == wanted).count())
        };
        assert_eq!(flood(1, Load::LogEntries, 0), [400, 1]);
        assert_eq!(flood(2, Load::LogEntries, 0), [400, 1]);
        assert_eq!(flood(1, Load::Calls, 0), [5_000, 1]);
        assert_eq!(flood(1, Load::Calls, 1), [500, 0]);
        assert_eq!(flood(1, Load::LogEntries, 10), [10, 0]);
        assert_eq!(flood(1, Load::LogEntries, 60), [50, 1]);
        assert_eq!(
            flood(1, Load::LogEntries, 3600),
            [400, 1],
            "idle time adds no more than the burst"
        );
        flood(3, Load::Calls, 3600);
        assert_eq!(limiter.0.lock().len(), 2, "full buckets are dropped");
    }
}
