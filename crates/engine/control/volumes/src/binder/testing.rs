//! Test fixtures for claims, volumes and classes, and a text format for steps.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use crate::step::Step;
use crate::storage::{
    BETA_STORAGE_PROVISIONER, BIND_COMPLETED, BOUND_BY_CONTROLLER, MIGRATED_TO, STORAGE_PROVISIONER, annotation,
    claim_phase, claim_ref, name, uid, volume_name, volume_phase,
};

/// Merges `more` into `base`. A null value clears a field.
fn merged(mut base: Value, more: &Value) -> Value {
    let Value::Object(fields) = more else {
        return more.clone();
    };
    for (key, value) in fields {
        base[key] = if value.is_object() {
            merged(base[key].take(), value)
        } else {
            value.clone()
        };
    }
    base
}

/// Builds the pending claim `n/c` for 5Gi of the class `fast`. `more` overrides the defaults.
pub(crate) fn claim(more: &Value) -> PersistentVolumeClaim {
    let claim = json!({
        "metadata": {"name": "c", "namespace": "n", "uid": "c1", "resourceVersion": "1"},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "fast", "volumeMode": "Filesystem",
            "resources": {"requests": {"storage": "5Gi"}}},
        "status": {"phase": "Pending"},
    });
    serde_json::from_value(merged(claim, more)).expect("a claim")
}

/// Builds an available 5Gi volume of the class `fast`. `more` overrides the defaults.
pub(crate) fn volume(name: &str, more: &Value) -> PersistentVolume {
    let volume = json!({
        "metadata": {"name": name, "uid": name, "resourceVersion": "1"},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "fast", "volumeMode": "Filesystem",
            "capacity": {"storage": "5Gi"}, "persistentVolumeReclaimPolicy": "Retain"},
        "status": {"phase": "Available"},
    });
    serde_json::from_value(merged(volume, more)).expect("a volume")
}

/// Builds a StorageClass. `more` overrides the defaults.
pub(crate) fn class(name: &str, provisioner: &str, more: &Value) -> StorageClass {
    let class = json!({"metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": "Immediate"});
    serde_json::from_value(merged(class, more)).expect("a class")
}

fn marks(metadata: &k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta) -> String {
    let keys = [
        (BOUND_BY_CONTROLLER, " ours"),
        (BIND_COMPLETED, " complete"),
        (MIGRATED_TO, " migrated"),
        (STORAGE_PROVISIONER, " asked"),
        (BETA_STORAGE_PROVISIONER, " asked-beta"),
    ];
    keys.iter()
        .filter(|(key, _)| annotation(metadata, key).is_some())
        .map(|(_, text)| *text)
        .collect()
}

/// Formats each step as a line.
pub(crate) fn lines(steps: &[Step]) -> Vec<String> {
    let line = |step: &Step| match step {
        Step::Volume(volume) => {
            let claim = claim_ref(volume).map(|reference| {
                let text = |field: &Option<String>| field.clone().unwrap_or_default();
                format!(
                    "{}/{}#{}",
                    text(&reference.namespace),
                    text(&reference.name),
                    text(&reference.uid)
                )
            });
            let claim = claim.unwrap_or_else(|| "nobody".into());
            format!(
                "volume {} for {claim}{}",
                name(&volume.metadata),
                marks(&volume.metadata)
            )
        }
        Step::VolumeStatus(volume) => {
            let message = volume.status.as_ref().and_then(|status| status.message.as_deref());
            let message = message.map(|text| format!(": {text}")).unwrap_or_default();
            format!("volume {} is {}{message}", name(&volume.metadata), volume_phase(volume))
        }
        Step::Claim(claim) => {
            let class = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
            let (volume, class) = (volume_name(claim), class.unwrap_or("-"));
            format!(
                "claim {} names {volume:?} of {class}{}",
                name(&claim.metadata),
                marks(&claim.metadata)
            )
        }
        Step::ClaimStatus(claim) => {
            let capacity = claim
                .status
                .as_ref()
                .and_then(|status| status.capacity.as_ref()?.get("storage"));
            let capacity = capacity.map(|amount| format!(" with {}", amount.0)).unwrap_or_default();
            format!("claim {} is {}{capacity}", name(&claim.metadata), claim_phase(claim))
        }
        Step::Event(event) => {
            let about = event.about.name.as_deref().unwrap_or_default();
            format!("{:?} {} of {about}: {}", event.kind, event.reason, event.message)
        }
        Step::CreateVolume(volume) => format!("create {}", name(&volume.metadata)),
        Step::DeleteVolume(name, _) => format!("delete {name}"),
    };
    steps.iter().map(line).collect()
}

/// Returns the UID of the claim that a volume is bound to.
pub(crate) fn owner(volume: &PersistentVolume) -> Option<&str> {
    claim_ref(volume)?.uid.as_deref().filter(|uid| !uid.is_empty())
}

/// Returns whether a volume and a claim refer to each other.
pub(crate) fn are_bound(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim) == name(&volume.metadata) && owner(volume) == Some(uid(&claim.metadata))
}
