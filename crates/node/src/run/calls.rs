//! The table of the unary RPCs that other members make over the mesh.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use engenho_attest::Attestation;
use engenho_member::api::{LocalApi, member_name};
use engenho_member::keys::KeyStore;
use engenho_notify::Notifier;
use engenho_points::RecoveryPoints;
use engenho_settings::Settings;
use engenho_volume_backup::relay::{self, Relay};
use revoada::calls::{CallTable, Callers, Codec, Deferred, Incoming, Raw};
use revoada::mesh_call;
use revoada_core::Class;

/// The services that handle mesh calls. Most start after the mesh.
#[derive(Default)]
pub(crate) struct MeshCallHandler {
    pub local: Deferred<LocalApi>,
    pub attestation: Deferred<Attestation>,
    pub settings: Deferred<Settings>,
    pub maintenance: Deferred<engenho_maintenance::Maintenance>,
    pub notifier: Deferred<Notifier>,
    pub history: Deferred<engenho_history::History>,
    pub traffic: Arc<engenho_traffic::Leader>,
    pub kubelet: Deferred<engenho_pods::KubeletSlot>,
    pub backup_relay: Deferred<Relay>,
    pub points: Deferred<RecoveryPoints>,
}

impl MeshCallHandler {
    /// Returns the table with every service's handlers.
    pub(crate) fn table(&self, key_store: &Arc<KeyStore>, data_dir: &Path) -> CallTable {
        let mut table = CallTable::default();
        table.add_superseded_blocks();
        key_store.register_calls(&mut table);
        engenho_member::certificates::register_calls(&mut table, key_store);
        engenho_member::rotation::register_calls(&mut table, key_store);
        engenho_admin_service::controllers::register_calls(&mut table, &self.local);
        engenho_pods::register_calls(&mut table, &self.kubelet);
        engenho_history::register_calls(&mut table, &self.history);
        engenho_upgrade::register_calls(&mut table, data_dir);
        self.traffic.register_calls(&mut table);
        Attestation::register_calls(&mut table, &self.attestation);
        Settings::register_calls(&mut table, &self.settings);
        engenho_maintenance::Maintenance::register_calls(&mut table, &self.maintenance);
        Notifier::register_calls(&mut table, &self.notifier);
        RecoveryPoints::register_calls(&mut table, &self.points);
        table.add_deferred(&self.backup_relay, relay_backup);
        table
    }
}

/// A node's message to the backup relay, which has its own encoding.
pub(crate) struct RelayBackup(pub Bytes);

mesh_call!(RelayBackup as Raw => Vec<u8> as Raw, relay::METHOD, Callers::All);

impl Codec<RelayBackup> for Raw {
    fn to_payload(request: &RelayBackup) -> Option<Vec<u8>> {
        Some(request.0.to_vec())
    }

    fn from_payload(payload: &[u8]) -> Option<RelayBackup> {
        Some(RelayBackup(Bytes::copy_from_slice(payload)))
    }
}

async fn relay_backup(relay: Arc<Relay>, incoming: Incoming, request: RelayBackup) -> Result<Vec<u8>, String> {
    let Incoming { member, peer } = incoming;
    let is_node = member.membership_view().chain().class(&peer) == Some(Class::Node);
    if !is_node || member.class() != Some(Class::Control) {
        return Err("only a control member relays backups, and only for a node".to_owned());
    }
    let reply = relay.answer(&member_name(&member, &peer), &request.0).await;
    reply.map(Vec::from).map_err(|error| format!("{error:#}"))
}

#[cfg(test)]
mod tests {
    use revoada::CallHandler;
    use revoada_core::MemberId;

    use super::*;

    #[test]
    fn released_methods_keep_their_names_and_callers() {
        let dir = tempfile::tempdir().unwrap();
        let key_store = Arc::new(KeyStore::open(dir.path(), MemberId([1; 32])).unwrap());
        let table = MeshCallHandler::default().table(&key_store, dir.path());
        for (method, is_public) in [
            ("attest", false),
            ("cluster-info", true),
            ("controllers", true),
            ("explain-pod", false),
            ("key-version", false),
            ("material", false),
            ("pods.readiness", true),
            ("settings-admin", false),
            ("settings-check", false),
            ("settings-follow", true),
            ("settings-in-use", false),
            ("settings-report", false),
            ("sign", false),
            ("superseded-blocks", true),
            ("traffic.poll", true),
            ("traffic.report", true),
            ("traffic.stored", false),
            ("upgrade-part", true),
        ] {
            assert!(table.methods().any(|found| found == method), "{method}");
            assert_eq!(table.is_public(method), is_public, "{method}");
        }
        assert!(!table.is_public("unknown"));
    }
}
