//! What is to be done about one object: the rules of upstream's garbage collector.

use engenho_controller_runtime::Propagation;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::graph::{Graph, Id, Place, Places};
use super::meta::{FOREGROUND, Meta, ORPHAN};

/// The next step with an object.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    /// There is none.
    Nothing,
    /// These objects lose their reference to it.
    Orphan(Vec<Id>),
    /// It loses this finalizer.
    Finish(&'static str),
    /// It keeps only these owners.
    Keep(Vec<OwnerReference>),
    /// It is deleted, because none of its owners is left.
    Delete {
        propagation: Propagation,
        /// These are its owners from now on, before it is deleted: none of them waits for it any more.
        unblocked: Option<Vec<OwnerReference>>,
        /// References to owners that never were where they should be.
        strange: Vec<OwnerReference>,
    },
}

/// What became of an owner.
enum Found {
    /// It is there.
    Solid,
    /// It is there until its dependents are gone.
    Waiting,
    /// It is gone; whether it ever was there is in the second word.
    Absent { was_there: bool },
}

/// Decides about the object at `id`. `read` gives the metadata of what is stored at a place now.
pub(super) fn decide<E>(
    id: &Id,
    meta: &Meta,
    graph: &Graph,
    places: &impl Places,
    read: impl Fn(&Id) -> Result<Option<Meta>, E>,
) -> Result<Step, E> {
    if meta.is_terminating() {
        return Ok(terminating(id, meta, graph));
    }
    let (mut solid, mut waiting, mut strange) = (Vec::new(), false, Vec::new());
    for reference in &meta.owner_references {
        let place = match graph.place_of(id, &reference.uid) {
            Some(place @ Place::At(_)) => place,
            _ => places.place(&meta.namespace, reference),
        };
        // As long as one owner cannot be judged, nothing is done at all.
        let Place::At(owner) = place else {
            return Ok(Step::Nothing);
        };
        let found = match read(&owner)? {
            Some(found) if found.uid != reference.uid => Found::Absent {
                was_there: graph.was_at(&owner, &reference.uid),
            },
            Some(found) if found.is_waiting() => Found::Waiting,
            Some(_) => Found::Solid,
            None => Found::Absent {
                was_there: graph.was_at(&owner, &reference.uid),
            },
        };
        match found {
            Found::Solid => solid.push(reference.clone()),
            Found::Waiting => waiting = true,
            Found::Absent { was_there: true } => {}
            Found::Absent { was_there: false } => strange.push(reference.clone()),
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
            strange,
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
        strange,
    })
}

fn terminating(id: &Id, meta: &Meta, graph: &Graph) -> Step {
    if meta.is_orphaning() {
        let dependents = graph.dependents(id, &meta.uid);
        return if dependents.is_empty() {
            Step::Finish(ORPHAN)
        } else {
            Step::Orphan(dependents)
        };
    }
    if meta.is_waiting() && !graph.is_blocked(id, &meta.uid) {
        return Step::Finish(FOREGROUND);
    }
    Step::Nothing
}

/// The same references, none of which keeps its owner from going; `None` if that is so already.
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

/// The references without those to the owner with this uid; `None` if there is none.
pub(super) fn without(references: &[OwnerReference], uid: &str) -> Option<Vec<OwnerReference>> {
    let left: Vec<OwnerReference> = references.iter().filter(|of| of.uid != uid).cloned().collect();
    (left.len() < references.len()).then_some(left)
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
