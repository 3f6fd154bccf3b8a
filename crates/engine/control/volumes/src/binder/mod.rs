//! PV binder (upstream's PersistentVolume controller): binds PVCs to PVs and reclaims released PVs.
//!
//! Queue keys with a namespace are claims; keys without one are volumes.

mod bind;
mod matching;
mod plan;
#[cfg(test)]
mod properties;
#[cfg(test)]
pub(crate) mod testing;
mod volume_index;

pub(crate) use bind::reference;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use engenho_volume_api::{GROUP, Volume};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;

use self::volume_index::{VolumeIndex, is_free, is_waiting};
use crate::events::DedupRecorder;
use crate::step;
use crate::storage::{
    claim_class, claim_phase, claim_ref, default_class, is_default, name, referred, uid, volume_class, volume_name,
    waits_for_consumer,
};
use crate::users::{ClaimUsers, claims, is_terminated};

/// Delay before a claim reports that its Pod is still unscheduled. It equals upstream's resync period for pending
/// claims.
const SCHEDULING: Duration = Duration::from_secs(15);

/// Binds claims and volumes.
pub(crate) struct Binder {
    context: ControllerContext,
    objects: TypedClient,
    recorder: DedupRecorder,
    volume_index: Arc<VolumeIndex>,
    users: Arc<ClaimUsers>,
}

impl Binder {
    pub(crate) fn new(context: &ControllerContext, users: &Arc<ClaimUsers>) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
            recorder: DedupRecorder::new(context.recorder(Self::NAME)),
            volume_index: VolumeIndex::follow(&context.cache),
            users: users.clone(),
        }
    }

    async fn claim(&self, key: &Key) -> Result<(), ControlError> {
        let cache = &self.context.cache;
        let Some(claim) = cache.get::<PersistentVolumeClaim>(key) else {
            return Ok(());
        };
        let class = claim_class(&claim).filter(|name| !name.is_empty());
        let class = class.and_then(|name| cache.get::<StorageClass>(&Key::new("", name)));
        let is_delayed = class.as_deref().is_some_and(waits_for_consumer);
        let chosen = volume_name(&claim);
        cache.check_readable::<PersistentVolume>(&Key::new("", chosen))?;
        let named = (!chosen.is_empty()).then(|| cache.get::<PersistentVolume>(&Key::new("", chosen)));
        if matches!(named, Some(None)) && claim_phase(&claim) == "Bound" && self.gets_new_volume(&claim)? {
            return Ok(());
        }
        let reserved = if chosen.is_empty() {
            let best = |volumes: &[_]| matching::best(&claim, volumes, is_delayed).cloned();
            self.volume_index.reserve(&claim, cache, best)
        } else {
            None
        };
        let classes = if claim_class(&claim).is_none() {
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
        let now = self.context.now_unix_ms();
        let steps = plan::claim(&claim, &view, now);
        step::run(steps, &self.objects, &self.recorder, now).await
    }

    /// Returns whether a switch or a revert is replacing the claim's PersistentVolume. The new one triggers the next
    /// reconcile.
    fn gets_new_volume(&self, claim: &PersistentVolumeClaim) -> Result<bool, ControlError> {
        let prefix = storage_key::resource(GROUP, "volumeswitches");
        let switches = self.objects.client().listing(&prefix, |_| true)?;
        let is_switching = switches.objects.iter().any(|switch| {
            let phase = switch["status"]["phase"].as_str();
            switch["metadata"]["name"] == volume_name(claim) && matches!(phase, Some("Switching" | "RollingBack"))
        });
        if is_switching {
            return Ok(true);
        }
        let prefix = storage_key::resource(GROUP, "volumes");
        let mark = Volume::REPLACED_ANNOTATION;
        let volumes = self.objects.client().listing(&prefix, |_| true)?;
        Ok(volumes.objects.iter().any(|volume| {
            !volume["metadata"]["annotations"][mark].is_null() && volume["spec"]["claim"]["uid"] == uid(&claim.metadata)
        }))
    }

    fn waiting_pods(&self, claim: &Key) -> Vec<String> {
        let pods = self.users.of(claim, &self.context.cache);
        let has_node = |pod: &Pod| {
            let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
            node.is_some_and(|node| !node.is_empty())
        };
        let waiting = pods.iter().filter(|pod| !is_terminated(pod) && !has_node(pod));
        waiting.map(|pod| name(&pod.metadata).to_owned()).collect()
    }

    async fn volume(&self, key: &Key) -> Result<(), ControlError> {
        let cache = &self.context.cache;
        let Some(volume) = cache.get::<PersistentVolume>(key) else {
            return Ok(());
        };
        if let Some(reference) = claim_ref(&volume) {
            cache.check_readable::<PersistentVolumeClaim>(&referred(reference))?;
        }
        let claim = claim_ref(&volume).and_then(|reference| {
            let claim = cache.get::<PersistentVolumeClaim>(&referred(reference))?;
            (reference.uid.as_deref() == Some(uid(&claim.metadata))).then_some(claim)
        });
        let now = self.context.now_unix_ms();
        let steps = plan::volume(&volume, claim.as_deref(), now);
        step::run(steps, &self.objects, &self.recorder, now).await
    }
}

impl Reconciler for Binder {
    const NAME: &'static str = "persistent-volume-binder";

    fn watch(self: Arc<Self>, on: &Watches) {
        let volume_index = self.volume_index.clone();
        on.watches::<PersistentVolumeClaim>(move |change, _| {
            let named = change
                .states()
                .map(|claim| volume_name(claim))
                .filter(|name| !name.is_empty());
            let mut keys: Vec<Key> = named.map(|name| Key::new("", name)).collect();
            keys.extend(volume_index.kept_for(&change.key));
            keys.push(change.key.clone());
            keys
        });
        let volume_index = self.volume_index.clone();
        on.watches::<PersistentVolume>(move |change, _| {
            let mut keys: Vec<Key> = change
                .states()
                .filter_map(|volume| claim_ref(volume))
                .map(referred)
                .collect();
            keys.extend(volume_index.naming(&change.key.name));
            // A newly available volume may satisfy pending claims of its class.
            let was_free = change.before.as_deref().is_some_and(is_free);
            if let Some(volume) = change.after.as_deref().filter(|volume| is_free(volume) && !was_free) {
                let class = volume_class(volume);
                keys.extend(volume_index.waiting(Some(class)));
                if class.is_empty() {
                    keys.extend(volume_index.waiting(None));
                }
            }
            keys.push(change.key.clone());
            keys
        });
        let volume_index = self.volume_index.clone();
        on.watches::<StorageClass>(move |change, _| {
            let mut keys = volume_index.waiting(Some(&change.key.name));
            if change.after.as_deref().is_some_and(is_default) {
                keys.extend(volume_index.waiting(None));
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

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        if key.namespace.is_empty() {
            self.volume(key).await?;
        } else {
            self.claim(key).await?;
        }
        Ok(Requeue::OnChange)
    }
}
