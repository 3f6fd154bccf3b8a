//! The PersistentVolume of a Volume.

use engenho_apimachinery::quantity::canonical;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, ObjectReference,
    PersistentVolume, PersistentVolumeSpec, TopologySelectorTerm, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::{DRIVER, FINALIZER, TOPOLOGY_KEY, Volume, VolumeSpec};

/// The annotation with the UIDs of the claims that had a PersistentVolume's data before, separated by commas.
const FORMER_CLAIMS: &str = "storage.engenho.io/former-claims";
const FORMER_CLAIMS_MAX: usize = 16;
/// The annotation with which a restore asks the leader to keep the data that it has replaced. Its value is the
/// PersistentVolume of that data, as JSON. Under a leader that ignores it, the data stays as an orphan.
pub const REPLACED_DATA: &str = "storage.engenho.io/replaced-data";

/// Returns the UIDs of the claims that had a PersistentVolume's data before a move, an undeletion or a restore. The last
/// is that of the claim with which the data began, and is the data's identity.
pub fn former_claims(volume: &PersistentVolume) -> Vec<&str> {
    let text = volume
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(FORMER_CLAIMS));
    let uids = text.into_iter().flat_map(|text| text.split(','));
    uids.filter(|uid| !uid.is_empty()).collect()
}

/// Records that `new` has the data of `old`, so that the backups of the old claims count as those of the new one.
pub fn record_former_claims(old: &PersistentVolume, new: &mut PersistentVolume) {
    let owner = old
        .spec
        .as_ref()
        .and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
    let mut uids = Vec::from_iter(owner.into_iter().chain(former_claims(old)));
    // The last is the data's identity.
    if uids.len() > FORMER_CLAIMS_MAX {
        uids.drain(FORMER_CLAIMS_MAX - 1..uids.len() - 1);
    }
    if !uids.is_empty() {
        let annotations = new.metadata.annotations.get_or_insert_default();
        annotations.insert(FORMER_CLAIMS.to_owned(), uids.join(","));
    }
}

/// Records that `volume` has got the data of a backup of these claims, of which the first one comes last.
pub fn record_restored_claims(volume: &mut PersistentVolume, restored: &[&str]) {
    let mut uids = former_claims(volume);
    for &uid in restored.iter().filter(|uid| !uid.is_empty()) {
        uids.retain(|known| *known != uid);
        uids.push(uid);
    }
    let text = uids[uids.len().saturating_sub(FORMER_CLAIMS_MAX)..].join(",");
    if !text.is_empty() {
        let annotations = volume.metadata.annotations.get_or_insert_default();
        annotations.insert(FORMER_CLAIMS.to_owned(), text);
    }
}

/// Sets [`REPLACED_DATA`] on `new`, which takes the place of `old`.
pub fn record_replaced_data(old: &PersistentVolume, new: &mut PersistentVolume) {
    let mut annotations = old.metadata.annotations.clone().unwrap_or_default();
    annotations.remove(REPLACED_DATA);
    let labels = old.metadata.labels.clone().unwrap_or_default();
    let metadata = serde_json::json!({"name": old.metadata.name, "labels": labels, "annotations": annotations});
    let saved = serde_json::json!({"metadata": metadata, "spec": old.spec});
    let annotations = new.metadata.annotations.get_or_insert_default();
    annotations.insert(REPLACED_DATA.to_owned(), saved.to_string());
}

/// Returns the name of a PersistentVolume's Volume, or `None` if it has another driver.
pub fn handle_of(volume: &PersistentVolume) -> Option<&str> {
    let csi = volume.spec.as_ref()?.csi.as_ref()?;
    (csi.driver == DRIVER).then_some(&csi.volume_handle)
}

/// Returns a size, rounded down to whole KiB, as a canonical quantity such as `5Gi`.
pub fn quantity(bytes: u64) -> Quantity {
    let text = format!("{}Ki", bytes >> 10);
    Quantity(canonical(&text).unwrap_or(text))
}

/// Builds the PersistentVolume of a Volume, pre-bound to its claim.
pub fn persistent_volume(volume: &Volume, class: &StorageClass, access_modes: &[String]) -> PersistentVolume {
    let spec = &volume.spec;
    PersistentVolume {
        metadata: ObjectMeta {
            name: Some(spec.persistent_volume.clone()),
            annotations: Some([("pv.kubernetes.io/provisioned-by".to_owned(), DRIVER.to_owned())].into()),
            finalizers: Some(vec![FINALIZER.to_owned()]),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            access_modes: Some(access_modes.to_vec()),
            capacity: Some([("storage".to_owned(), quantity(spec.size_bytes))].into()),
            claim_ref: spec.claim.clone().map(|claim| ObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("PersistentVolumeClaim".to_owned()),
                namespace: Some(claim.namespace),
                name: Some(claim.name),
                uid: Some(claim.uid).filter(|uid| !uid.is_empty()),
                ..ObjectReference::default()
            }),
            csi: Some(CSIPersistentVolumeSource {
                driver: DRIVER.to_owned(),
                volume_handle: volume.name().to_owned(),
                fs_type: spec.fs_type.clone(),
                ..CSIPersistentVolumeSource::default()
            }),
            mount_options: class.mount_options.clone(),
            node_affinity: node_affinity(spec),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: class.metadata.name.clone(),
            volume_mode: Some(if spec.fs_type.is_some() { "Filesystem" } else { "Block" }.to_owned()),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    }
}

fn node_affinity(spec: &VolumeSpec) -> Option<VolumeNodeAffinity> {
    let one_of = |key: &str, values: Vec<String>| NodeSelectorRequirement {
        key: key.to_owned(),
        operator: "In".to_owned(),
        values: Some(values),
    };
    let all_of = |requirements| NodeSelectorTerm {
        match_expressions: Some(requirements),
        match_fields: None,
    };
    let allowed = |term: &TopologySelectorTerm| {
        let labels = term.match_label_expressions.iter().flatten();
        all_of(labels.map(|label| one_of(&label.key, label.values.clone())).collect())
    };
    let node_selector_terms = match spec.replicas {
        1 => vec![all_of(vec![one_of(TOPOLOGY_KEY, vec![spec.first_node.clone()])])],
        _ if spec.allowed_topologies.is_empty() => return None,
        _ => spec.allowed_topologies.iter().map(allowed).collect(),
    };
    Some(VolumeNodeAffinity {
        required: Some(NodeSelector { node_selector_terms }),
    })
}
