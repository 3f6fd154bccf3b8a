//! What brings a claim or a volume forward: to its other half, to somebody who makes or deletes it, or to a phase that
//! says what is the matter.

use std::sync::Arc;

use engenho_controller_runtime::{EventKind, Kind, reference};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use super::bind::{bind, claim_status, phase, unbind};
use super::matching::mismatch;
use crate::migrated;
use crate::step::Step;
use crate::storage::{
    BETA_STORAGE_PROVISIONER, BIND_COMPLETED, MIGRATED_TO, PROVISIONED_BY, SELECTED_NODE, STORAGE_PROVISIONER,
    annotate, annotation, asked_class, claim_ref, is_for, name, remove_annotation, same_mode, uid, volume_name,
    volume_phase, waits_for_consumer,
};
use crate::told::Note;

/// What is known around a claim.
#[derive(Default)]
pub(super) struct View<'a> {
    /// The class that it names, if there is such a class.
    pub class: Option<&'a StorageClass>,
    /// The class for claims that name none.
    pub default_class: Option<&'a str>,
    /// The volume that it names, if there is such a volume.
    pub named: Option<&'a PersistentVolume>,
    /// The best volume for it, if it names none.
    pub found: Option<&'a Arc<PersistentVolume>>,
    /// Pods without a node that want it, by name.
    pub waiting_pods: Vec<String>,
}

pub(super) fn tell<T: Kind>(about: &T, kind: EventKind, reason: &'static str, message: impl Into<String>) -> Step {
    Step::Tell(Note {
        about: reference(about),
        kind,
        reason,
        message: message.into(),
    })
}

/// What is to be done for a claim.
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
    let told = tell(claim, EventKind::Warning, reason, message);
    [told].into_iter().chain(pending()).collect()
}

/// A claim that had a volume. What is gone now is lost.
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
        .chain([tell(claim, EventKind::Warning, reason, message)])
        .collect()
}

/// A claim for which there is no volume.
fn without_volume(claim: &PersistentVolumeClaim, view: &View<'_>) -> Vec<Step> {
    let class = asked_class(claim);
    if class.is_none()
        && let Some(default) = view.default_class
    {
        let mut changed = claim.clone();
        changed.spec.get_or_insert_default().storage_class_name = Some(default.to_owned());
        return vec![Step::Claim(Box::new(changed))];
    }
    let is_delayed = view.class.is_some_and(waits_for_consumer);
    let told = if is_delayed && annotation(&claim.metadata, SELECTED_NODE).is_none() {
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
        tell(claim, EventKind::Normal, reason, message)
    } else if let Some(class) = class.filter(|class| !class.is_empty()) {
        return provision(claim, class, view.class);
    } else {
        let message = "no persistent volumes available for this claim and no storage class is set";
        tell(claim, EventKind::Normal, "FailedBinding", message)
    };
    [told].into_iter().chain(claim_status(claim, "Pending", None)).collect()
}

/// Asks whoever makes volumes of a class for one.
fn provision(claim: &PersistentVolumeClaim, name: &str, class: Option<&StorageClass>) -> Vec<Step> {
    let failed = |message: String| vec![tell(claim, EventKind::Warning, "ProvisioningFailed", message)];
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
    steps.push(tell(claim, EventKind::Normal, "ExternalProvisioning", message));
    steps
}

/// What is to be done for a volume. `claim` is the one of the name and uid that it says, if that is there.
pub(super) fn volume(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>, now: u64) -> Vec<Step> {
    let mut volume = volume.clone();
    if follow_migration(&mut volume) {
        // The rest is for the next look.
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
        // The claim's own turn binds it, unless it never can.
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
            tell(&volume, EventKind::Warning, "VolumeMismatch", to_volume),
            tell(claim, EventKind::Warning, "VolumeMismatch", to_claim),
        ];
    }
    // The claim has another one. What was made for it alone goes.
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

/// Says which driver deletes a volume that an in-tree plugin is said to have made; whether that was not said yet.
fn follow_migration(volume: &mut PersistentVolume) -> bool {
    let Some(plugin) = annotation(&volume.metadata, PROVISIONED_BY) else {
        return false;
    };
    let (driver, said) = (migrated::driver_of(plugin), annotation(&volume.metadata, MIGRATED_TO));
    if driver == said {
        return false;
    }
    match driver {
        Some(driver) => annotate(&mut volume.metadata, MIGRATED_TO, driver),
        None => drop(remove_annotation(&mut volume.metadata, MIGRATED_TO)),
    }
    true
}

/// A volume whose claim is gone: it is released, and then goes the way of its reclaim policy.
fn release(mut volume: PersistentVolume, now: u64) -> Vec<Step> {
    let mut steps = Vec::new();
    // That something went wrong before stays visible.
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
        steps.extend([failed, tell(&volume, EventKind::Warning, reason, message)]);
    }
    steps
}

/// Why nobody will delete a volume. Those who make volumes delete them too, when they are released.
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
