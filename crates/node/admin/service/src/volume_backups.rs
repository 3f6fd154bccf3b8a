//! The backup state of other members' claims, from the Nodes in the local replica. It needs no quorum.

use engenho_apimachinery::storage_key;
use engenho_member::api::{LocalApi, Stores};
use engenho_volume_api::backups::{BackupVerification, NODE_ANNOTATION, STATE_ANNOTATION, VolumeBackup};
use engenho_volume_backup::cluster::Report;
use revoada::Member;
use serde_json::Value;

/// Returns each member's name with an annotation of its Node; none without a replica.
fn annotations(member: &Member, stores: &Stores, key: &str) -> Vec<(String, String)> {
    let Some(store) = stores.current() else {
        return Vec::new();
    };
    let of_node = |name: &str| {
        let stored = store.get(storage_key::cluster_scoped(storage_key::NODES, name).as_bytes())?;
        let text = str::from_utf8(&stored.value).ok().filter(|text| text.contains(key))?;
        let mut annotations = engenho_client::typed::metadata(text.as_bytes()).ok()?.annotations?;
        Some((name.to_owned(), annotations.remove(key)?))
    };
    let status = member.status();
    status.members.iter().filter_map(|peer| of_node(&peer.name)).collect()
}

/// Returns the leader's knowledge of the scheduled backups; none without a replica.
pub(super) fn report(local: &LocalApi) -> Report {
    local
        .server()
        .map(|server| Report::read(&server.loopback()))
        .unwrap_or_default()
}

/// Returns the records that the members have published.
pub(super) fn published(member: &Member, stores: &Stores) -> Vec<VolumeBackup> {
    let mut found = Vec::new();
    for (name, text) in annotations(member, stores, NODE_ANNOTATION) {
        let records: Vec<VolumeBackup> = serde_json::from_str(&text).unwrap_or_default();
        found.extend(records.into_iter().filter(|record| record.node == name));
    }
    found
}

/// Returns the latest verification of each claim's backups that the members have published.
pub(super) fn verifications(member: &Member, stores: &Stores, local: &LocalApi) -> Vec<BackupVerification> {
    let mut found = Vec::from_iter(report(local).verifications().cloned());
    for (_, text) in annotations(member, stores, STATE_ANNOTATION) {
        let mut fields: serde_json::Map<String, Value> = serde_json::from_str(&text).unwrap_or_default();
        let verified = fields.remove("verified").unwrap_or_default();
        found.extend(serde_json::from_value::<Vec<BackupVerification>>(verified).unwrap_or_default());
    }
    found.sort_by(|a, b| a.claim.cmp(&b.claim).then(b.time_ms.cmp(&a.time_ms)));
    found.dedup_by(|a, b| a.claim == b.claim);
    found
}
