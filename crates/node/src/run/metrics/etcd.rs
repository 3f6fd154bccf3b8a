//! Raft and the store under etcd's names, for the alerts and the dashboard of etcd's monitoring mixin.
//!
//! The API server calls the store in its own process, and the store has no database file. There are therefore no
//! series for gRPC, client traffic, backend commits or fragmentation, and their alerts never fire.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus::proto::Metric;
use prometheus::proto::MetricType::{COUNTER, HISTOGRAM};
use revoada::{PeerCounters, RaftStats};
use revoada_core::MemberId;

use super::families::histogram;
use super::{Families, Metrics};

/// Bucket bounds of etcd's fsync histogram, which the WAL's statistics also have.
const BOUNDS_MS: [u64; 14] = [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, 2_048, 4_096, 8_192];

/// The round-trip times to the other replicas, of which each scrape takes one sample.
#[derive(Default)]
pub(super) struct RoundTrips(Mutex<BTreeMap<MemberId, Samples>>);

#[derive(Default)]
struct Samples {
    counts: [u64; BOUNDS_MS.len() + 1],
    sum_ms: u64,
}

impl RoundTrips {
    /// Adds a sample for each connected replica, forgets former replicas, and returns the histograms.
    fn sample(&self, replicas: &BTreeMap<MemberId, Option<u64>>) -> Vec<Metric> {
        let mut all = self.0.lock();
        all.retain(|peer, _| replicas.contains_key(peer));
        for (peer, rtt_ms) in replicas {
            let Some(rtt_ms) = rtt_ms else { continue };
            let samples = all.entry(*peer).or_default();
            samples.counts[BOUNDS_MS.partition_point(|bound_ms| bound_ms < rtt_ms)] += 1;
            samples.sum_ms += rtt_ms;
        }
        let of_peer = |(peer, samples): (&MemberId, &Samples)| {
            let sum_s = samples.sum_ms as f64 / 1e3;
            histogram(&BOUNDS_MS, &samples.counts, sum_s, &[("To", &peer.short())])
        };
        all.iter().map(of_peer).collect()
    }
}

impl Metrics {
    pub(super) fn collect_etcd(&self, out: &mut Families) {
        let status = self.member.status();
        let leader = status.leader.filter(|_| status.quorum);
        out.gauge(
            "etcd_server_has_leader",
            "1 if the cluster has a leader and a quorum, otherwise 0.",
            f64::from(leader.is_some()),
        );
        out.gauge(
            "etcd_server_is_leader",
            "1 if this member is the leader of a quorum, otherwise 0.",
            f64::from(leader == Some(self.member.id())),
        );
        let Some(stats) = self.member.raft_stats() else { return };
        collect_raft(out, &stats);
        let replicas = self.member.membership_view().replicas();
        let peers = self.member.mesh().peers().into_iter();
        let peers = peers.filter(|peer| replicas.contains(&peer.id));
        let round_trips_ms = BTreeMap::from_iter(peers.map(|peer| (peer.id, peer.rtt_ms)));
        out.push(
            "etcd_network_peer_round_trip_time_seconds",
            "Smoothed round-trip time to each other replica, sampled at each scrape.",
            HISTOGRAM,
            self.round_trips.sample(&round_trips_ms),
        );
        if let Some(store) = self.stores.current() {
            out.gauge(
                "etcd_mvcc_db_total_size_in_bytes",
                "Size of the live keys and values, which count against --store-quota.",
                store.live_bytes() as f64,
            );
        }
        let server = self.local.server();
        if let Some(quota) = server.and_then(|server| server.options().store_quota.get()) {
            out.gauge(
                "etcd_server_quota_backend_bytes",
                "The size above which users can only shrink the store (--store-quota).",
                quota as f64,
            );
        }
    }
}

fn collect_raft(out: &mut Families, stats: &RaftStats) {
    out.counter(
        "etcd_server_leader_changes_seen_total",
        "Number of terms in which this replica has seen a leader.",
        stats.counters.leader_changes as f64,
    );
    out.gauge(
        "etcd_server_proposals_applied_total",
        "Index of the last applied Raft log entry.",
        stats.applied_index as f64,
    );
    out.gauge(
        "etcd_server_proposals_pending",
        "Number of this member's proposals that wait for their commit.",
        stats.proposals_pending as f64,
    );
    out.counter(
        "etcd_server_proposals_failed_total",
        "Number of this member's proposals that have failed or timed out.",
        stats.proposals_failed as f64,
    );
    let log = &stats.log;
    out.push(
        "etcd_disk_wal_fsync_duration_seconds",
        "Duration of the fsyncs that make Raft log entries durable.",
        HISTOGRAM,
        vec![histogram(
            &BOUNDS_MS,
            &log.fsync_durations,
            log.fsync_total.as_secs_f64(),
            &[],
        )],
    );
    let by_peer = |value: fn(&PeerCounters) -> u64| {
        let peers = stats.counters.peers.iter();
        peers.map(move |(peer, counters)| (peer.short(), value(counters) as f64))
    };
    out.labelled(
        "etcd_network_peer_sent_bytes_total",
        "Bytes of log entries and heartbeats sent to each other replica.",
        COUNTER,
        "To",
        by_peer(|counters| counters.sent_bytes),
    );
    out.labelled(
        "etcd_network_peer_received_bytes_total",
        "Bytes of log entries and heartbeats received from each other replica.",
        COUNTER,
        "From",
        by_peer(|counters| counters.received_bytes),
    );
    out.labelled(
        "etcd_network_peer_sent_failures_total",
        "Number of failed replication streams to each other replica.",
        COUNTER,
        "To",
        by_peer(|counters| counters.send_failures),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_accumulate_while_the_peer_is_a_replica() {
        assert_eq!(BOUNDS_MS.len() + 1, revoada_log::FSYNC_BUCKETS);
        let round_trips = RoundTrips::default();
        let peer = MemberId([1; 32]);
        for rtt_ms in [Some(128), None, Some(129)] {
            round_trips.sample(&BTreeMap::from([(peer, rtt_ms)]));
        }
        let mut out = Families::default();
        let metrics = round_trips.sample(&BTreeMap::from([(peer, Some(9_000))]));
        out.push("t", "T.", HISTOGRAM, metrics);
        let text = out.encode();
        for line in [
            "le=\"0.064\"} 0",
            "le=\"0.128\"} 1",
            "le=\"8.192\"} 2",
            "le=\"+Inf\"} 3",
        ] {
            assert!(text.contains(line), "{text}");
        }
        assert!(round_trips.sample(&BTreeMap::new()).is_empty());
    }
}
