//! This member's own requests: their ids, the limits on proposals and their retries, and the batch of reads.
//! Also the rate limits on its peers' requests.

use std::sync::atomic::{AtomicU64, Ordering};

use revoada_core::MemberId;
use revoada_core::command::RequestId;
use tokio::sync::Semaphore;

use super::flood::RateLimiter;
use super::propose::IN_FLIGHT_MAX;
use super::read::ReadBatcher;
use super::retry_pacer::RetryPacer;

pub(crate) struct Requests {
    origin: MemberId,
    boot: AtomicU64,
    sequence: AtomicU64,
    /// One permit for each proposal in flight.
    pub(super) proposals: Semaphore,
    /// Number of proposals that ended without a commit.
    pub(super) failed_proposals: AtomicU64,
    pub(super) retries: RetryPacer,
    pub(super) reads: ReadBatcher,
    pub(super) limits: RateLimiter,
}

impl Requests {
    pub(super) fn new(origin: MemberId, boot: u64) -> Self {
        Self {
            origin,
            boot: AtomicU64::new(boot),
            sequence: AtomicU64::new(1),
            proposals: Semaphore::new(IN_FLIGHT_MAX),
            failed_proposals: AtomicU64::new(0),
            retries: RetryPacer::default(),
            reads: ReadBatcher::default(),
            limits: RateLimiter::default(),
        }
    }

    /// Reserves `count` consecutive ids, and returns the first.
    pub(super) fn reserve(&self, count: u64) -> RequestId {
        let seq = self.sequence.fetch_add(count, Ordering::Relaxed);
        RequestId {
            origin: self.origin,
            boot: self.boot.load(Ordering::Relaxed),
            seq,
        }
    }

    /// Gives later requests a boot after `boot`. Replicas reject requests from a boot earlier than the latest that they
    /// have seen.
    pub(super) fn supersede(&self, boot: u64) {
        self.boot.fetch_max(boot + 1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_do_not_overlap_and_the_boot_only_grows() {
        let requests = Requests::new(MemberId([1; 32]), 5);
        let reserve = |count| {
            let id = requests.reserve(count);
            (id.boot, id.seq)
        };
        assert_eq!([reserve(3), reserve(1)], [(5, 1), (5, 4)]);
        requests.supersede(8);
        requests.supersede(2);
        assert_eq!(reserve(1), (9, 5));
    }
}
