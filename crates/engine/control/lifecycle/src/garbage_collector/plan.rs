//! The garbage collector's decision for one object, following upstream's `attemptToDeleteItem`.

use engenho_controller_runtime::Propagation;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::graph::{Graph, Id, OwnerLocation, OwnerResolver};
use super::meta::{FOREGROUND, Meta, ORPHAN};

/// The next action for an object.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    /// Nothing to do.
    Nothing,
    /// Remove the references to the object from these dependents.
    Orphan(Vec<Id>),
    /// Remove this finalizer.
    RemoveFinalizer(&'static str),
    /// Replace the owner references with these live ones.
    Keep(Vec<OwnerReference>),
    /// Delete the object, because it has no live owner.
    Delete {
        propagation: Propagation,
        /// Owner references to write first, without `blockOwnerDeletion`, to break a possible cycle.
        unblocked: Option<Vec<OwnerReference>>,
        /// References to owners that were never seen at their expected key.
        never_seen: Vec<OwnerReference>,
    },
}

/// State of an object's owner.
enum OwnerState {
    /// The owner exists.
    Solid,
    /// The owner is in foreground deletion.
    Waiting,
    /// The owner does not exist. `was_there` is set if it was seen earlier.
    Absent { was_there: bool },
}

/// Returns the next action for the object at `id`. `read` reads an object's current metadata from the store.
pub(super) fn decide<E>(
    id: &Id,
    meta: &Meta,
    graph: &Graph,
    resolver: &impl OwnerResolver,
    read: impl Fn(&Id) -> Result<Option<Meta>, E>,
) -> Result<Step, E> {
    if meta.is_terminating() {
        return Ok(terminating(id, meta, graph));
    }
    let (mut solid, mut waiting, mut never_seen) = (Vec::new(), false, Vec::new());
    for reference in &meta.owner_references {
        let place = match graph.location_of(id, &reference.uid) {
            Some(place @ OwnerLocation::At(_)) => place,
            _ => resolver.place(&meta.namespace, reference),
        };
        // Do nothing while any owner cannot be resolved.
        let OwnerLocation::At(owner) = place else {
            return Ok(Step::Nothing);
        };
        let found = match read(&owner)? {
            Some(found) if found.uid != reference.uid => OwnerState::Absent {
                was_there: graph.was_at(&owner, &reference.uid),
            },
            Some(found) if found.is_waiting() => OwnerState::Waiting,
            Some(_) => OwnerState::Solid,
            None => OwnerState::Absent {
                was_there: graph.was_at(&owner, &reference.uid),
            },
        };
        match found {
            OwnerState::Solid => solid.push(reference.clone()),
            OwnerState::Waiting => waiting = true,
            OwnerState::Absent { was_there: true } => {}
            OwnerState::Absent { was_there: false } => never_seen.push(reference.clone()),
        }
    }
    if meta.owner_references.is_empty() || solid.len() == meta.owner_references.len() {
        return Ok(Step::Nothing);
    }
    if !solid.is_empty() {
        return Ok(Step::Keep(solid));
    }
    if waiting && !graph.dependents(id, &meta.uid).is_empty() {
        let circle = graph.has_waiting_dependent(id, &meta.uid);
        return Ok(Step::Delete {
            propagation: Propagation::Foreground,
            unblocked: circle.then(|| unblocked(&meta.owner_references)).flatten(),
            never_seen,
        });
    }
    let propagation = if meta.has(ORPHAN) {
        Propagation::Orphan
    } else if meta.has(FOREGROUND) {
        Propagation::Foreground
    } else {
        Propagation::Background
    };
    Ok(Step::Delete {
        propagation,
        unblocked: None,
        never_seen,
    })
}

fn terminating(id: &Id, meta: &Meta, graph: &Graph) -> Step {
    if meta.is_orphaning() {
        let dependents = graph.dependents(id, &meta.uid);
        return if dependents.is_empty() {
            Step::RemoveFinalizer(ORPHAN)
        } else {
            Step::Orphan(dependents)
        };
    }
    if meta.is_waiting() && !graph.is_blocked(id, &meta.uid) {
        return Step::RemoveFinalizer(FOREGROUND);
    }
    Step::Nothing
}

/// Returns the references with `blockOwnerDeletion` cleared, or `None` if none is blocking.
fn unblocked(references: &[OwnerReference]) -> Option<Vec<OwnerReference>> {
    let blocks = |reference: &OwnerReference| reference.block_owner_deletion == Some(true);
    references.iter().any(blocks).then(|| {
        let unblock = |reference: &OwnerReference| OwnerReference {
            block_owner_deletion: Some(false),
            ..reference.clone()
        };
        references.iter().map(unblock).collect()
    })
}

/// Returns the references without those to `uid`, or `None` if there are none to remove.
pub(super) fn without(references: &[OwnerReference], uid: &str) -> Option<Vec<OwnerReference>> {
    let left: Vec<OwnerReference> = references.iter().filter(|of| of.uid != uid).cloned().collect();
    (left.len() < references.len()).then_some(left)
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
