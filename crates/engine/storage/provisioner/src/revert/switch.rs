//! Replacement of a claim's PersistentVolume, whose volume handle is immutable. The journal is in the old Volume.

use engenho_controller_runtime::ControlError;
use engenho_volume_api::{Volume, handle_of};
use engenho_volumes::storage::{annotate, annotation, name, remove_annotation};
use k8s_openapi::api::core::v1::PersistentVolume;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cached::CachedVolume;
use crate::cluster::{Cluster, named};
use crate::deleted::keep;

/// Annotation of the old Volume with its [`Journal`].
const REPLACED: &str = Volume::REPLACED_ANNOTATION;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Journal {
    /// Name of the new Volume.
    successor: String,
    persistent_volume: Value,
}

fn journal(volume: &Volume) -> Option<Journal> {
    serde_json::from_str(annotation(&volume.metadata, REPLACED)?).ok()
}

/// Returns whether a revert is committed, so that the Volume must not be attached again.
pub(crate) fn is_replaced(volume: &Volume) -> bool {
    annotation(&volume.metadata, REPLACED).is_some()
}

/// Returns the name of the Volume that takes this one's place.
pub(super) fn successor(volume: &Volume) -> Option<String> {
    journal(volume).map(|journal| journal.successor)
}

/// Commits a revert. The write fails if the detached Volume `old` has been attached since it was read.
pub(super) async fn commit(
    cluster: &Cluster,
    old: &CachedVolume,
    bound: &PersistentVolume,
    successor: &str,
) -> Result<(), ControlError> {
    let journal = Journal {
        successor: successor.to_owned(),
        persistent_volume: keep::save(bound),
    };
    let mut next = old.clone();
    annotate(&mut next.metadata, REPLACED, &json!(journal).to_string());
    cluster.objects.replace(&next).await.map(drop)
}

/// Takes the next step of a committed revert.
pub(super) async fn proceed(cluster: &Cluster, old: &CachedVolume, new: &Volume) -> Result<(), ControlError> {
    let Some(journal) = journal(old) else { return Ok(()) };
    let mut saved: PersistentVolume = keep::load(&journal.persistent_volume)?;
    let key = named(name(&saved.metadata));
    cluster.cache.check_readable::<PersistentVolume>(&key)?;
    let Some(live) = cluster.cache.get::<PersistentVolume>(&key) else {
        if let Some(csi) = &mut saved.spec.get_or_insert_default().csi {
            csi.volume_handle = new.name().to_owned();
        }
        return cluster.objects.create(&saved).await.map(drop);
    };
    if handle_of(&live) != Some(old.name()) {
        // With the policy Retain, the old Volume stays until an administrator deletes it.
        if keep::policy(&saved) == "Delete" {
            annotate(&mut saved.metadata, keep::PROTECT, "true");
            keep::keep(cluster, &saved, keep::replaced_period_ms(cluster, &saved)).await?;
        }
        let mut next = old.clone();
        remove_annotation(&mut next.metadata, REPLACED);
        return cluster.objects.replace(&next).await.map(drop);
    }
    crate::switch::remove_volume(cluster, &live).await
}
