//! ControllerRevision history of StatefulSets and DaemonSets, for `kubectl rollout history` and `undo`.

mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, Kind};
use k8s_openapi::api::apps::v1::ControllerRevision;

use crate::adoption;
use crate::pod_control::PodControl;

pub(crate) use plan::{Choice, Owner, choose, surplus, template};

/// Result of ensuring the current template's revision.
pub(crate) enum RevisionLookup {
    /// The revision, found or created.
    Present(Arc<ControllerRevision>),
    /// Another revision has the name. The workload must increment `collisionCount` and retry.
    NameCollision(ControlError),
}

/// Finds or creates the revision of the current template, and updates `revisions`.
pub(crate) async fn present<O: Kind>(
    control: &PodControl,
    owner: &O,
    as_owner: &Owner<'_>,
    revisions: &mut Vec<Arc<ControllerRevision>>,
) -> Result<RevisionLookup, ControlError> {
    match choose(revisions, as_owner.template) {
        Choice::Keep(index) => Ok(RevisionLookup::Present(revisions[index].clone())),
        Choice::Renumber(index, number) => {
            let mut revision = ControllerRevision::clone(&revisions[index]);
            revision.revision = Some(number);
            let renumbered = Arc::new(control.objects.replace(&revision).await?);
            revisions[index] = renumbered.clone();
            Ok(RevisionLookup::Present(renumbered))
        }
        Choice::Create(number) => {
            let revision = as_owner.revision(number, engenho_controller_runtime::controller_reference(owner));
            match control.objects.create(&revision).await {
                Ok(created) => {
                    let created = Arc::new(created);
                    revisions.push(created.clone());
                    Ok(RevisionLookup::Present(created))
                }
                Err(error) if error.is_conflict() => Ok(RevisionLookup::NameCollision(error)),
                Err(error) => Err(error),
            }
        }
    }
}

/// Deletes the oldest unused revisions beyond the limit.
pub(crate) async fn truncate_history(
    control: &PodControl,
    revisions: &[Arc<ControllerRevision>],
    is_live: impl Fn(&ControllerRevision) -> bool,
    limit: Option<i32>,
) -> Result<(), ControlError> {
    for revision in surplus(revisions, is_live, limit) {
        adoption::delete(&control.objects, &*revision).await?;
    }
    Ok(())
}
