//! Annotations, accessors and matching predicates for PVCs, PVs and StorageClasses.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity as Amount;
use engenho_controller_runtime::Key;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// PVC annotation set when binding is complete. If the volume is missing afterwards, the claim is Lost.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Annotation set when the controller chose the binding, as opposed to a user pre-binding it.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// PVC annotation with the node that the scheduler selected for the first consumer.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// PVC annotation that names the provisioner.
pub const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// Beta form of [`STORAGE_PROVISIONER`], for older provisioners.
pub const BETA_STORAGE_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// PV annotation that names its provisioner.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Annotation that names the CSI driver replacing an in-tree plugin.
pub const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";
/// PV annotation with the capacity before a resize, which the filesystem still has.
pub const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
/// Legacy annotation for the storage class of a PV or PVC.
const BETA_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
/// Either annotation marks a StorageClass as the default.
const DEFAULT_CLASS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];
/// Resource name of a volume's size.
pub const STORAGE: &str = "storage";

/// Returns an annotation's value.
pub fn annotation<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Sets an annotation.
pub fn annotate(metadata: &mut ObjectMeta, key: &str, value: &str) {
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.insert(key.to_owned(), value.to_owned());
}

/// Removes an annotation, and returns whether it was present.
pub fn remove_annotation(metadata: &mut ObjectMeta, key: &str) -> bool {
    let removed = metadata
        .annotations
        .as_mut()
        .and_then(|annotations| annotations.remove(key));
    if metadata.annotations.as_ref().is_some_and(BTreeMap::is_empty) {
        metadata.annotations = None;
    }
    removed.is_some()
}

/// Returns an object's name.
pub fn name(metadata: &ObjectMeta) -> &str {
    metadata.name.as_deref().unwrap_or_default()
}

/// Returns an object's UID.
pub fn uid(metadata: &ObjectMeta) -> &str {
    metadata.uid.as_deref().unwrap_or_default()
}

/// Returns whether an object has a deletion timestamp.
pub fn is_terminating(metadata: &ObjectMeta) -> bool {
    metadata.deletion_timestamp.is_some()
}

/// Returns a claim's spec.
pub fn claim_spec(claim: &PersistentVolumeClaim) -> PersistentVolumeClaimSpec {
    claim.spec.clone().unwrap_or_default()
}

/// Returns a claim's `volumeName`, or "".
pub fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    let spec = claim.spec.as_ref();
    spec.and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

/// Returns a claim's phase, or "".
pub fn claim_phase(claim: &PersistentVolumeClaim) -> &str {
    let status = claim.status.as_ref();
    status.and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Returns a volume's phase, or "".
pub fn volume_phase(volume: &PersistentVolume) -> &str {
    let status = volume.status.as_ref();
    status.and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Returns a volume's `claimRef`.
pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// Returns the key of the claim in a `claimRef`.
pub fn referred(reference: &ObjectReference) -> Key {
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    Key::new(&text(&reference.namespace), &text(&reference.name))
}

/// Returns a claim's storage class name, or `None` if it is unset.
pub fn claim_class(claim: &PersistentVolumeClaim) -> Option<&str> {
    let field = || claim.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&claim.metadata, BETA_CLASS).or_else(field)
}

/// Returns a volume's storage class name, or "".
pub fn volume_class(volume: &PersistentVolume) -> &str {
    let field = || volume.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&volume.metadata, BETA_CLASS)
        .or_else(field)
        .unwrap_or_default()
}

/// Returns whether a class's binding mode is `WaitForFirstConsumer`.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Returns whether a class is marked as the default.
pub fn is_default(class: &StorageClass) -> bool {
    let mut keys = DEFAULT_CLASS.iter();
    keys.any(|key| annotation(&class.metadata, key) == Some("true"))
}

/// Returns the annotation that marks a class as the default.
pub const fn default_annotation() -> &'static str {
    DEFAULT_CLASS[0]
}

/// Returns the default class. If several are marked, the newest wins, then the first by name.
pub fn default_class<'a>(classes: impl IntoIterator<Item = &'a StorageClass>) -> Option<&'a StorageClass> {
    let defaults = classes.into_iter().filter(|class| is_default(class));
    defaults.min_by_key(|class| {
        let created = class.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (std::cmp::Reverse(created), name(&class.metadata))
    })
}

/// Returns the `storage` quantity of a resource list, or zero if it is missing or invalid.
pub fn amount(amounts: Option<&BTreeMap<String, Quantity>>) -> Amount {
    let storage = amounts.and_then(|amounts| amounts.get(STORAGE));
    storage
        .and_then(|text| Amount::parse(&text.0).ok())
        .unwrap_or(Amount::ZERO)
}

/// Returns a claim's requested size.
pub fn requested(claim: &PersistentVolumeClaim) -> Amount {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    amount(resources.and_then(|resources| resources.requests.as_ref()))
}

/// Returns a volume's capacity.
pub fn capacity(volume: &PersistentVolume) -> Amount {
    amount(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

/// Returns whether a volume and a claim have the same `volumeMode`.
pub fn same_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    const FILESYSTEM: &str = "Filesystem";
    let held = volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    let asked = claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    held.unwrap_or(FILESYSTEM) == asked.unwrap_or(FILESYSTEM)
}

/// Returns a volume's access modes.
pub fn access_modes(volume: &PersistentVolume) -> &[String] {
    let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.as_deref());
    modes.unwrap_or_default()
}

/// Returns a claim's access modes.
pub fn claim_access_modes(claim: &PersistentVolumeClaim) -> &[String] {
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref());
    modes.unwrap_or_default()
}

/// Returns whether a volume supports all access modes of a claim.
pub fn allows_modes(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let held = access_modes(volume);
    claim_access_modes(claim).iter().all(|mode| held.contains(mode))
}

/// Returns whether a volume is bound or pre-bound to a claim.
pub fn is_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claim_ref(volume).is_some_and(|reference| {
        let given = reference.uid.as_deref().unwrap_or_default();
        referred(reference) == Key::of(claim) && (given.is_empty() || given == uid(&claim.metadata))
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use k8s_openapi::jiff::Timestamp;

    use super::*;

    #[test]
    fn the_newest_class_is_the_default() {
        let class = |name: &str, second: i64, value: &str| StorageClass {
            metadata: ObjectMeta {
                name: Some(name.into()),
                creation_timestamp: Some(Time(Timestamp::from_second(second).unwrap())),
                annotations: Some([(default_annotation().to_owned(), value.to_owned())].into()),
                ..ObjectMeta::default()
            },
            ..StorageClass::default()
        };
        let classes = [
            class("old", 1, "true"),
            class("b", 2, "true"),
            class("a", 2, "true"),
            class("never", 3, "false"),
        ];
        let chosen = default_class(&classes).map(|class| name(&class.metadata));
        assert_eq!(chosen, Some("a"));
        assert!(default_class(&classes[3..]).is_none());
    }
}
