//! Metrics of Raft, the mesh, the chain and the store.

use engenho_member::api::Stores;
use prometheus::proto::MetricType;
use revoada::{Member, Status};

use super::Families;

pub(super) fn collect_raft(out: &mut Families, member: &Member, status: &Status) {
    out.gauge(
        "engenho_raft_term",
        "Current Raft term, as known to this member.",
        status.term as f64,
    );
    out.gauge(
        "engenho_raft_quorum",
        "1 if the cluster has a quorum and can commit writes, otherwise 0.",
        f64::from(status.quorum),
    );
    out.gauge(
        "engenho_raft_leader",
        "1 if this member is the Raft leader, otherwise 0.",
        f64::from(status.leader == Some(member.id())),
    );
    let Some(stats) = member.raft_stats() else {
        return;
    };
    out.gauge(
        "engenho_raft_last_log_index",
        "Index of the last Raft log entry.",
        stats.last_log_index as f64,
    );
    out.gauge(
        "engenho_raft_applied_index",
        "Index of the last applied Raft log entry.",
        stats.applied_index as f64,
    );
    out.counter(
        "engenho_raft_log_entries_total",
        "Number of entries appended to the Raft log.",
        stats.log.entries_appended as f64,
    );
    out.counter(
        "engenho_raft_log_fsyncs_total",
        "Number of fsync calls on the Raft log.",
        stats.log.fsyncs as f64,
    );
    out.counter(
        "engenho_raft_log_bytes_total",
        "Bytes written to the Raft log.",
        stats.log.bytes_written as f64,
    );
    out.gauge(
        "engenho_raft_log_segments",
        "Number of segment files of the Raft log.",
        stats.log.segments as f64,
    );
}

pub(super) fn collect_mesh(out: &mut Families, member: &Member) {
    let peers = member.mesh().peers();
    out.gauge(
        "engenho_mesh_peers",
        "Number of admitted mesh peers.",
        peers.len() as f64,
    );
    out.gauge(
        "engenho_mesh_peers_connected",
        "Number of mesh peers with an open connection.",
        peers.iter().filter(|peer| peer.connected).count() as f64,
    );
    out.labelled(
        "engenho_mesh_rtt_milliseconds",
        "Smoothed round-trip time to each peer, in milliseconds.",
        MetricType::GAUGE,
        "peer",
        peers
            .iter()
            .filter_map(|peer| Some((peer.id.short(), peer.rtt_ms? as f64))),
    );
    out.gauge(
        "engenho_mesh_peers_relayed",
        "Number of mesh peers that are connected through a relay.",
        member.links().iter().filter(|link| link.via.is_some()).count() as f64,
    );
    out.gauge(
        "engenho_mesh_sole_relays",
        "Number of relays whose loss would cut members off or end the quorum.",
        member.sole_relays().len() as f64,
    );
    let relayed = member.mesh().relay_stats();
    out.counter(
        "engenho_mesh_relay_bytes_total",
        "Bytes that this member has relayed for others.",
        relayed.forwarded_bytes as f64,
    );
    out.counter(
        "engenho_mesh_relay_dropped_packets_total",
        "Number of packets that this member has dropped instead of relaying them.",
        relayed.dropped_packets as f64,
    );
}

pub(super) fn collect_transitions(out: &mut Families, status: &Status) {
    out.gauge(
        "engenho_transition_in_flight",
        "Number of role transitions in progress.",
        status.transitions.len() as f64,
    );
    out.gauge(
        "engenho_transition_blocks",
        "Number of blocks in the chain (its height).",
        status.chain.height as f64,
    );
    out.gauge(
        "engenho_transition_blocks_sealed",
        "Number of sealed blocks in the chain.",
        status.chain.sealed as f64,
    );
}

pub(super) fn collect_history(out: &mut Families, stats: engenho_history::Stats) {
    out.gauge(
        "engenho_store_changes_bytes",
        "Size of the history of changes on disk, in bytes.",
        stats.bytes as f64,
    );
    out.counter(
        "engenho_store_changes_recorded_total",
        "Changes and Events that this replica has added to the history.",
        stats.changes as f64,
    );
    out.counter(
        "engenho_store_changes_dropped_total",
        "Writes that the history has missed because its disk did not keep up.",
        stats.lost as f64,
    );
    out.counter(
        "engenho_store_changes_busy_seconds_total",
        "Time spent writing and trimming the history of changes, including waits for the disk.",
        stats.busy.as_secs_f64(),
    );
}

pub(super) fn collect_store(out: &mut Families, stores: &Stores) {
    let Some(store) = stores.current() else {
        return;
    };
    let stats = store.stats();
    out.gauge(
        "engenho_store_revision",
        "Current revision of the store.",
        stats.revision as f64,
    );
    out.gauge(
        "engenho_store_history_bytes",
        "Size of old revisions on disk, in bytes.",
        stats.history_bytes as f64,
    );
    out.gauge(
        "engenho_store_keys",
        "Number of live keys in the store.",
        stats.keys as f64,
    );
    out.gauge(
        "engenho_store_bytes",
        "Size of the live keys and values in the store, in bytes.",
        stats.bytes as f64,
    );
}
