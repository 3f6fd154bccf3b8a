//! Sequences of PV and PVC writes.
//!
//! A plan is computed from cached objects. Each write uses the resourceVersion left by the previous write to that
//! object as its precondition. If another client changed the object, the remaining steps are abandoned and planned
//! again.

use std::collections::BTreeMap;

use engenho_controller_runtime::{ControlError, Delete, Key, Kind, TypedClient};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::events::{DedupRecorder, PlannedEvent};
use crate::storage::uid;

/// One write or Event.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    /// Replace a volume, but not its status.
    Volume(Box<PersistentVolume>),
    /// Replace the status of a volume.
    VolumeStatus(Box<PersistentVolume>),
    /// Create a volume. AlreadyExists is not an error.
    CreateVolume(Box<PersistentVolume>),
    /// Delete the volume with this name and UID.
    DeleteVolume(String, String),
    /// Replace a claim, but not its status.
    Claim(Box<PersistentVolumeClaim>),
    /// Replace the status of a claim.
    ClaimStatus(Box<PersistentVolumeClaim>),
    /// Record an Event.
    Event(PlannedEvent),
}

/// Latest resourceVersion of each written object, by UID.
#[derive(Default)]
struct Versions(BTreeMap<String, Option<String>>);

impl Versions {
    fn guard(&self, metadata: &mut ObjectMeta) {
        if let Some(version) = self.0.get(uid(metadata)) {
            metadata.resource_version.clone_from(version);
        }
    }

    fn observe<T: Kind>(&mut self, written: &T) {
        let metadata = written.metadata();
        self.0
            .insert(uid(metadata).to_owned(), metadata.resource_version.clone());
    }
}

/// Runs the steps in order, stopping at the first failure.
pub(crate) async fn run(
    steps: Vec<Step>,
    objects: &TypedClient,
    recorder: &DedupRecorder,
    now: u64,
) -> Result<(), ControlError> {
    let mut versions = Versions::default();
    for step in steps {
        match step {
            Step::Volume(mut volume) => {
                versions.guard(&mut volume.metadata);
                versions.observe(&objects.replace(&*volume).await?);
            }
            Step::VolumeStatus(mut volume) => {
                versions.guard(&mut volume.metadata);
                versions.observe(&objects.replace_status(&*volume).await?);
            }
            Step::CreateVolume(volume) => match objects.create(&*volume).await {
                Err(error) if error.is_conflict() => {}
                created => versions.observe(&created?),
            },
            Step::DeleteVolume(name, uid) => {
                let only = Delete {
                    uid: Some(&uid),
                    ..Delete::default()
                };
                objects.delete::<PersistentVolume>(&Key::new("", &name), &only).await?;
            }
            Step::Claim(mut claim) => {
                versions.guard(&mut claim.metadata);
                versions.observe(&objects.replace(&*claim).await?);
            }
            Step::ClaimStatus(mut claim) => {
                versions.guard(&mut claim.metadata);
                versions.observe(&objects.replace_status(&*claim).await?);
            }
            Step::Event(event) => recorder.record(event, now),
        }
    }
    Ok(())
}
