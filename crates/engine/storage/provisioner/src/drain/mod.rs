//! The guard that makes `kubectl drain` wait while a node has the last good copy of a replicated volume.
//!
//! A drain only waits for evictions, so such a node gets a pod to evict, and admission refuses that eviction. The pod
//! is `Succeeded` before it is bound, so it never runs and needs no image. Unlike a PodDisruptionBudget, a leftover one
//! blocks nothing.
//!
//! A drain lists the pods once, right after its cordon. So the cordon itself creates a guard on a node with a replicated
//! volume. That one stays until a copy that was just lost, or a simultaneous drain, would be known.

pub(crate) mod admission;
mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Delete, Key, Kind, Reconciler, Requeue, Watches};
use engenho_volume_api::DRIVER;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::json;

use crate::cached::CachedVolume;
use crate::cluster::{Cluster, named};
use crate::install::NAMESPACE;

pub(crate) struct Guards(pub Arc<Cluster>);

/// Returns the controller's only key if `is_due`.
fn key_if(is_due: bool) -> Vec<Key> {
    Vec::from_iter(is_due.then(|| named(DRIVER)))
}

impl Guards {
    /// Returns the nodes that need a guard, by the key of its pod.
    fn desired(&self) -> BTreeMap<Key, String> {
        let cache = &self.0.cache;
        let readiness = |name: &str| plan::readiness(&*cache.get::<Node>(&named(name))?);
        let mut desired = BTreeMap::new();
        for volume in cache.all::<CachedVolume>() {
            for node in volume.replica_nodes() {
                if plan::is_awaited(&volume, node, readiness) {
                    desired.insert(Key::new(NAMESPACE, &plan::guard_name(node)), node.to_owned());
                }
            }
        }
        desired
    }

    /// Creates, finishes and binds a guard. Each step can be repeated after a failure.
    async fn place(&self, key: &Key, node: &str) -> Result<(), ControlError> {
        let Cluster { cache, objects, .. } = &*self.0;
        let stored = cache.get::<Pod>(key);
        if stored.as_ref().is_some_and(|pod| pod.index_value().is_some()) {
            return Ok(());
        }
        // Someone else's pod of this name makes the creation fail, and stays as it is.
        if !stored.is_some_and(|pod| plan::is_guard(&pod)) {
            let path = format!("/api/v1/namespaces/{NAMESPACE}/pods");
            objects.client().create(&path, &plan::guard(node, plan::KNOWN)).await?;
        }
        let finished = json!({"status": plan::finished()});
        objects.merge::<Pod>(key, "status", &finished).await?;
        objects
            .post_to::<Pod>(key, "binding", &plan::binding(node))
            .await
            .map(drop)
    }
}

impl Reconciler for Guards {
    const NAME: &'static str = "volume-drain-guard";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<CachedVolume>(|_, _| key_if(true));
        on.watches::<Node>(|change, _| {
            let readiness = |node: &Option<Arc<Node>>| node.as_deref().and_then(plan::readiness);
            key_if(readiness(&change.before) != readiness(&change.after))
        });
        on.watches::<Pod>(|change, _| key_if(change.states().any(|pod| plan::is_guard(pod))));
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let desired = self.desired();
        let mut surplus = self.0.cache.in_namespace::<Pod>(NAMESPACE);
        surplus.retain(|pod| plan::is_guard(pod) && !desired.contains_key(&Key::of(&**pod)));
        let now_ms = self.0.context.now_unix_ms();
        let settling_ms = surplus.iter().filter_map(|pod| plan::settling_ms(pod, now_ms)).min();
        let requeue = settling_ms.map_or(Requeue::OnChange, |ms| Requeue::After(Duration::from_millis(ms)));
        surplus.retain(|pod| plan::settling_ms(pod, now_ms).is_none());
        let mut errors = Vec::new();
        for (key, node) in &desired {
            errors.extend(self.place(key, node).await.err());
        }
        for pod in &surplus {
            let at_once = Delete {
                uid: pod.metadata.uid.as_deref(),
                grace_s: Some(0),
                ..Delete::default()
            };
            errors.extend(self.0.objects.delete::<Pod>(&Key::of(&**pod), &at_once).await.err());
        }
        ControlError::partial("Pods", desired.len() + surplus.len(), errors).map_or(Ok(requeue), Err)
    }
}
