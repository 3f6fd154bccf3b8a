//! The writes that bind and unbind a PV and a PVC.
//!
//! The volume is written before the claim, so a client that sees a claim's `volumeName` also finds that volume bound to
//! it.

use engenho_apimachinery::quantity::Quantity as Amount;
use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::step::Step;
use crate::storage::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, PRE_RESIZE_CAPACITY, STORAGE, annotate, annotation, claim_phase, claim_ref,
    is_for, name, remove_annotation, uid, volume_name, volume_phase,
};

/// Returns the remaining steps to bind a volume and a claim; none if they are bound.
pub(super) fn bind(volume: &PersistentVolume, claim: &PersistentVolumeClaim, now: u64) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut bound = volume.clone();
    if bind_volume_to_claim(&mut bound, claim) {
        steps.push(Step::Volume(Box::new(bound.clone())));
    }
    steps.extend(phase(&mut bound, "Bound", "", now));
    let mut owner = claim.clone();
    if bind_claim_to_volume(&mut owner, volume) {
        steps.push(Step::Claim(Box::new(owner.clone())));
    }
    steps.extend(claim_status(&owner, "Bound", Some(volume)));
    steps
}

/// Sets a volume's `claimRef`. Returns whether that changed the volume.
fn bind_volume_to_claim(volume: &mut PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let was_kept = is_for(volume, claim);
    let has_uid = claim_ref(volume).is_some_and(|given| given.uid.as_deref() == Some(uid(&claim.metadata)));
    if was_kept && has_uid {
        return false;
    }
    volume.spec.get_or_insert_default().claim_ref = Some(reference(claim));
    if !was_kept {
        annotate(&mut volume.metadata, BOUND_BY_CONTROLLER, "yes");
    }
    true
}

/// Builds the `claimRef` for a claim.
pub(crate) fn reference(claim: &PersistentVolumeClaim) -> ObjectReference {
    ObjectReference {
        field_path: None,
        ..engenho_controller_runtime::reference(claim)
    }
}

/// Sets a claim's `volumeName` and binding annotations. Returns whether that changed the claim.
fn bind_claim_to_volume(claim: &mut PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    let mut is_changed = false;
    if volume_name(claim) != name(&volume.metadata) {
        claim
            .spec
            .get_or_insert_default()
            .volume_name
            .clone_from(&volume.metadata.name);
        annotate(&mut claim.metadata, BOUND_BY_CONTROLLER, "yes");
        is_changed = true;
    }
    if annotation(&claim.metadata, BIND_COMPLETED).is_none() {
        annotate(&mut claim.metadata, BIND_COMPLETED, "yes");
        is_changed = true;
    }
    is_changed
}

/// Sets a volume's phase. Returns the status write if the phase changed.
pub(super) fn phase(volume: &mut PersistentVolume, phase: &str, message: &str, now: u64) -> Option<Step> {
    if volume_phase(volume) == phase {
        return None;
    }
    let status = volume.status.get_or_insert_default();
    status.phase = Some(phase.to_owned());
    status.message = (!message.is_empty()).then(|| message.to_owned());
    status.last_phase_transition_time = Some(times::typed(now));
    Some(Step::VolumeStatus(Box::new(volume.clone())))
}

/// Unbinds a volume from a claim that is bound to another one. A user's pre-binding is preserved.
pub(super) fn unbind(volume: &PersistentVolume, now: u64) -> Vec<Step> {
    let mut free = volume.clone();
    let spec = free.spec.get_or_insert_default();
    if annotation(&volume.metadata, BOUND_BY_CONTROLLER).is_some() {
        spec.claim_ref = None;
        remove_annotation(&mut free.metadata, BOUND_BY_CONTROLLER);
    } else if let Some(reference) = &mut spec.claim_ref {
        reference.uid = None;
    }
    let mut steps = vec![Step::Volume(Box::new(free.clone()))];
    steps.extend(phase(&mut free, "Available", "", now));
    steps
}

/// Returns the write that makes a claim's status match its phase and volume, if one is needed.
pub(super) fn claim_status(
    claim: &PersistentVolumeClaim,
    phase: &str,
    volume: Option<&PersistentVolume>,
) -> Option<Step> {
    let mut changed = claim.clone();
    let is_new = claim_phase(claim) != phase;
    let was_pending = matches!(claim_phase(claim), "" | "Pending");
    let status = changed.status.get_or_insert_default();
    status.phase = Some(phase.to_owned());
    if let Some(volume) = volume {
        let spec = volume.spec.as_ref();
        status.access_modes = spec.and_then(|spec| spec.access_modes.clone());
        // Set the capacity only on the phase change. Afterwards it is the filesystem's size, which the kubelet
        // maintains.
        if is_new {
            let capacity = spec.and_then(|spec| spec.capacity.clone());
            let before_resize = annotation(&volume.metadata, PRE_RESIZE_CAPACITY);
            match before_resize.filter(|text| Amount::parse(text).is_ok()) {
                Some(text) => {
                    let amounts = status.capacity.get_or_insert_default();
                    amounts.insert(STORAGE.to_owned(), Quantity(text.to_owned()));
                }
                None => status.capacity = capacity,
            }
        }
        if was_pending && phase == "Bound" {
            status.current_volume_attributes_class_name =
                spec.and_then(|spec| spec.volume_attributes_class_name.clone());
        }
    } else {
        status.access_modes = None;
        status.capacity = None;
        status.current_volume_attributes_class_name = None;
    }
    (changed.status != claim.status).then(|| Step::ClaimStatus(Box::new(changed)))
}
