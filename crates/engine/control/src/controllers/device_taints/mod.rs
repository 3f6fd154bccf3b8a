//! Device taint eviction controller: deletes the pods that use a device with a NoExecute taint, once their claim no
//! longer tolerates it.

mod plan;
mod pools;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, Change, ControlError, ControllerContext, Delete, EventRecorder, Key, Reconciler, Requeue, TypedClient,
    Watches,
};
use engenho_scheduler::resource_claims;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use parking_lot::Mutex;

use self::pools::Pools;

const REASON: &str = "DeviceTaintManagerEviction";
/// Longest wait before a delayed eviction is compared with the wall clock again.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Reconciles the pods that have `spec.resourceClaims`.
pub(super) struct DeviceTaintEviction {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    pools: Mutex<Pools>,
    /// The UIDs of the pods with a delayed eviction.
    planned: Mutex<BTreeMap<Key, Option<String>>>,
}

impl DeviceTaintEviction {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
            recorder: context.recorder(Self::NAME),
            pools: Mutex::default(),
            planned: Mutex::default(),
        }
    }

    /// Updates the index, and returns the pods to reconcile.
    fn claim_changed(&self, change: &Change<ResourceClaim>) -> Vec<Key> {
        if !self.pools.lock().claim_changed(change) {
            return Vec::new();
        }
        change.states().flat_map(|claim| consumers(claim)).collect()
    }

    /// Updates the index, and returns the pods to reconcile.
    fn slice_changed(&self, change: &Change<ResourceSlice>, cache: &Cache) -> Vec<Key> {
        let affected = self.pools.lock().slice_changed(change);
        let claims = affected.iter().filter_map(|key| cache.get::<ResourceClaim>(key));
        claims.flat_map(|claim| consumers(&claim)).collect()
    }

    /// Returns the pod's eviction time in Unix milliseconds, if any.
    fn eviction_time(&self, key: &Key, pod: &Pod) -> Option<u64> {
        let cache = &self.context.cache;
        let claims = plan::used_claims(pod, |name| cache.get::<ResourceClaim>(&Key::new(&key.namespace, name)));
        let pools = self.pools.lock();
        let devices = claims.iter().flat_map(|claim| plan::allocated(claim));
        devices
            .filter_map(|device| plan::eviction_time(device, pools.taints(device)))
            .min()
    }

    async fn evict(&self, key: &Key, pod: &Pod, now_unix_ms: u64) -> Result<(), ControlError> {
        let patch = plan::disruption_patch(pod, now_unix_ms);
        self.objects.strategic::<Pod>(key, "status", &patch).await?;
        self.recorder.normal(pod, REASON, "Marking for deletion");
        let how = Delete {
            uid: pod.metadata.uid.as_deref(),
            ..Delete::default()
        };
        self.objects.delete::<Pod>(key, &how).await
    }
}

/// Returns the pods that a claim is reserved for.
fn consumers(claim: &ResourceClaim) -> Vec<Key> {
    let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
    let pods = resource_claims::reserved_for(claim)
        .iter()
        .filter(|consumer| consumer.resource == "pods");
    pods.map(|consumer| Key::new(namespace, &consumer.name)).collect()
}

impl Reconciler for DeviceTaintEviction {
    const NAME: &'static str = "device-taint-eviction-controller";
    const WORKERS: usize = 8;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.subject::<Pod>().watches::<Pod>(|change, _| {
            let has_claims = change.states().any(|pod| !resource_claims::entries(pod).is_empty());
            Vec::from_iter(has_claims.then(|| change.key.clone()))
        });
        let for_claims = Arc::clone(&self);
        on.watches::<ResourceClaim>(move |change, _| for_claims.claim_changed(change));
        on.watches::<ResourceSlice>(move |change, cache| self.slice_changed(change, cache));
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let planned = self.planned.lock().remove(key);
        let pod = self.context.cache.get::<Pod>(key);
        let Some(pod) = pod.filter(|pod| pod.metadata.deletion_timestamp.is_none()) else {
            return Ok(Requeue::OnChange);
        };
        let Some(at) = self.eviction_time(key, &pod) else {
            if planned.as_ref() == Some(&pod.metadata.uid) {
                self.recorder.normal(&*pod, REASON, "Cancelling deletion");
            }
            return Ok(Requeue::OnChange);
        };
        let now = self.context.now_unix_ms();
        if at > now {
            self.planned.lock().insert(key.clone(), pod.metadata.uid.clone());
            return Ok(Requeue::After(Duration::from_millis(at - now).min(WAIT_MAX)));
        }
        match self.evict(key, &pod, now).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(Requeue::OnChange),
        }
    }
}
