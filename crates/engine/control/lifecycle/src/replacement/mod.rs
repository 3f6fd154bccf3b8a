//! Planned replacement of a pod, for a drain or a rebalancing, which ask for it with the annotation [`REPLACE`].
//!
//! A pod that surges leaves its ReplicaSet, which creates another. Once that is available, the pod leaves its Services,
//! and is then evicted within its budget. All state is on the pod, so any leader continues.

pub(crate) mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::maintenance::{DRAINED, RETIRING, has};
use engenho_controller_runtime::{
    ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches, controller_of,
};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use serde_json::Value;

pub use self::plan::{DELETE, EVICT, REPLACE, SURGE, can_surge, is_being_replaced, workload_of};
use self::plan::{Step, View};
use crate::pods;

/// Interval between checks of a pod that waits for its replacement or its budget.
const WAITING: Duration = Duration::from_millis(500);
/// The same after a refused eviction outside a drain. Anyone who may patch a pod can ask for that.
const REFUSED: Duration = Duration::from_secs(10);

pub(crate) struct PodReplacement {
    context: ControllerContext,
    objects: TypedClient,
    /// The pods that are being replaced. The cache does not list a released pod under its ReplicaSet.
    replaced: Arc<Mutex<BTreeSet<Key>>>,
}

impl PodReplacement {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.privileged_client(Self::NAME),
            replaced: Arc::default(),
        }
    }

    fn siblings(&self, pod: &Pod) -> Vec<Arc<Pod>> {
        let Some(owner) = workload_of(pod) else {
            return Vec::new();
        };
        let cache = &self.context.cache;
        let replaced = self.replaced.lock().clone();
        let released = replaced.iter().filter_map(|key| cache.get::<Pod>(key)).filter(|other| {
            controller_of(&other.metadata).is_none() && workload_of(other).is_some_and(|it| it.uid == owner.uid)
        });
        let all = cache.owned::<Pod>(&owner.uid).into_iter().chain(released);
        all.filter(|other| other.metadata.uid != pod.metadata.uid).collect()
    }

    async fn patch(&self, key: &Key, patch: &Value) -> Result<Requeue, ControlError> {
        self.objects.merge::<Pod>(key, "", patch).await?;
        Ok(Requeue::OnChange)
    }
}

impl Reconciler for PodReplacement {
    const NAME: &'static str = "pod-replacement";
    // A pod's release must see those of its siblings.
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.reads::<ReplicaSet>().reads::<Deployment>().reads::<Node>();
        let replaced = Arc::clone(&self.replaced);
        on.watches::<Pod>(move |change, _| {
            if !change.after.as_deref().is_some_and(is_being_replaced) {
                replaced.lock().remove(&change.key);
                return Vec::new();
            }
            replaced.lock().insert(change.key.clone());
            vec![change.key.clone()]
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let Some(pod) = cache.get::<Pod>(key) else {
            return Ok(Requeue::OnChange);
        };
        let set = workload_of(&pod).and_then(|owner| pods::resolve::<ReplicaSet>(cache, &key.namespace, owner));
        let deployment = set.as_ref().and_then(|set| controller_of(&set.metadata));
        let deployment = deployment.and_then(|owner| pods::resolve::<Deployment>(cache, &key.namespace, owner));
        let now_unix_ms = self.context.now_unix_ms();
        let node = cache.get::<Node>(&Key::new("", pods::node_of(&pod)));
        let is_on_drained_node = node.is_some_and(|node| has(&node.metadata.annotations, DRAINED));
        let step = View {
            pod: &pod,
            set: set.as_deref(),
            deployment: deployment.as_deref(),
            siblings: &self.siblings(&pod),
            is_on_drained_node,
            now_unix_ms,
        }
        .next();
        match step {
            Step::Nothing => Ok(Requeue::OnChange),
            Step::Wait => Ok(Requeue::After(WAITING)),
            Step::WaitMs(ms) => Ok(Requeue::After(Duration::from_millis(ms))),
            Step::Release(available) => {
                let patch = plan::release_patch(&pod, &plan::awaiting(available));
                self.patch(key, &patch).await
            }
            Step::Restore => self.patch(key, &plan::restore_patch(&pod, set.as_deref())).await,
            Step::Retire | Step::Evict if !pods::evict(&self.objects, &pod, true).await? => {
                if has(&pod.metadata.annotations, RETIRING) {
                    self.patch(key, &plan::retiring_patch(&pod, None)).await?;
                }
                Ok(Requeue::After(if is_on_drained_node { WAITING } else { REFUSED }))
            }
            Step::Retire => self.patch(key, &plan::retiring_patch(&pod, Some(now_unix_ms))).await,
            Step::Delete => {
                pods::keep_empty_dirs(&self.objects, &pod, "Replaced").await?;
                pods::delete(&self.objects, &pod, None).await?;
                Ok(Requeue::OnChange)
            }
            Step::Evict => {
                pods::keep_empty_dirs(&self.objects, &pod, "Replaced").await?;
                pods::evict(&self.objects, &pod, false).await?;
                Ok(Requeue::After(WAITING))
            }
        }
    }
}
