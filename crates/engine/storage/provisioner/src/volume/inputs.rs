//! The planner's inputs, from the API objects.

use std::collections::BTreeMap;

use engenho_apimachinery::maintenance::REBOOTING;
use engenho_replication::{Fault, NodeFacts, Peer, Record, Report, Seed, Wish};
use engenho_volume_api::Volume;
use engenho_volumes::storage::is_terminating;
use k8s_openapi::api::core::v1::Node;

use crate::cached::CachedVolume;
use crate::cluster::{Cluster, persistent_volumes_of};
use crate::liveness::Presence;

/// Time for which a replica may be away before it is rebuilt elsewhere. It covers a reboot.
const REBUILD_AFTER_MS: u64 = 10 * 60 * 1000;
const SCRUB_INTERVAL_MS: u64 = 7 * 24 * 3600 * 1000;
const ZONE: &str = "topology.kubernetes.io/zone";

/// Returns the time of the last periodic scrub, or 0. Periods count from the creation, which spreads the scrubs.
///
/// Unless `is_copy_verified`, a clone is also scrubbed at once, because it may have the damaged blocks of its source.
fn periodic_scrub_ms(volume: &Volume, now_ms: u64, is_copy_verified: bool) -> u64 {
    let created = volume.metadata.creation_timestamp.as_ref();
    let created_ms = created.map_or(now_ms, |time| time.0.as_millisecond().unsigned_abs());
    let is_clone = volume
        .spec
        .source
        .as_ref()
        .is_some_and(|source| source.volume.is_some());
    match now_ms.saturating_sub(created_ms) / SCRUB_INTERVAL_MS {
        0 if is_clone && !is_copy_verified && created.is_some() => created_ms,
        0 => 0,
        periods => created_ms + periods * SCRUB_INTERVAL_MS,
    }
}

pub(crate) fn wish(cluster: &Cluster, volume: &Volume, record: &Record, renewal_left_ms: u64) -> Wish {
    let spec = &volume.spec;
    let copying = cluster.cache.by_index::<CachedVolume>(volume.name());
    let copied = copying
        .iter()
        .filter_map(|other| Some(&other.spec.source.as_ref()?.snapshot));
    let kept = copied.filter(|id| record.snapshots.contains_key(*id));
    let seed_holders = spec.source.as_ref().and_then(|source| match &source.volume {
        None => Some([spec.first_node.clone()].into()),
        Some(name) => Some(
            cluster
                .volume(name)?
                .spec
                .record
                .as_ref()?
                .snapshots
                .get(&source.snapshot)?
                .holders
                .clone(),
        ),
    });
    // A node of an earlier release copies a seed without verifying it, and drops unknown fields from other reports.
    let are_nodes_current = cluster.has_custody();
    let periodic_ms = periodic_scrub_ms(volume, cluster.context.now_unix_ms(), are_nodes_current);
    let scrub = periodic_ms.max(spec.scrub_ms.unwrap_or(0));
    Wish {
        size_bytes: spec.size_bytes,
        replicas: spec.replicas.into(),
        attached: spec.attached_node.clone(),
        renewal_left_ms,
        preferred: Some(spec.attached_node.as_ref().unwrap_or(&spec.first_node).clone()),
        seed: spec.source.clone().map(|source| Seed {
            volume: source.volume.unwrap_or_default(),
            snapshot: source.snapshot,
        }),
        seed_holders: seed_holders.unwrap_or_default(),
        snapshots: spec.snapshots.keys().chain(kept).cloned().collect(),
        deleted: volume.is_deleted()
            || is_terminating(&volume.metadata)
                && spec.attached_node.is_none()
                && persistent_volumes_of(&cluster.cache, volume.name()).is_empty(),
        scrub,
        snapshot_scrub: if are_nodes_current { scrub } else { 0 },
        decision: spec.decision.clone(),
    }
}

/// Presents a node that is about to reboot as down already, so that the primary does not have to time out on its copy.
/// The planner drops that copy only if another one is good, as after any false suspicion.
pub(super) fn anticipate_reboots(
    cluster: &Cluster,
    record: &Record,
    reports: &mut BTreeMap<String, Report>,
    facts: &mut engenho_replication::Cluster,
) {
    let Some(primary) = &record.primary else { return };
    let Some(report) = reports.get_mut(primary).and_then(|report| report.primary.as_mut()) else {
        return;
    };
    for (name, node) in &mut facts.nodes {
        let is_needed = name == primary || !record.in_sync().any(|other| other != name);
        if !is_needed && record.replicas.contains_key(name) && cluster.is_labelled(name, REBOOTING) {
            node.alive = false;
            if record.write_set().any(|other| other == name) {
                report.faults.entry(name.clone()).or_insert(Fault::Unreachable);
            }
        }
    }
}

pub(crate) fn zone_of(node: &Node) -> String {
    let zone = node.metadata.labels.as_ref().and_then(|labels| labels.get(ZONE));
    zone.cloned().unwrap_or_default()
}

/// Returns the facts about every member. A member without a Node or its annotation still has its data.
pub(crate) fn facts(
    cluster: &Cluster,
    volume: &Volume,
    record: &Record,
    incarnation: String,
) -> engenho_replication::Cluster {
    let (spec, offers) = (&volume.spec, cluster.storage_nodes(volume.name()));
    // An imported image has its space already, and becomes the first replica without a copy.
    let is_imported = !volume.is_populated() && spec.source.as_ref().is_some_and(|source| source.volume.is_none());
    let of_member = |name: String| {
        let mut facts = NodeFacts {
            alive: cluster.liveness.of(&name) == Presence::Up,
            evacuate: spec.evict.contains(&name) || crate::rebalance::leaving_node(volume) == Some(name.as_str()),
            peer: record.nodes.get(&name).cloned().unwrap_or_default(),
            ..NodeFacts::default()
        };
        if let Some(offer) = offers.get(&name) {
            // The node of a volume's only replica is fixed by the PersistentVolume's node affinity.
            let is_allowed = match spec.replicas {
                1 => name == spec.first_node,
                _ => !offer.is_cordoned() && offer.is_within(&spec.allowed_topologies),
            };
            facts.eligible = is_allowed && offer.storage.problem.is_none() && !facts.evacuate;
            facts.zone = zone_of(&offer.node);
            facts.free_bytes = offer.available_bytes;
            if is_imported && name == spec.first_node {
                facts.free_bytes = facts.free_bytes.max(spec.size_bytes);
            }
            if let (Some(key), Some(address)) = (&offer.storage.key, offer.storage.address) {
                facts.peer = Peer {
                    key: key.clone(),
                    address: address.to_string(),
                };
            }
        }
        (name, facts)
    };
    engenho_replication::Cluster {
        incarnation,
        guarded: cluster.has_custody(),
        now_ms: cluster.context.now_unix_ms(),
        rebuild_after_ms: REBUILD_AFTER_MS,
        nodes: cluster.liveness.members().into_iter().map(of_member).collect(),
    }
}
