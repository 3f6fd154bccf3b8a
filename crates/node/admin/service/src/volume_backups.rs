//! The backup state of other members' claims, from the Nodes in the local replica. It needs no quorum.

use engenho_admin::volumes::{NODE_ANNOTATION, VolumeBackup};
use engenho_apimachinery::storage_key;
use engenho_member::api::Stores;
use revoada::Member;

/// Returns the records that the members have published; none without a replica.
pub(super) fn published(member: &Member, stores: &Stores) -> Vec<VolumeBackup> {
    let Some(store) = stores.current() else {
        return Vec::new();
    };
    let of_node = |name: &str| -> Option<Vec<VolumeBackup>> {
        let stored = store.get(storage_key::cluster_scoped(storage_key::NODES, name).as_bytes())?;
        let text = str::from_utf8(&stored.value)
            .ok()
            .filter(|text| text.contains(NODE_ANNOTATION))?;
        let annotations = engenho_typed::metadata(text.as_bytes()).ok()?.annotations?;
        let mut records: Vec<VolumeBackup> = serde_json::from_str(annotations.get(NODE_ANNOTATION)?).ok()?;
        records.retain(|record| record.node == name);
        Some(records)
    };
    member
        .status()
        .members
        .iter()
        .filter_map(|peer| of_node(&peer.name))
        .flatten()
        .collect()
}
