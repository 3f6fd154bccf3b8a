//! ControllerRevisions: the templates that a StatefulSet or DaemonSet has had, for `kubectl rollout history` and `undo`.

mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, Kind};
use k8s_openapi::api::apps::v1::ControllerRevision;

use crate::claims;
use crate::hands::Hands;

pub(crate) use plan::{Choice, Owner, choose, surplus, template};

/// What became of the present template's revision.
pub(crate) enum Found {
    /// It is this one.
    Present(Arc<ControllerRevision>),
    /// Its name is taken by another one: the workload has to count a collision and try again.
    Taken(ControlError),
}

/// Finds the revision of the present template, or makes it; adds it to `revisions`.
pub(crate) async fn present<O: Kind>(
    hands: &Hands,
    owner: &O,
    as_owner: &Owner<'_>,
    revisions: &mut Vec<Arc<ControllerRevision>>,
) -> Result<Found, ControlError> {
    match choose(revisions, as_owner.template) {
        Choice::Keep(index) => Ok(Found::Present(revisions[index].clone())),
        Choice::Renumber(index, number) => {
            let mut revision = ControllerRevision::clone(&revisions[index]);
            revision.revision = number;
            let renumbered = Arc::new(hands.objects.replace(&revision).await?);
            revisions[index] = renumbered.clone();
            Ok(Found::Present(renumbered))
        }
        Choice::Create(number) => {
            let revision = as_owner.revision(number, engenho_controller_runtime::controller_reference(owner));
            match hands.objects.create(&revision).await {
                Ok(created) => {
                    let created = Arc::new(created);
                    revisions.push(created.clone());
                    Ok(Found::Present(created))
                }
                Err(error) if error.is_conflict() => Ok(Found::Taken(error)),
                Err(error) => Err(error),
            }
        }
    }
}

/// Deletes the oldest revisions beyond the limit that no Pod has.
pub(crate) async fn forget(
    hands: &Hands,
    revisions: &[Arc<ControllerRevision>],
    is_live: impl Fn(&ControllerRevision) -> bool,
    limit: Option<i32>,
) -> Result<(), ControlError> {
    for revision in surplus(revisions, is_live, limit) {
        claims::delete(&hands.objects, &*revision).await?;
    }
    Ok(())
}
