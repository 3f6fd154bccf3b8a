//! Matching of PVCs to PVs.

use std::sync::Arc;

use engenho_apimachinery::selects;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use crate::storage::{
    access_modes, allows_modes, capacity, claim_class, claim_ref, is_for, is_terminating, requested, same_mode,
    volume_class, volume_phase,
};

/// Returns the best volume for a claim: a pre-bound one, or else, unless binding is delayed, the smallest available one
/// among those with the fewest access modes.
pub(super) fn best<'a>(
    claim: &PersistentVolumeClaim,
    volumes: &'a [Arc<PersistentVolume>],
    is_delayed: bool,
) -> Option<&'a Arc<PersistentVolume>> {
    let size = requested(claim);
    let fits = |volume: &&Arc<PersistentVolume>| {
        !is_terminating(&volume.metadata)
            && capacity(volume) >= size
            && same_mode(volume, claim)
            && allows_modes(volume, claim)
            && attributes_class(volume) == asked_attributes_class(claim)
    };
    let fitting = || volumes.iter().filter(fits);
    let rank = |volume: &&Arc<PersistentVolume>| {
        (
            access_modes(volume).len(),
            capacity(volume),
            volume.metadata.name.clone(),
        )
    };
    let kept = fitting().filter(|volume| is_for(volume, claim)).min_by_key(rank);
    if kept.is_some() || is_delayed {
        return kept;
    }
    let class = claim_class(claim).unwrap_or_default();
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let free = fitting().filter(|volume| {
        claim_ref(volume).is_none()
            && volume_phase(volume) == "Available"
            && volume_class(volume) == class
            && selector.is_none_or(|selector| selects!(selector, volume.metadata.labels.as_ref()))
    });
    free.min_by_key(rank)
}

fn attributes_class(volume: &PersistentVolume) -> &str {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.volume_attributes_class_name.as_deref())
        .unwrap_or_default()
}

fn asked_attributes_class(claim: &PersistentVolumeClaim) -> &str {
    let spec = claim.spec.as_ref();
    spec.and_then(|spec| spec.volume_attributes_class_name.as_deref())
        .unwrap_or_default()
}

/// Returns the reason that a claim cannot bind to the available volume that it names, if any.
pub(super) fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<String> {
    if is_terminating(&volume.metadata) {
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        return Some(format!("the volume is marked for deletion {name:?}"));
    }
    let reason = if capacity(volume) < requested(claim) {
        "requested PV is too small"
    } else if volume_class(volume) != claim_class(claim).unwrap_or_default() {
        "storageClassName does not match"
    } else if attributes_class(volume) != asked_attributes_class(claim) {
        "volumeAttributesClassName does not match"
    } else if !same_mode(volume, claim) {
        "incompatible volumeMode"
    } else if !allows_modes(volume, claim) {
        "incompatible accessMode"
    } else {
        return None;
    };
    Some(reason.to_owned())
}
