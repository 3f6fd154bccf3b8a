//! Writes of claims and volumes that follow one another.
//!
//! A plan is made of objects as they were read. Each write is guarded by the version that the step before it left: if
//! anybody else changed the object, the rest is given up and planned anew.

use std::collections::BTreeMap;

use engenho_controller_runtime::{ControlError, Delete, Key, Kind, Objects};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::storage::uid;
use crate::told::{Note, Teller};

/// One thing to do.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    /// Replace a volume, but not its status.
    Volume(Box<PersistentVolume>),
    /// Replace the status of a volume.
    VolumeStatus(Box<PersistentVolume>),
    /// Create a volume; one that is there already is as good.
    CreateVolume(Box<PersistentVolume>),
    /// Delete the volume of this name and uid.
    DeleteVolume(String, String),
    /// Replace a claim, but not its status.
    Claim(Box<PersistentVolumeClaim>),
    /// Replace the status of a claim.
    ClaimStatus(Box<PersistentVolumeClaim>),
    /// Tell users.
    Tell(Note),
}

/// Newest versions of the objects that were written, by uid.
#[derive(Default)]
struct Versions(BTreeMap<String, Option<String>>);

impl Versions {
    fn guard(&self, metadata: &mut ObjectMeta) {
        if let Some(version) = self.0.get(uid(metadata)) {
            metadata.resource_version.clone_from(version);
        }
    }

    fn note<T: Kind>(&mut self, written: &T) {
        let metadata = written.metadata();
        self.0
            .insert(uid(metadata).to_owned(), metadata.resource_version.clone());
    }
}

/// Does one step after the other, until one fails.
pub(crate) async fn run(steps: Vec<Step>, objects: &Objects, teller: &Teller, now: u64) -> Result<(), ControlError> {
    let mut versions = Versions::default();
    for step in steps {
        match step {
            Step::Volume(mut volume) => {
                versions.guard(&mut volume.metadata);
                versions.note(&objects.replace(&*volume).await?);
            }
            Step::VolumeStatus(mut volume) => {
                versions.guard(&mut volume.metadata);
                versions.note(&objects.replace_status(&*volume).await?);
            }
            Step::CreateVolume(volume) => match objects.create(&*volume).await {
                Err(error) if error.is_conflict() => {}
                created => versions.note(&created?),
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
                versions.note(&objects.replace(&*claim).await?);
            }
            Step::ClaimStatus(mut claim) => {
                versions.guard(&mut claim.metadata);
                versions.note(&objects.replace_status(&*claim).await?);
            }
            Step::Tell(note) => teller.tell(note, now),
        }
    }
    Ok(())
}
