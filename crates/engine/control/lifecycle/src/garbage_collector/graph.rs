//! The garbage collector's dependency graph. It holds only objects with owner references, and their owners.
//!
//! Objects are identified by [`Id`], their storage key. An owner reference resolves to an `Id` by kind and name, and
//! its UID selects one of the objects that have had that name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::meta::Meta;

/// A storage key without `/registry/`: `<group, or "core">/<plural>/[<namespace>/]<name>`.
pub(super) type Id = Arc<str>;

/// Maximum number of objects visited in a search for a cycle of foreground deletions.
const CYCLE_STEPS_MAX: usize = 10_000;

/// Result of resolving an owner reference to a storage key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum OwnerLocation {
    /// The key at which the owner is stored if it exists.
    At(Id),
    /// The owner's kind is not served.
    Unserved,
    /// A cluster-scoped object refers to a namespaced kind, which cannot be resolved.
    InvalidScope,
}

/// Resolves the owner references of an object in `namespace`.
pub(super) trait OwnerResolver {
    fn place(&self, namespace: &str, owner: &OwnerReference) -> OwnerLocation;
}

/// Dependents, and the last known state of their owners.
#[derive(Debug, Default)]
pub(super) struct Graph {
    dependents: BTreeMap<Id, Dependent>,
    owners: BTreeMap<Id, Owner>,
    /// Dependents with an owner whose kind is not served.
    unserved: BTreeSet<Id>,
}

#[derive(Debug, PartialEq, Eq)]
struct Dependent {
    uid: Box<str>,
    references: Vec<Reference>,
    /// Set during foreground deletion.
    is_waiting: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Reference {
    owner: OwnerLocation,
    uid: Box<str>,
    is_blocking: bool,
}

#[derive(Debug, Default)]
struct Owner {
    dependents: BTreeSet<Id>,
    /// UID of the last object seen at this key.
    uid: Option<Box<str>>,
    /// Set during that object's foreground deletion.
    is_waiting: bool,
    /// Set if the last event at this key stored that object. Its deletion will then requeue the dependents.
    is_present: bool,
}

impl Graph {
    /// Adds or updates an object, and returns the objects to requeue.
    pub(crate) fn put(&mut self, id: &Id, meta: &Meta, resolver: &impl OwnerResolver) -> Vec<Id> {
        let mut requeue = Vec::new();
        if meta.is_waiting() || meta.is_orphaning() {
            requeue.push(id.clone());
        }
        if let Some(owner) = self.owners.get_mut(id) {
            let is_other = owner.uid.as_deref() != Some(meta.uid.as_str());
            if is_other || meta.is_waiting() && !owner.is_waiting {
                requeue.extend(owner.dependents.iter().cloned());
            }
            owner.uid = Some(meta.uid.as_str().into());
            (owner.is_waiting, owner.is_present) = (meta.is_waiting(), true);
        }
        let before = self.dependents.get(id);
        if before.is_none() && meta.owner_references.is_empty() {
            return requeue;
        }
        let known = before.map_or(&[][..], |before| &before.references);
        let references: Vec<Reference> = meta
            .owner_references
            .iter()
            .map(|reference| {
                let uid = reference.uid.as_str();
                let owner = match resolver.place(&meta.namespace, reference) {
                    // If the owner's kind is no longer served, keep the key that was resolved earlier.
                    OwnerLocation::Unserved => known
                        .iter()
                        .find(|k| &*k.uid == uid)
                        .map_or(OwnerLocation::Unserved, |k| k.owner.clone()),
                    place => place,
                };
                Reference {
                    owner,
                    uid: uid.into(),
                    is_blocking: reference.block_owner_deletion == Some(true),
                }
            })
            .collect();
        let is_same = |before: &Dependent| *before.uid == *meta.uid && before.is_waiting == meta.is_waiting();
        if known == references && before.is_some_and(is_same) {
            return requeue;
        }
        if known != references {
            for old in known.iter().filter(|old| old.is_blocking) {
                let still = references.iter().any(|new| new.is_blocking && new.uid == old.uid);
                if let (false, OwnerLocation::At(owner)) = (still, &old.owner) {
                    requeue.push(owner.clone());
                }
            }
            if !references.iter().all(|reference| self.is_solid(reference)) {
                requeue.push(id.clone());
            }
        }
        // Link before unlinking, so that an owner's entry survives the update.
        let stale: Vec<Reference> = known
            .iter()
            .filter(|old| !leads_to(&references, &old.owner))
            .cloned()
            .collect();
        self.unserved.remove(id);
        self.link(id, &references);
        self.unlink(id, &stale);
        if references.is_empty() {
            self.dependents.remove(id);
        } else {
            self.dependents.insert(
                id.clone(),
                Dependent {
                    uid: meta.uid.as_str().into(),
                    references,
                    is_waiting: meta.is_waiting(),
                },
            );
        }
        requeue
    }

    /// Returns whether an owner is known to exist, and is not in foreground deletion.
    fn is_solid(&self, reference: &Reference) -> bool {
        let OwnerLocation::At(owner) = &reference.owner else {
            return false;
        };
        let owner = self.owners.get(owner);
        owner.is_some_and(|owner| owner.is_present && !owner.is_waiting && owner.uid.as_ref() == Some(&reference.uid))
    }

    /// Removes a deleted object, and returns the objects to requeue.
    pub(crate) fn remove(&mut self, id: &Id) -> Vec<Id> {
        let mut requeue = Vec::new();
        if let Some(owner) = self.owners.get_mut(id) {
            // Keep the UID, to distinguish a deleted owner from one that never existed.
            (owner.is_waiting, owner.is_present) = (false, false);
            requeue.extend(owner.dependents.iter().cloned());
        }
        if let Some(gone) = self.dependents.remove(id) {
            for reference in gone.references.iter().filter(|reference| reference.is_blocking) {
                if let OwnerLocation::At(owner) = &reference.owner {
                    requeue.push(owner.clone());
                }
            }
            self.unserved.remove(id);
            self.unlink(id, &gone.references);
        }
        requeue
    }

    /// Records that all owners of a dependent were found.
    pub(crate) fn found_owners(&mut self, id: &Id) {
        let Some(dependent) = self.dependents.get(id) else {
            return;
        };
        for reference in &dependent.references {
            let OwnerLocation::At(owner) = &reference.owner else {
                return;
            };
            if let Some(owner) = self.owners.get_mut(owner) {
                owner.uid.get_or_insert_with(|| reference.uid.clone());
            }
        }
    }

    /// Retries resolving the owners whose kind was not served.
    pub(crate) fn resolve_again(&mut self, id: &Id, meta: &Meta, resolver: &impl OwnerResolver) {
        if !self.unserved.remove(id) {
            return;
        }
        let Some(dependent) = self.dependents.get_mut(id) else {
            return;
        };
        for reference in dependent
            .references
            .iter_mut()
            .filter(|of| of.owner == OwnerLocation::Unserved)
        {
            let named = meta.owner_references.iter().find(|named| *named.uid == *reference.uid);
            if let Some(named) = named {
                reference.owner = resolver.place(&meta.namespace, named);
            }
        }
        let references = dependent.references.clone();
        self.link(id, &references);
    }

    /// Returns whether an object with this UID was seen at the key `owner`.
    pub(crate) fn was_at(&self, owner: &Id, uid: &str) -> bool {
        self.owners
            .get(owner)
            .is_some_and(|owner| owner.uid.as_deref() == Some(uid))
    }

    /// Returns the dependents with an owner of an unserved kind, to requeue when CRDs change.
    pub(crate) fn unserved(&self) -> Vec<Id> {
        self.unserved.iter().cloned().collect()
    }

    /// Returns the resolved location of a dependent's owner with this UID, if the graph has that reference.
    pub(crate) fn location_of(&self, dependent: &Id, uid: &str) -> Option<OwnerLocation> {
        let references = &self.dependents.get(dependent)?.references;
        let reference = references.iter().find(|reference| &*reference.uid == uid)?;
        Some(reference.owner.clone())
    }

    /// Returns the dependents of the owner with this UID.
    pub(crate) fn dependents(&self, owner: &Id, uid: &str) -> Vec<Id> {
        self.referring(owner, uid).map(|(id, ..)| id.clone()).collect()
    }

    /// Returns whether any dependent of this owner is itself in foreground deletion.
    pub(crate) fn has_waiting_dependent(&self, owner: &Id, uid: &str) -> bool {
        self.referring(owner, uid).any(|(_, dependent, _)| dependent.is_waiting)
    }

    /// Returns whether an object in foreground deletion still has a blocking dependent. Objects that wait for each
    /// other in a cycle are not blocked, because they would wait forever.
    pub(crate) fn is_blocked(&self, owner: &Id, uid: &str) -> bool {
        let mut blocking = self
            .referring(owner, uid)
            .filter(|(id, _, is_blocking)| *is_blocking && *id != owner);
        blocking.any(|(id, dependent, _)| !dependent.is_waiting || !self.waits_for(id, owner))
    }

    /// Returns whether `from` transitively waits for `target`.
    fn waits_for(&self, from: &Id, target: &Id) -> bool {
        let (mut seen, mut next) = (BTreeSet::from([from]), vec![from]);
        while let Some(id) = next.pop() {
            let Some(dependent) = self.dependents.get(id) else {
                continue;
            };
            for (blocker, of, is_blocking) in self.referring(id, &dependent.uid) {
                if !is_blocking {
                    continue;
                }
                if blocker == target {
                    return true;
                }
                if of.is_waiting && seen.len() < CYCLE_STEPS_MAX && seen.insert(blocker) {
                    next.push(blocker);
                }
            }
        }
        false
    }

    /// Iterates over an owner's dependents, each with its `blockOwnerDeletion`.
    fn referring<'g>(&'g self, owner: &Id, uid: &'g str) -> impl Iterator<Item = (&'g Id, &'g Dependent, bool)> {
        let all = self.owners.get(owner).into_iter().flat_map(|owner| &owner.dependents);
        all.filter_map(move |id| {
            let dependent = self.dependents.get(id)?;
            let mut references = dependent
                .references
                .iter()
                .filter(|reference| &*reference.uid == uid)
                .peekable();
            references.peek()?;
            Some((id, dependent, references.any(|reference| reference.is_blocking)))
        })
    }

    fn link(&mut self, id: &Id, references: &[Reference]) {
        for reference in references {
            match &reference.owner {
                OwnerLocation::At(owner) => {
                    self.owners
                        .entry(owner.clone())
                        .or_default()
                        .dependents
                        .insert(id.clone());
                }
                OwnerLocation::Unserved => {
                    self.unserved.insert(id.clone());
                }
                OwnerLocation::InvalidScope => {}
            }
        }
    }

    fn unlink(&mut self, id: &Id, references: &[Reference]) {
        for reference in references {
            let OwnerLocation::At(owner) = &reference.owner else {
                continue;
            };
            if let Some(of) = self.owners.get_mut(owner) {
                of.dependents.remove(id);
                if of.dependents.is_empty() {
                    self.owners.remove(owner);
                }
            }
        }
    }
}

fn leads_to(references: &[Reference], place: &OwnerLocation) -> bool {
    references.iter().any(|reference| reference.owner == *place)
}

#[cfg(test)]
impl Graph {
    /// Returns whether the graph holds only the objects in `there` and their owners.
    pub(crate) fn is_empty_without(&self, there: &BTreeSet<Id>) -> bool {
        let owned = |owner: &Owner| !owner.dependents.is_empty() && owner.dependents.is_subset(there);
        self.dependents.keys().all(|id| there.contains(id)) && self.owners.values().all(owned)
    }
}
