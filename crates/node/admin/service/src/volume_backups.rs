//! The backup state of other members' claims, from the Nodes in the local replica. It needs no quorum.

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_member::api::{LocalApi, Stores};
use engenho_volume_api::backups::{BackupVerification, NODE_ANNOTATION, STATE_ANNOTATION, VolumeBackup};
use engenho_volume_backup::cluster::{GROUP, Report};
use revoada::Member;
use serde_json::Value;

use crate::memo::Memo;

/// Lifetime of a report with findings. One of them may be a failed read, which no write to the store ends.
const TROUBLED_MS: u64 = 60_000;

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

/// Cache of the leader's knowledge of the scheduled backups.
#[derive(Default)]
pub struct BackupReports(Memo<Arc<Report>>);

impl BackupReports {
    /// Returns the current report, which is empty without a replica.
    pub fn read(&self, stores: &Stores, local: &LocalApi) -> Arc<Report> {
        let Some((store, server)) = stores.current().zip(local.server()) else {
            return Arc::default();
        };
        let server = server.loopback();
        let repositories = storage_key::resource(GROUP, "backuprepositories");
        let restores = storage_key::resource(GROUP, "restores");
        let prefixes = [
            storage_key::PERSISTENT_VOLUMES,
            storage_key::NODES,
            storage_key::KUBE_SYSTEM,
            repositories.as_str(),
            restores.as_str(),
        ];
        let now_ms = server.now_unix_ms();
        self.0.get(&store, &prefixes, (), now_ms, |_| {
            let report = Report::read(&server);
            let ledgers = report.claims.iter().map(|(_, ledger)| ledger);
            let in_time = ledgers.filter(|ledger| !report.is_overdue(ledger));
            let retry_ms = (!report.findings().is_empty()).then_some(now_ms + TROUBLED_MS);
            let expires_ms = in_time.map(|ledger| ledger.deadline_ms).chain(retry_ms).min();
            (Arc::new(report), expires_ms.unwrap_or(u64::MAX))
        })
    }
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

/// Drops the records of deleted claims. A node keeps them until it next looks, or for as long as it is down.
pub(super) fn drop_deleted(records: &mut Vec<VolumeBackup>, has_key: impl Fn(&str) -> bool) {
    records.retain(|record| {
        let (namespace, name) = record.claim.split_once('/').unwrap_or_default();
        has_key(&storage_key::namespaced(
            storage_key::PERSISTENT_VOLUME_CLAIMS,
            namespace,
            name,
        ))
    });
}

/// Returns the latest verification of each claim's backups that the members have published.
pub(super) fn verifications(member: &Member, stores: &Stores, report: &Report) -> Vec<BackupVerification> {
    let mut found = Vec::from_iter(report.verifications().cloned());
    for (_, text) in annotations(member, stores, STATE_ANNOTATION) {
        let mut fields: serde_json::Map<String, Value> = serde_json::from_str(&text).unwrap_or_default();
        let verified = fields.remove("verified").unwrap_or_default();
        found.extend(serde_json::from_value::<Vec<BackupVerification>>(verified).unwrap_or_default());
    }
    found.sort_by(|a, b| a.claim.cmp(&b.claim).then(b.time_ms.cmp(&a.time_ms)));
    found.dedup_by(|a, b| a.claim == b.claim);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_a_deleted_claim_is_dropped() {
        let record = |claim: &str| VolumeBackup {
            claim: claim.to_owned(),
            interval_seconds: 60,
            ..VolumeBackup::default()
        };
        let mut records = vec![record("gone/data"), record("shop/data")];
        drop_deleted(&mut records, |key| key.ends_with("persistentvolumeclaims/shop/data"));
        assert_eq!(records, [record("shop/data")]);
    }
}
