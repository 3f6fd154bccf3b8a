//! Indexes of PVs and PVCs for the binder, so that a reconcile need not scan all of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{Cache, Key};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use parking_lot::Mutex;

use crate::index::Index;
use crate::storage::{
    BIND_COMPLETED, annotation, claim_class, claim_ref, referred, volume_class, volume_name, volume_phase,
};

/// Volumes and claims, indexed by their references and classes.
#[derive(Default)]
pub(super) struct VolumeIndex {
    /// Volumes by their `claimRef`.
    kept: Index<Key>,
    /// Available volumes by class.
    free: Index<String>,
    /// Claims by their `volumeName`.
    naming: Index<String>,
    /// Claims without a volume, by class.
    waiting: Index<Option<String>>,
    /// Volumes that a running reconcile is about to bind, with their claims.
    reserved: Mutex<BTreeMap<Key, Key>>,
}

/// Returns whether a volume is Available and has no `claimRef`.
pub(super) fn is_free(volume: &PersistentVolume) -> bool {
    claim_ref(volume).is_none() && volume_phase(volume) == "Available"
}

/// Returns whether a claim is unbound and names no volume.
pub(super) fn is_waiting(claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim).is_empty() && annotation(&claim.metadata, BIND_COMPLETED).is_none()
}

impl VolumeIndex {
    /// Creates the indexes and adds their event handlers. Call this before adding handlers that read them.
    pub(crate) fn follow(cache: &Cache) -> Arc<Self> {
        let volume_index = Arc::new(Self::default());
        let index = volume_index.clone();
        cache.subscribe::<PersistentVolume>(move |change, _| {
            let (before, after) = (change.before.as_deref(), change.after.as_deref());
            let claim = |volume: Option<&PersistentVolume>| volume.and_then(claim_ref).map(referred);
            index.kept.change(&change.key, claim(before), claim(after));
            let class = |volume: Option<&PersistentVolume>| {
                volume
                    .filter(|volume| is_free(volume))
                    .map(|volume| volume_class(volume).to_owned())
            };
            index.free.change(&change.key, class(before), class(after));
        });
        let index = volume_index.clone();
        cache.subscribe::<PersistentVolumeClaim>(move |change, _| {
            let (before, after) = (change.before.as_deref(), change.after.as_deref());
            let volume = |claim: Option<&PersistentVolumeClaim>| {
                claim
                    .map(volume_name)
                    .filter(|name| !name.is_empty())
                    .map(str::to_owned)
            };
            index.naming.change(&change.key, volume(before), volume(after));
            let class = |claim: Option<&PersistentVolumeClaim>| {
                claim
                    .filter(|claim| is_waiting(claim))
                    .map(|claim| claim_class(claim).map(str::to_owned))
            };
            index.waiting.change(&change.key, class(before), class(after));
        });
        volume_index
    }

    /// Returns the volumes whose `claimRef` names a claim.
    pub(crate) fn kept_for(&self, claim: &Key) -> Vec<Key> {
        self.kept.at(claim)
    }

    /// Returns the claims whose `volumeName` is `volume`.
    pub(crate) fn naming(&self, volume: &str) -> Vec<Key> {
        self.naming.at(&volume.to_owned())
    }

    /// Returns the waiting claims of a class, or those without a class name for `None`.
    pub(crate) fn waiting(&self, class: Option<&str>) -> Vec<Key> {
        self.waiting.at(&class.map(str::to_owned))
    }

    /// Picks a claim's volume with `best`, and reserves it against concurrent reconciles until the guard is dropped.
    pub(crate) fn reserve<'a>(
        &'a self,
        claim: &PersistentVolumeClaim,
        cache: &Cache,
        best: impl FnOnce(&[Arc<PersistentVolume>]) -> Option<Arc<PersistentVolume>>,
    ) -> Option<Reserved<'a>> {
        let key = Key::of(claim);
        let class = claim_class(claim).unwrap_or_default().to_owned();
        let mut reserved = self.reserved.lock();
        let mut names = self.kept.at(&key);
        names.extend(self.free.at(&class));
        names.retain(|volume| reserved.get(volume).is_none_or(|owner| *owner == key));
        let volumes: Vec<_> = names
            .iter()
            .filter_map(|name| cache.get::<PersistentVolume>(name))
            .collect();
        let volume = best(&volumes)?;
        let name = Key::of(&*volume);
        reserved.insert(name.clone(), key);
        Some(Reserved {
            volume_index: self,
            name,
            volume,
        })
    }
}

/// Guard of a reserved volume.
pub(super) struct Reserved<'a> {
    volume_index: &'a VolumeIndex,
    name: Key,
    pub volume: Arc<PersistentVolume>,
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.volume_index.reserved.lock().remove(&self.name);
    }
}
