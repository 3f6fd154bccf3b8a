//! Counters of a replica's elections and replication traffic, for metrics.

use std::collections::BTreeMap;

use revoada_core::MemberId;

/// Counters since the replica was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftCounters {
    /// Number of terms in which the replica has seen a leader.
    pub leader_changes: u64,
    /// The latest of those terms.
    led_term: u64,
    /// Replication to and from each other replica.
    pub peers: BTreeMap<MemberId, PeerCounters>,
}

/// Counters of the AppendEntries requests that were exchanged with one peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeerCounters {
    /// Size of the sent requests.
    pub sent_bytes: u64,
    /// Size of the accepted requests.
    pub received_bytes: u64,
    /// Number of streams to the peer that failed, or could not be opened.
    pub send_failures: u64,
}

impl RaftCounters {
    /// Records that `term` has a leader.
    pub(crate) fn see_leader(&mut self, term: u64) {
        self.leader_changes += u64::from(term > self.led_term);
        self.led_term = self.led_term.max(term);
    }

    pub(super) fn peer(&mut self, peer: MemberId) -> &mut PeerCounters {
        self.peers.entry(peer).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_term_with_a_leader_counts_once() {
        let mut counters = RaftCounters::default();
        for term in [4, 4, 9, 9, 10] {
            counters.see_leader(term);
        }
        assert_eq!(counters.leader_changes, 3);
    }
}
