//! Device taint eviction controller: deletes the pods that use a device with a NoExecute taint, once their claim no
//! longer tolerates it. A taint comes from the device's ResourceSlice, or from a DeviceTaintRule.

mod plan;
mod pools;
mod rule_status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, Change, ControlError, ControllerContext, Delete, EventRecorder, Key, Manager, Reconciler, Requeue,
    TypedClient, Watches,
};
use engenho_features::Feature;
use engenho_scheduler::resource_claims;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{DeviceTaintRule, ResourceClaim, ResourceSlice};
use parking_lot::Mutex;

use self::pools::Pools;
use self::rule_status::{EvictionCounts, RuleStatus};

const REASON: &str = "DeviceTaintManagerEviction";
/// Longest wait before a delayed eviction is compared with the wall clock again.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Adds the controllers of device taints that the feature gates enable.
pub(super) fn add(manager: &mut Manager) {
    let context = manager.context().clone();
    let features = context.deps.api.features();
    if !features.enabled(Feature::DRADeviceTaints) {
        return;
    }
    let counts = features.enabled(Feature::DRADeviceTaintRules).then(Arc::default);
    manager.add_reconciler(DeviceTaintEviction::new(&context, counts.clone()));
    if let Some(counts) = counts {
        manager.add_reconciler(RuleStatus::new(&context, counts));
    }
}

/// Reconciles the pods that have `spec.resourceClaims`.
struct DeviceTaintEviction {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    pools: Mutex<Pools>,
    /// The UIDs of the pods with a delayed eviction.
    planned: Mutex<BTreeMap<Key, Option<String>>>,
    /// `None` if the cluster has no DeviceTaintRules.
    counts: Option<Arc<EvictionCounts>>,
}

impl DeviceTaintEviction {
    fn new(context: &ControllerContext, counts: Option<Arc<EvictionCounts>>) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
            recorder: context.recorder(Self::NAME),
            pools: Mutex::default(),
            planned: Mutex::default(),
            counts,
        }
    }

    /// Returns the rules that apply to any of the claims, with the effect NoExecute.
    fn rules_of<'a>(&self, claims: impl Iterator<Item = &'a Arc<ResourceClaim>>) -> Vec<Arc<DeviceTaintRule>> {
        if self.counts.is_none() {
            return Vec::new();
        }
        let claims = Vec::from_iter(claims);
        let mut rules = self.context.cache.all::<DeviceTaintRule>();
        rules.retain(|rule| claims.iter().any(|claim| plan::threatens(rule, claim)));
        rules
    }

    /// Updates the index, and returns the pods to reconcile.
    fn claim_changed(&self, change: &Change<ResourceClaim>) -> Vec<Key> {
        let is_tainted = self.pools.lock().claim_changed(change);
        if !is_tainted && self.rules_of(change.states()).is_empty() {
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

    /// Returns the pod's eviction time in Unix milliseconds, if any, and the rules that it does not tolerate for ever.
    fn eviction(&self, key: &Key, pod: &Pod) -> Option<(u64, Vec<Arc<DeviceTaintRule>>)> {
        let claims = used_claims(&self.context.cache, key, pod);
        let (times, rules): (Vec<u64>, Vec<_>) = self
            .rules_of(claims.iter())
            .into_iter()
            .filter_map(|rule| Some((plan::rule_eviction_time(&rule, &claims)?, rule)))
            .unzip();
        let pools = self.pools.lock();
        let devices = claims.iter().flat_map(|claim| plan::allocated(claim));
        let of_slices = devices.filter_map(|device| plan::eviction_time(device, pools.taints(device)));
        Some((of_slices.chain(times).min()?, rules))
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

fn used_claims(cache: &Cache, key: &Key, pod: &Pod) -> Vec<Arc<ResourceClaim>> {
    plan::used_claims(pod, |name| cache.get::<ResourceClaim>(&Key::new(&key.namespace, name)))
}

/// Returns the pods to reconcile after a change of a rule.
fn rule_changed(change: &Change<DeviceTaintRule>, cache: &Cache) -> Vec<Key> {
    if change.before.as_ref().map(|rule| &rule.spec) == change.after.as_ref().map(|rule| &rule.spec) {
        return Vec::new();
    }
    let mut claims = cache.all::<ResourceClaim>();
    claims.retain(|claim| change.states().any(|rule| plan::threatens(rule, claim)));
    claims.iter().flat_map(|claim| consumers(claim)).collect()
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
        if self.counts.is_some() {
            on.watches::<DeviceTaintRule>(rule_changed);
        }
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
        let Some((at, rules)) = self.eviction(key, &pod) else {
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
            Ok(()) => self.counts.iter().for_each(|counts| counts.add(&rules)),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
        Ok(Requeue::OnChange)
    }
}
