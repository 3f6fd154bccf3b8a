//! The PV binder's decisions, after upstream's `syncClaim` and `syncVolume`: bind, provision, reclaim, or report a
//! failure.

use std::sync::Arc;

use engenho_controller_runtime::{EventKind, Kind, reference};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use super::bind::{bind, claim_status, phase, unbind};
use super::matching::mismatch;
use crate::events::PlannedEvent;
use crate::migrated;
use crate::step::Step;
use crate::storage::{
    BETA_STORAGE_PROVISIONER, BIND_COMPLETED, MIGRATED_TO, PROVISIONED_BY, SELECTED_NODE, STORAGE_PROVISIONER,
    annotate, annotation, claim_class, claim_ref, is_for, name, remove_annotation, same_mode, uid, volume_name,
    volume_phase, waits_for_consumer,
};

/// The objects related to a claim.
#[derive(Default)]
pub(super) struct View<'a> {
    /// The claim's StorageClass, if it exists.
    pub class: Option<&'a StorageClass>,
    /// Name of the default StorageClass.
    pub default_class: Option<&'a str>,
    /// The volume in the claim's `volumeName`, if it exists.
    pub named: Option<&'a PersistentVolume>,
    /// The best matching volume, if the claim names none.
    pub found: Option<&'a Arc<PersistentVolume>>,
    /// Names of the unscheduled Pods that use the claim.
    pub waiting_pods: Vec<String>,
}

pub(super) fn event<T: Kind>(about: &T, kind: EventKind, reason: &'static str, message: impl Into<String>) -> Step {
    Step::Event(PlannedEvent {
        about: reference(about),
        kind,
        reason,
        message: message.into(),
    })
}

/// Returns the steps for a claim.
pub(super) fn claim(claim: &PersistentVolumeClaim, view: &View<'_>, now: u64) -> Vec<Step> {
    if annotation(&claim.metadata, BIND_COMPLETED).is_some() {
        return bound_claim(claim, view.named, now);
    }
    if volume_name(claim).is_empty() {
        return match view.found {
            Some(volume) => bind(volume, claim, now),
            None => without_volume(claim, view),
        };
    }
    let pending = || claim_status(claim, "Pending", None);
    let Some(volume) = view.named else {
        return pending().into_iter().collect();
    };
    if is_for(volume, claim) {
        return bind(volume, claim, now);
    }
    let volume_name = name(&volume.metadata);
    let (reason, message) = if claim_ref(volume).is_some() {
        (
            "FailedBinding",
            format!("volume {volume_name:?} already bound to a different claim."),
        )
    } else if let Some(difference) = mismatch(volume, claim) {
        let message = format!("Cannot bind to requested volume {volume_name:?}: {difference}");
        ("VolumeMismatch", message)
    } else {
        return bind(volume, claim, now);
    };
    let step = event(claim, EventKind::Warning, reason, message);
    [step].into_iter().chain(pending()).collect()
}

/// Handles a claim whose binding was completed. If its volume is gone, the claim becomes Lost.
fn bound_claim(claim: &PersistentVolumeClaim, volume: Option<&PersistentVolume>, now: u64) -> Vec<Step> {
    let (reason, message) = match volume {
        _ if volume_name(claim).is_empty() => {
            let message = "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!";
            ("ClaimLost", message)
        }
        None => {
            let message = "Bound claim has lost its PersistentVolume. Data on the volume is lost!";
            ("ClaimLost", message)
        }
        Some(volume) => {
            let owner = claim_ref(volume).map(|reference| reference.uid.as_deref().unwrap_or_default());
            if owner.is_none_or(|owner| owner == uid(&claim.metadata)) {
                return bind(volume, claim, now);
            }
            let message = "Two claims are bound to the same volume, this one is bound incorrectly";
            ("ClaimMisbound", message)
        }
    };
    if crate::storage::claim_phase(claim) == "Lost" {
        return Vec::new();
    }
    let lost = claim_status(claim, "Lost", None);
    lost.into_iter()
        .chain([event(claim, EventKind::Warning, reason, message)])
        .collect()
}

/// Handles a claim without a matching volume.
fn without_volume(claim: &PersistentVolumeClaim, view: &View<'_>) -> Vec<Step> {
    let class = claim_class(claim);
    if class.is_none()
        && let Some(default) = view.default_class
    {
        let mut changed = claim.clone();
        changed.spec.get_or_insert_default().storage_class_name = Some(default.to_owned());
        return vec![Step::Claim(Box::new(changed))];
    }
    let is_delayed = view.class.is_some_and(waits_for_consumer);
    let step = if is_delayed && annotation(&claim.metadata, SELECTED_NODE).is_none() {
        let (reason, message) = match view.waiting_pods.as_slice() {
            [] => (
                "WaitForFirstConsumer",
                "waiting for first consumer to be created before binding".to_owned(),
            ),
            [pod] => ("WaitForPodScheduled", format!("waiting for pod {pod} to be scheduled")),
            pods => {
                let message = format!("waiting for pods {} to be scheduled", pods.join(","));
                ("WaitForPodScheduled", message)
            }
        };
        event(claim, EventKind::Normal, reason, message)
    } else if let Some(class) = class.filter(|class| !class.is_empty()) {
        return provision(claim, class, view.class);
    } else {
        let message = "no persistent volumes available for this claim and no storage class is set";
        event(claim, EventKind::Normal, "FailedBinding", message)
    };
    [step].into_iter().chain(claim_status(claim, "Pending", None)).collect()
}

/// Hands a claim to the external provisioner of its class.
fn provision(claim: &PersistentVolumeClaim, name: &str, class: Option<&StorageClass>) -> Vec<Step> {
    let failed = |message: String| vec![event(claim, EventKind::Warning, "ProvisioningFailed", message)];
    let Some(class) = class else {
        return failed(format!("storageclass.storage.k8s.io {name:?} not found"));
    };
    let Some(provisioner) = migrated::provisioner(&class.provisioner) else {
        return failed(format!("no volume plugin matched name: {}", class.provisioner));
    };
    let mut steps = Vec::new();
    let keys = [STORAGE_PROVISIONER, BETA_STORAGE_PROVISIONER];
    if keys
        .iter()
        .any(|key| annotation(&claim.metadata, key) != Some(provisioner))
    {
        let mut asking = claim.clone();
        for key in keys {
            annotate(&mut asking.metadata, key, provisioner);
        }
        steps.push(Step::Claim(Box::new(asking)));
    }
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the \
         system administrator. If volume creation is delayed, please verify that the provisioner is running and \
         correctly registered."
    );
    steps.push(event(claim, EventKind::Normal, "ExternalProvisioning", message));
    steps
}

/// Returns the steps for a volume. `claim` is the claim that matches its `claimRef` by name and UID, if it exists.
pub(super) fn volume(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>, now: u64) -> Vec<Step> {
    let mut volume = volume.clone();
    if follow_migration(&mut volume) {
        // The update triggers another reconcile, which does the rest.
        return vec![Step::Volume(Box::new(volume))];
    }
    let is_bound = claim_ref(&volume).is_some_and(|reference| reference.uid.as_deref().is_some_and(|u| !u.is_empty()));
    if !is_bound {
        return phase(&mut volume, "Available", "", now).into_iter().collect();
    }
    let Some(claim) = claim else {
        return release(volume, now);
    };
    let chosen = volume_name(claim);
    if chosen == name(&volume.metadata) {
        return phase(&mut volume, "Bound", "", now).into_iter().collect();
    }
    if chosen.is_empty() {
        // The claim's reconcile completes the binding, unless the volume modes differ.
        if same_mode(&volume, claim) {
            return Vec::new();
        }
        let (volume_name, claim_name) = (name(&volume.metadata), name(&claim.metadata));
        let to_volume = format!(
            "Cannot bind PersistentVolume to requested PersistentVolumeClaim {claim_name:?} due to incompatible \
             volumeMode."
        );
        let to_claim = format!(
            "Cannot bind PersistentVolume {volume_name:?} to requested PersistentVolumeClaim due to incompatible \
             volumeMode."
        );
        return vec![
            event(&volume, EventKind::Warning, "VolumeMismatch", to_volume),
            event(claim, EventKind::Warning, "VolumeMismatch", to_claim),
        ];
    }
    // The claim is bound to another volume. Delete this one if it was provisioned for the claim.
    if annotation(&volume.metadata, PROVISIONED_BY).is_some() && policy(&volume) == "Delete" {
        return release(volume, now);
    }
    unbind(&volume, now)
}

fn policy(volume: &PersistentVolume) -> &str {
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    policy.unwrap_or("Retain")
}

/// Updates the `migrated-to` annotation of a volume provisioned by an in-tree plugin. Returns whether it changed.
fn follow_migration(volume: &mut PersistentVolume) -> bool {
    let Some(plugin) = annotation(&volume.metadata, PROVISIONED_BY) else {
        return false;
    };
    let (driver, migrated_to) = (migrated::driver_of(plugin), annotation(&volume.metadata, MIGRATED_TO));
    if driver == migrated_to {
        return false;
    }
    match driver {
        Some(driver) => annotate(&mut volume.metadata, MIGRATED_TO, driver),
        None => drop(remove_annotation(&mut volume.metadata, MIGRATED_TO)),
    }
    true
}

/// Marks a volume whose claim is gone as Released, and applies its reclaim policy.
fn release(mut volume: PersistentVolume, now: u64) -> Vec<Step> {
    let mut steps = Vec::new();
    // Keep an earlier failure visible.
    if volume_phase(&volume) != "Failed" {
        steps.extend(phase(&mut volume, "Released", "", now));
    }
    let failure = match policy(&volume) {
        _ if annotation(&volume.metadata, MIGRATED_TO).is_some() => None,
        "Retain" => None,
        "Delete" => undeletable(&volume).map(|message| ("VolumeFailedDelete", message)),
        "Recycle" => Some((
            "VolumeFailedRecycle",
            "No recycler plugin found for the volume!".to_owned(),
        )),
        _ => Some((
            "VolumeUnknownReclaimPolicy",
            "Volume has unrecognized PersistentVolumeReclaimPolicy".to_owned(),
        )),
    };
    if let Some((reason, message)) = failure
        && let Some(failed) = phase(&mut volume, "Failed", &message, now)
    {
        steps.extend([failed, event(&volume, EventKind::Warning, reason, message)]);
    }
    steps
}

/// Returns the error if no provisioner will delete a released volume. External provisioners delete their own volumes.
fn undeletable(volume: &PersistentVolume) -> Option<String> {
    match annotation(&volume.metadata, PROVISIONED_BY) {
        Some(plugin) if !plugin.is_empty() => match migrated::provisioner(plugin) {
            Some(_) => None,
            None => Some(format!("no volume plugin matched name: {plugin}")),
        },
        _ if volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some()) => None,
        _ => Some(format!(
            "error getting deleter volume plugin for volume {:?}: no deletable volume plugin matched",
            name(&volume.metadata)
        )),
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
