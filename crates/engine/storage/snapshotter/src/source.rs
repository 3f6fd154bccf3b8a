//! Lookup of the claim, the volume and the class of a new VolumeSnapshot.

use std::sync::Arc;

use engenho_controller_runtime::{Cache, Key};
use engenho_volume_api::{DRIVER, PROVISIONER, handle_of};
use engenho_volumes::storage::{annotation, claim_phase, is_for, is_terminating, name, volume_name};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use crate::api::{BUILT_IN_CLASS, CLAIM_FINALIZER, Class, Failure, IS_DEFAULT, Snapshot, has_finalizer};

/// The inputs of a new VolumeSnapshotContent.
pub(crate) struct Source {
    pub claim: Arc<PersistentVolumeClaim>,
    pub volume: Arc<PersistentVolume>,
    pub class: Arc<Class>,
}

/// Returns the PersistentVolume of a claim, if each is bound to the other.
pub(crate) fn bound_volume(cache: &Cache, claim: &PersistentVolumeClaim) -> Option<Arc<PersistentVolume>> {
    let volume = cache.get::<PersistentVolume>(&Key::new("", volume_name(claim)))?;
    (claim_phase(claim) == "Bound" && is_for(&volume, claim)).then_some(volume)
}

/// Returns whether the class, or else the claim, has the built-in driver. `None` if neither has a CSI driver.
pub(crate) fn is_ours(cache: &Cache, snapshot: &Snapshot) -> Option<bool> {
    let named = snapshot.spec["volumeSnapshotClassName"].as_str();
    if let Some(class) = named.and_then(|name| cache.get::<Class>(&Key::new("", name))) {
        return Some(class.is_ours());
    }
    let volume = bound_volume(cache, &*cache.get(&snapshot.claim_key()?)?)?;
    Some(volume.spec.as_ref()?.csi.as_ref()?.driver == DRIVER)
}

pub(crate) fn resolve(cache: &Cache, snapshot: &Snapshot, claim_key: &Key) -> Result<Source, Failure> {
    let failure = |why: &str| {
        Failure(
            "SnapshotContentCreationFailed",
            format!("failed to take a snapshot: the claim {claim_key} {why}"),
        )
    };
    let claim = cache
        .get::<PersistentVolumeClaim>(claim_key)
        .ok_or_else(|| failure("does not exist"))?;
    if is_terminating(&claim.metadata) && !has_finalizer(&claim.metadata, CLAIM_FINALIZER) {
        return Err(failure("is being deleted"));
    }
    let volume = bound_volume(cache, &claim).ok_or_else(|| failure("is not bound yet; start a pod that uses it"))?;
    if handle_of(&volume).is_none() {
        return Err(failure(&format!(
            "is not a volume of {PROVISIONER}; use the StorageClass sized or replicated"
        )));
    }
    let class = match snapshot.spec["volumeSnapshotClassName"].as_str() {
        Some(name) => cache
            .get::<Class>(&Key::new("", name))
            .filter(|class| class.is_ours())
            .ok_or_else(|| {
                Failure(
                    "GetSnapshotClassFailed",
                    format!("the driver {DRIVER} has no VolumeSnapshotClass {name}"),
                )
            })?,
        None => default_class(cache)?,
    };
    Ok(Source { claim, volume, class })
}

/// Returns the driver's only default class. The built-in one yields to the user's.
fn default_class(cache: &Cache) -> Result<Arc<Class>, Failure> {
    let mut classes = cache.all::<Class>();
    classes.retain(|class| class.is_ours() && annotation(&class.metadata, IS_DEFAULT) == Some("true"));
    if classes.len() > 1 {
        classes.retain(|class| name(&class.metadata) != BUILT_IN_CLASS);
    }
    if let [class] = &classes[..] {
        return Ok(class.clone());
    }
    let message = format!(
        "the driver {DRIVER} has {} default VolumeSnapshotClasses; set spec.volumeSnapshotClassName",
        classes.len()
    );
    Err(Failure("SetDefaultSnapshotClassFailed", message))
}
