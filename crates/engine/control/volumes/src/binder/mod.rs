//! Claims get volumes, and volumes that their claim left are reclaimed, as upstream's persistent-volume-binder has it.
//!
//! Keys with a namespace are claims, those without one volumes.

mod bind;
mod matching;
mod plan;
#[cfg(test)]
mod properties;
mod shelf;
#[cfg(test)]
pub(crate) mod testing;

pub(crate) use bind::reference;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Frame, Key, Next, Objects, Reconciler, Watching};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;

use self::shelf::{Shelf, is_free, is_waiting};
use crate::step;
use crate::storage::{
    asked_class, claim_ref, default_class, is_default, name, referred, uid, volume_class, volume_name,
    waits_for_consumer,
};
use crate::told::Teller;
use crate::users::{ClaimUsers, claims, is_over};

/// A claim whose Pod has no node after this time says so. Upstream looks at pending claims as often.
const SCHEDULING: Duration = Duration::from_secs(15);

/// Binds claims and volumes.
pub(crate) struct Binder {
    frame: Frame,
    objects: Objects,
    teller: Teller,
    shelf: Arc<Shelf>,
    users: Arc<ClaimUsers>,
}

impl Binder {
    pub fn new(frame: &Frame, users: &Arc<ClaimUsers>) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(Self::NAME),
            teller: Teller::new(frame.recorder(Self::NAME)),
            shelf: Shelf::follow(&frame.cache),
            users: users.clone(),
        }
    }

    async fn claim(&self, key: &Key) -> Result<(), ControlError> {
        let cache = &self.frame.cache;
        let Some(claim) = cache.get::<PersistentVolumeClaim>(key) else {
            return Ok(());
        };
        let class = asked_class(&claim).filter(|name| !name.is_empty());
        let class = class.and_then(|name| cache.get::<StorageClass>(&Key::new("", name)));
        let is_delayed = class.as_deref().is_some_and(waits_for_consumer);
        let chosen = volume_name(&claim);
        let named = (!chosen.is_empty()).then(|| cache.get::<PersistentVolume>(&Key::new("", chosen)));
        let reserved = if chosen.is_empty() {
            let best = |volumes: &[_]| matching::best(&claim, volumes, is_delayed).cloned();
            self.shelf.reserve(&claim, cache, best)
        } else {
            None
        };
        let classes = if asked_class(&claim).is_none() {
            cache.all::<StorageClass>()
        } else {
            Vec::new()
        };
        let view = plan::View {
            class: class.as_deref(),
            default_class: default_class(classes.iter().map(|class| &**class)).map(|class| name(&class.metadata)),
            named: named.as_ref().and_then(Option::as_deref),
            found: reserved.as_ref().map(|reserved| &reserved.volume),
            waiting_pods: if is_delayed { self.waiting_pods(key) } else { Vec::new() },
        };
        let now = self.frame.now_unix_ms();
        let steps = plan::claim(&claim, &view, now);
        step::run(steps, &self.objects, &self.teller, now).await
    }

    fn waiting_pods(&self, claim: &Key) -> Vec<String> {
        let pods = self.users.of(claim, &self.frame.cache);
        let has_node = |pod: &Pod| {
            let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
            node.is_some_and(|node| !node.is_empty())
        };
        let waiting = pods.iter().filter(|pod| !is_over(pod) && !has_node(pod));
        waiting.map(|pod| name(&pod.metadata).to_owned()).collect()
    }

    async fn volume(&self, key: &Key) -> Result<(), ControlError> {
        let cache = &self.frame.cache;
        let Some(volume) = cache.get::<PersistentVolume>(key) else {
            return Ok(());
        };
        let claim = claim_ref(&volume).and_then(|reference| {
            let claim = cache.get::<PersistentVolumeClaim>(&referred(reference))?;
            (reference.uid.as_deref() == Some(uid(&claim.metadata))).then_some(claim)
        });
        let now = self.frame.now_unix_ms();
        let steps = plan::volume(&volume, claim.as_deref(), now);
        step::run(steps, &self.objects, &self.teller, now).await
    }
}

impl Reconciler for Binder {
    const NAME: &'static str = "persistent-volume-binder";

    fn watch(self: Arc<Self>, on: &Watching) {
        let shelf = self.shelf.clone();
        on.keys::<PersistentVolumeClaim>(move |change, _| {
            let named = change
                .states()
                .map(|claim| volume_name(claim))
                .filter(|name| !name.is_empty());
            let mut keys: Vec<Key> = named.map(|name| Key::new("", name)).collect();
            keys.extend(shelf.kept_for(&change.key));
            keys.push(change.key.clone());
            keys
        });
        let shelf = self.shelf.clone();
        on.keys::<PersistentVolume>(move |change, _| {
            let mut keys: Vec<Key> = change
                .states()
                .filter_map(|volume| claim_ref(volume))
                .map(referred)
                .collect();
            keys.extend(shelf.naming(&change.key.name));
            // A volume that can be had now is for whoever waits for one of its class.
            let was_free = change.before.as_deref().is_some_and(is_free);
            if let Some(volume) = change.after.as_deref().filter(|volume| is_free(volume) && !was_free) {
                let class = volume_class(volume);
                keys.extend(shelf.waiting(Some(class)));
                if class.is_empty() {
                    keys.extend(shelf.waiting(None));
                }
            }
            keys.push(change.key.clone());
            keys
        });
        let shelf = self.shelf.clone();
        on.keys::<StorageClass>(move |change, _| {
            let mut keys = shelf.waiting(Some(&change.key.name));
            if change.after.as_deref().is_some_and(is_default) {
                keys.extend(shelf.waiting(None));
            }
            keys
        });
        let queue = on.queue().clone();
        on.cache().subscribe::<Pod>(move |change, cache| {
            let Some(pod) = change.after.as_deref().filter(|_| change.before.is_none()) else {
                return;
            };
            for key in claims(pod) {
                let claim = cache.get::<PersistentVolumeClaim>(&key);
                if claim.is_some_and(|claim| is_waiting(&claim)) {
                    queue.add_after(key, SCHEDULING);
                }
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        if key.namespace.is_empty() {
            self.volume(key).await?;
        } else {
            self.claim(key).await?;
        }
        Ok(Next::OnChange)
    }
}
