//! What claims, volumes and classes say, and how they compare.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity as Amount;
use engenho_controller_runtime::Key;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The binding of a claim is complete: what is missing afterwards was lost.
pub(crate) const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The controller chose the other side, and not a user.
pub(crate) const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// The node that the scheduler chose for the first Pod of a claim.
pub(crate) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Who is to make the volume of a claim.
pub(crate) const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// The same, for provisioners of old.
pub(crate) const BETA_STORAGE_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// Who made a volume.
pub(crate) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The driver that took over from an in-tree plugin.
pub(crate) const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";
/// Size of the filesystem on a volume that grew.
pub(crate) const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
/// Where claims and volumes could name their class before there was a field.
const BETA_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
/// Either makes a class the default.
const DEFAULT_CLASS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];
/// The amount that matters of a volume.
pub(crate) const STORAGE: &str = "storage";

/// An annotation of an object.
pub(crate) fn annotation<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Sets an annotation.
pub(crate) fn annotate(metadata: &mut ObjectMeta, key: &str, value: &str) {
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.insert(key.to_owned(), value.to_owned());
}

/// Removes an annotation; whether it was there.
pub(crate) fn remove_annotation(metadata: &mut ObjectMeta, key: &str) -> bool {
    let removed = metadata
        .annotations
        .as_mut()
        .and_then(|annotations| annotations.remove(key));
    if metadata.annotations.as_ref().is_some_and(BTreeMap::is_empty) {
        metadata.annotations = None;
    }
    removed.is_some()
}

/// The name of an object.
pub(crate) fn name(metadata: &ObjectMeta) -> &str {
    metadata.name.as_deref().unwrap_or_default()
}

/// The uid of an object.
pub(crate) fn uid(metadata: &ObjectMeta) -> &str {
    metadata.uid.as_deref().unwrap_or_default()
}

/// Whether an object is being deleted.
pub(crate) fn is_leaving(metadata: &ObjectMeta) -> bool {
    metadata.deletion_timestamp.is_some()
}

/// The spec of a claim.
pub(crate) fn claim_spec(claim: &PersistentVolumeClaim) -> PersistentVolumeClaimSpec {
    claim.spec.clone().unwrap_or_default()
}

/// The volume that a claim names, "" if none.
pub(crate) fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    let spec = claim.spec.as_ref();
    spec.and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

/// The phase of a claim, "" if it has none.
pub(crate) fn claim_phase(claim: &PersistentVolumeClaim) -> &str {
    let status = claim.status.as_ref();
    status.and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// The phase of a volume, "" if it has none.
pub(crate) fn volume_phase(volume: &PersistentVolume) -> &str {
    let status = volume.status.as_ref();
    status.and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// What a volume says of its claim.
pub(crate) fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// The key of the claim that a reference leads to.
pub(crate) fn referred(reference: &ObjectReference) -> Key {
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    Key::new(&text(&reference.namespace), &text(&reference.name))
}

/// The class that a claim asks for; `None` if it leaves that open.
pub(crate) fn asked_class(claim: &PersistentVolumeClaim) -> Option<&str> {
    let field = || claim.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&claim.metadata, BETA_CLASS).or_else(field)
}

/// The class of a volume, "" if it has none.
pub(crate) fn volume_class(volume: &PersistentVolume) -> &str {
    let field = || volume.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&volume.metadata, BETA_CLASS)
        .or_else(field)
        .unwrap_or_default()
}

/// Whether claims of a class are bound when their first Pod has a node.
pub(crate) fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Whether claims that name no class get this one.
pub(crate) fn is_default(class: &StorageClass) -> bool {
    let mut keys = DEFAULT_CLASS.iter();
    keys.any(|key| annotation(&class.metadata, key) == Some("true"))
}

/// The annotation that makes a class the default.
pub(crate) const fn default_annotation() -> &'static str {
    DEFAULT_CLASS[0]
}

/// The default class: the newest of them, of several that are as new the first by name.
pub(crate) fn default_class<'a>(classes: impl IntoIterator<Item = &'a StorageClass>) -> Option<&'a StorageClass> {
    let defaults = classes.into_iter().filter(|class| is_default(class));
    defaults.min_by_key(|class| {
        let created = class.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (std::cmp::Reverse(created), name(&class.metadata))
    })
}

/// An amount of storage; nothing if there is none or it cannot be read.
pub(crate) fn amount(amounts: Option<&BTreeMap<String, Quantity>>) -> Amount {
    let storage = amounts.and_then(|amounts| amounts.get(STORAGE));
    storage
        .and_then(|text| Amount::parse(&text.0).ok())
        .unwrap_or(Amount::ZERO)
}

/// How much a claim asks for.
pub(crate) fn requested(claim: &PersistentVolumeClaim) -> Amount {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    amount(resources.and_then(|resources| resources.requests.as_ref()))
}

/// How much a volume holds.
pub(crate) fn capacity(volume: &PersistentVolume) -> Amount {
    amount(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

/// Whether a volume and a claim are of the same mode: a filesystem or a raw device.
pub(crate) fn same_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    const FILESYSTEM: &str = "Filesystem";
    let held = volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    let asked = claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    held.unwrap_or(FILESYSTEM) == asked.unwrap_or(FILESYSTEM)
}

/// Ways in which a volume may be used.
pub(crate) fn access_modes(volume: &PersistentVolume) -> &[String] {
    let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.as_deref());
    modes.unwrap_or_default()
}

/// Ways in which a claim wants to use its volume.
pub(crate) fn asked_modes(claim: &PersistentVolumeClaim) -> &[String] {
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref());
    modes.unwrap_or_default()
}

/// Whether a volume may be used in all ways that a claim asks for.
pub(crate) fn allows_modes(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let held = access_modes(volume);
    asked_modes(claim).iter().all(|mode| held.contains(mode))
}

/// Whether a volume is kept for a claim or bound to it.
pub(crate) fn is_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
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
