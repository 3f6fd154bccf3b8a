//! The `EvictionInProgress` condition of DeviceTaintRules: the progress of an eviction, or its dry run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches, WorkQueue, times,
};
use engenho_scheduler::resource_claims;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{DeviceTaintRule, ResourceClaim, ResourceSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use parking_lot::Mutex;

use super::plan::{self, NO_EXECUTE};
use super::{DeviceTaintEviction, consumers, used_claims};

const CONDITION: &str = "EvictionInProgress";
/// The effect of a rule that only reports what it would evict.
const DRY_RUN: &str = "None";
const COMPLETED: &str = "Completed";
/// Delay between a change of a pod or claim and the status that shows it. It batches the writes of an eviction.
const STATUS_DELAY: Duration = Duration::from_secs(10);

/// The number of pods that this leader has evicted, by the UID of the rule.
#[derive(Default)]
pub(super) struct EvictionCounts(Mutex<BTreeMap<Option<String>, usize>>);

impl EvictionCounts {
    /// Counts one pod for each of the rules.
    pub(super) fn add(&self, rules: &[Arc<DeviceTaintRule>]) {
        let mut counts = self.0.lock();
        for rule in rules {
            *counts.entry(rule.metadata.uid.clone()).or_default() += 1;
        }
    }
}

/// The counts of a rule's selection and evictions.
#[derive(Debug, Default, Clone, Copy)]
struct Tally {
    published_devices: usize,
    allocated_devices: usize,
    /// The running pods that do not tolerate the taint for ever, and their namespaces.
    pods: usize,
    namespaces: usize,
    evicted: usize,
}

/// Reconciles the status of DeviceTaintRules.
pub(super) struct RuleStatus {
    context: ControllerContext,
    objects: TypedClient,
    counts: Arc<EvictionCounts>,
}

impl RuleStatus {
    pub(super) fn new(context: &ControllerContext, counts: Arc<EvictionCounts>) -> Self {
        Self {
            context: context.clone(),
            objects: context.client_as(Self::NAME, DeviceTaintEviction::NAME),
            counts,
        }
    }

    fn tally(&self, rule: &DeviceTaintRule) -> Tally {
        let cache = &self.context.cache;
        let mut tally = Tally {
            evicted: self.counts.0.lock().get(&rule.metadata.uid).copied().unwrap_or(0),
            ..Tally::default()
        };
        if rule.spec.taint.effect == DRY_RUN {
            tally.published_devices = published_devices(rule, &cache.all::<ResourceSlice>());
        }
        let mut pods = BTreeSet::new();
        for claim in cache.all::<ResourceClaim>() {
            let devices = plan::allocated(&claim).iter();
            let selected = devices.filter(|device| plan::selects(rule, device)).count();
            tally.allocated_devices += selected;
            if selected > 0 {
                pods.extend(consumers(&claim));
            }
        }
        pods.retain(|key| {
            let pod = cache.get::<Pod>(key);
            pod.filter(|pod| pod.metadata.deletion_timestamp.is_none())
                .is_some_and(|pod| plan::rule_eviction_time(rule, &used_claims(cache, key, &pod)).is_some())
        });
        let mut namespaces = Vec::from_iter(pods.iter().map(|key| &key.namespace));
        namespaces.dedup();
        tally.pods = pods.len();
        tally.namespaces = namespaces.len();
        tally
    }
}

/// Counts the devices that a rule selects in the newest generation of each pool.
fn published_devices(rule: &DeviceTaintRule, slices: &[Arc<ResourceSlice>]) -> usize {
    let mut pools: BTreeMap<(&str, &str), (i64, usize)> = BTreeMap::new();
    for spec in slices.iter().map(|slice| &slice.spec) {
        let (newest, count) = pools.entry((&spec.driver, &spec.pool.name)).or_default();
        if spec.pool.generation > *newest {
            *newest = spec.pool.generation;
            *count = 0;
        }
        if spec.pool.generation == *newest {
            let devices = spec.devices.iter().flatten();
            *count += devices
                .filter(|device| resource_claims::rule_selects(rule, &spec.driver, &spec.pool.name, &device.name))
                .count();
        }
    }
    pools.values().map(|(_, count)| count).sum()
}

/// Returns the rule's condition, if it is about the current spec.
fn current_condition(rule: &DeviceTaintRule) -> Option<&Condition> {
    let mut conditions = rule.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|have| have.type_ == CONDITION && have.observed_generation == rule.metadata.generation)
}

fn counted(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

/// Returns the status, reason and message of the condition, in upstream's words.
fn describe(effect: &str, tally: Tally) -> (&'static str, &'static str, String) {
    let namespaces = counted(tally.namespaces, "namespace", "different namespaces");
    let (status, reason, mut message) = match effect {
        NO_EXECUTE if tally.pods > 0 => {
            let pods = counted(tally.pods, "pod needs", "pods need");
            (
                "True",
                "PodsPendingEviction",
                format!("{pods} to be evicted in {namespaces}."),
            )
        }
        NO_EXECUTE if tally.evicted > 0 => ("False", COMPLETED, String::new()),
        NO_EXECUTE => ("False", "NotStarted", String::new()),
        DRY_RUN => {
            let message = format!(
                "{} selected. {} selected. {} would be evicted in {namespaces} if the effect was NoExecute. This \
                 information will not be updated again. Recreate the DeviceTaintRule to trigger an update.",
                counted(tally.published_devices, "published device", "published devices"),
                counted(tally.allocated_devices, "allocated device", "allocated devices"),
                counted(tally.pods, "pod", "pods"),
            );
            ("False", "NoEffect", message)
        }
        _ => (
            "False",
            "OtherEffect",
            "Eviction only happens for the NoExecute effect.".to_owned(),
        ),
    };
    if tally.evicted > 0 {
        let pods = counted(tally.evicted, "pod", "pods");
        message = format!("{message} {pods} evicted since starting the controller.");
    }
    (status, reason, message.trim_start().to_owned())
}

/// Enqueues the rules that evict, after [`STATUS_DELAY`].
fn refresh_later(queue: &WorkQueue, cache: &Cache) {
    for rule in cache.all::<DeviceTaintRule>() {
        if rule.spec.taint.effect == NO_EXECUTE {
            queue.add_after(Key::of(&*rule), STATUS_DELAY);
        }
    }
}

impl Reconciler for RuleStatus {
    const NAME: &'static str = "device-taint-rule-status-controller";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.subject::<DeviceTaintRule>().reads::<ResourceSlice>();
        on.watches::<DeviceTaintRule>(move |change, _| {
            let [before, after] = [&change.before, &change.after]
                .map(|rule| rule.as_ref().map(|rule| (&rule.metadata.uid, rule.metadata.generation)));
            if let Some((uid, _)) = before
                && after.is_none_or(|(now, _)| now != uid)
            {
                self.counts.0.lock().remove(uid);
            }
            Vec::from_iter((before != after).then(|| change.key.clone()))
        });
        let queue = on.queue().clone();
        on.cache()
            .subscribe::<ResourceClaim>(move |_, cache| refresh_later(&queue, cache));
        let queue = on.queue().clone();
        on.cache().subscribe::<Pod>(move |change, cache| {
            if change.states().any(|pod| !resource_claims::entries(pod).is_empty()) {
                refresh_later(&queue, cache);
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(rule) = self.context.cache.get::<DeviceTaintRule>(key) else {
            return Ok(Requeue::OnChange);
        };
        let effect = rule.spec.taint.effect.as_str();
        let current = current_condition(&rule);
        if current.is_some() && effect != NO_EXECUTE {
            return Ok(Requeue::OnChange);
        }
        let tally = self.tally(&rule);
        let (status, reason, message) = describe(effect, tally);
        // A new leader has counted nothing yet, and keeps its predecessor's result.
        let has_no_news = tally.pods == 0 && tally.evicted == 0;
        if current.is_some_and(|have| {
            (have.reason == reason && have.message == message) || (have.reason == COMPLETED && has_no_news)
        }) {
            return Ok(Requeue::OnChange);
        }
        let mut changed = DeviceTaintRule::clone(&rule);
        let conditions = changed
            .status
            .get_or_insert_default()
            .conditions
            .get_or_insert_default();
        conditions.retain(|have| have.type_ != CONDITION);
        conditions.push(Condition {
            type_: CONDITION.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message,
            observed_generation: rule.metadata.generation,
            last_transition_time: times::typed(self.context.now_unix_ms()),
        });
        self.objects.set_status(&changed).await?;
        Ok(Requeue::OnChange)
    }
}
