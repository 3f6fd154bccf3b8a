//! Which volumes and claims may concern each other, so that none has to look through all.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{Cache, Key};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use parking_lot::Mutex;

use crate::index::Index;
use crate::storage::{
    BIND_COMPLETED, annotation, asked_class, claim_ref, referred, volume_class, volume_name, volume_phase,
};

/// Claims and volumes by what they say of each other.
#[derive(Default)]
pub(super) struct Shelf {
    /// Volumes by the claim that they say.
    kept: Index<Key>,
    /// Free volumes by class.
    free: Index<String>,
    /// Claims by the volume that they say.
    naming: Index<String>,
    /// Claims without a volume, by the class that they ask for.
    waiting: Index<Option<String>>,
    /// Volumes that a pass is about to give to a claim.
    reserved: Mutex<BTreeMap<Key, Key>>,
}

/// Whether nobody has a volume and a claim can get it.
pub(super) fn is_free(volume: &PersistentVolume) -> bool {
    claim_ref(volume).is_none() && volume_phase(volume) == "Available"
}

/// Whether a claim still looks for a volume.
pub(super) fn is_waiting(claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim).is_empty() && annotation(&claim.metadata, BIND_COMPLETED).is_none()
}

impl Shelf {
    /// Follows the claims and volumes of a cache. To be called before anybody who uses it subscribes.
    pub fn follow(cache: &Cache) -> Arc<Self> {
        let shelf = Arc::new(Self::default());
        let index = shelf.clone();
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
        let index = shelf.clone();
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
                    .map(|claim| asked_class(claim).map(str::to_owned))
            };
            index.waiting.change(&change.key, class(before), class(after));
        });
        shelf
    }

    /// Volumes that say a claim.
    pub fn kept_for(&self, claim: &Key) -> Vec<Key> {
        self.kept.at(claim)
    }

    /// Claims that say a volume.
    pub fn naming(&self, volume: &str) -> Vec<Key> {
        self.naming.at(&volume.to_owned())
    }

    /// Claims without a volume that ask for a class; for `None` those that leave it open.
    pub fn waiting(&self, class: Option<&str>) -> Vec<Key> {
        self.waiting.at(&class.map(str::to_owned))
    }

    /// Finds the volume for a claim among those that may do, and keeps other passes off it until that is let go.
    pub fn reserve<'a>(
        &'a self,
        claim: &PersistentVolumeClaim,
        cache: &Cache,
        best: impl FnOnce(&[Arc<PersistentVolume>]) -> Option<Arc<PersistentVolume>>,
    ) -> Option<Reserved<'a>> {
        let key = Key::of(claim);
        let class = asked_class(claim).unwrap_or_default().to_owned();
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
            shelf: self,
            name,
            volume,
        })
    }
}

/// A volume that no other pass takes.
pub(super) struct Reserved<'a> {
    shelf: &'a Shelf,
    name: Key,
    pub volume: Arc<PersistentVolume>,
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.shelf.reserved.lock().remove(&self.name);
    }
}
