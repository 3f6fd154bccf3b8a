//! The limits of reverts. Their former data is protected for a day, and no quota counts it.

use std::collections::BTreeMap;

use engenho_volume_api::{DeletedClaim, Volume, quantity};

use crate::cached::{Cached, CachedVolume};
use crate::claims::Stop;
use crate::cluster::{Cluster, StorageNodes};

/// Protected data counts for at least this fraction of its volume's size, which limits the number of reverts.
const SHARE_MIN: u64 = 16;

/// Returns the number of copies that the volume which replaces `old` must have.
pub(super) fn copies_of(old: &Volume) -> usize {
    old.in_sync_nodes().len().min(old.spec.replicas.into())
}

/// Refuses a revert while the protected data of its namespace exceeds the size of the namespace's claims.
pub(super) fn check_allowance(cluster: &Cluster, namespace: &str) -> Result<(), Stop> {
    // By claim, because one that is being reverted has two Volumes.
    let mut sizes = BTreeMap::new();
    let mut protected_bytes = 0_u64;
    let volumes = cluster.cache.all::<CachedVolume>();
    for volume in volumes.iter().filter(|volume| !volume.is_deleted()) {
        let Some(claim) = volume.spec.claim.as_ref().filter(|claim| claim.namespace == namespace) else {
            continue;
        };
        match cluster.deleted_claim(volume.name()) {
            Some(kept) => protected_bytes = protected_bytes.saturating_add(charge(&kept, volume.spec.size_bytes)),
            None if cluster.claim(claim).is_some() => drop(sizes.insert(&claim.name, volume.spec.size_bytes)),
            None => {}
        }
    }
    let allowed_bytes = sizes.into_values().fold(0, u64::saturating_add);
    if protected_bytes <= allowed_bytes {
        return Ok(());
    }
    Err(Stop::Refused(format!(
        "the data that reverts have replaced in the namespace {namespace} counts for more than the {} of its claims; \
         each part is protected for a day, so wait, or have an administrator erase some with `engenho volume erase`",
        quantity(allowed_bytes).0
    )))
}

/// Returns the space that kept data counts for. Until a node has measured it, that is the size of its volume.
fn charge(kept: &Cached<DeletedClaim>, size_bytes: u64) -> u64 {
    if !kept.spec.protected || kept.is_erasing() {
        return 0;
    }
    let copies = kept.status.nodes.values().filter(|copy| copy.is_present);
    let used = copies.map(|copy| copy.used_bytes.saturating_sub(copy.snapshot_bytes));
    used.max()
        .unwrap_or(size_bytes)
        .clamp(size_bytes / SHARE_MIN, size_bytes)
}

/// Refuses a revert whose copies would take space that is promised to claims.
pub(super) fn check_room(old: &Volume, offers: &StorageNodes) -> Result<(), Stop> {
    let may_hold = |node: &str| old.spec.replicas > 1 || node == old.spec.first_node;
    let (fitting, short): (Vec<_>, Vec<_>) = offers
        .iter()
        .filter(|(node, offer)| may_hold(node) && offer.is_usable())
        .partition(|(_, offer)| offer.available_bytes >= old.spec.size_bytes);
    match short.first() {
        Some((node, _)) if fitting.len() < copies_of(old).max(1) => Err(Stop::Refused(format!(
            "the snapshot cannot be copied: node {node} does not have {} beside the claim's present data and the space of \
             other claims; free some space there, or have an administrator erase the data of earlier reverts with \
             `engenho volume erase`",
            quantity(old.spec.size_bytes).0
        ))),
        _ => Ok(()),
    }
}
