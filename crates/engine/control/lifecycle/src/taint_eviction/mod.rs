//! Taint eviction controller: deletes Pods that do not tolerate a NoExecute taint of their node, or whose toleration
//! has expired.

mod plan;
pub(crate) mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, Change, ControlError, ControllerContext, EventKind, EventRecorder, Key, Reconciler, Requeue, TypedClient,
    Watches,
};
use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod};
use parking_lot::Mutex;

use self::plan::NoExecuteTaint;
use self::zones::{ZoneNode, Zones};
use crate::pods::{self, disruption, set_condition, status_patch};
use crate::{FAILOVER_GRACE_MS, NODE_CONTROLLER};

const REASON: &str = "TaintManagerEviction";

/// The taint eviction controller.
pub(crate) struct TaintEviction {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    nodes: Arc<Mutex<Nodes>>,
    /// Pods with a pending, delayed eviction.
    planned: Mutex<BTreeSet<Key>>,
    began_unix_ms: u64,
}

/// The NoExecute taints of all nodes, and the eviction rate limits of their zones.
#[derive(Default)]
struct Nodes {
    taints: BTreeMap<Arc<str>, Arc<[NoExecuteTaint]>>,
    zones: Zones,
}

impl Nodes {
    /// Applies a Node change, and returns the nodes whose Pods must be requeued.
    fn change(&mut self, name: &Arc<str>, node: Option<&Node>, now_unix_ms: u64) -> BTreeSet<Arc<str>> {
        let known = self.taints.remove(name);
        let taints = node.map(|node| plan::evicting(node, known.as_deref().unwrap_or_default(), now_unix_ms));
        let taints = taints.filter(|taints| !taints.is_empty());
        let tainted_since = taints
            .iter()
            .flat_map(|taints| taints.iter())
            .filter(|taint| taint.is_condition_taint());
        let tainted_since = tainted_since.map(|taint| taint.since).min();
        let member = node.map(|node| ZoneNode::of(node, tainted_since));
        let mut affected: BTreeSet<Arc<str>> = self.zones.change(name, member, now_unix_ms).into_iter().collect();
        if taints != known {
            affected.insert(name.clone());
        }
        if let Some(taints) = taints {
            self.taints.insert(name.clone(), taints);
        }
        affected
    }
}

impl TaintEviction {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(NODE_CONTROLLER),
            recorder: context.recorder_as(Self::NAME, NODE_CONTROLLER),
            nodes: Arc::default(),
            planned: Mutex::default(),
            began_unix_ms: context.now_unix_ms(),
        }
    }

    /// Returns the Pod's eviction time in Unix milliseconds, if any.
    fn eviction_time(&self, pod: &Pod) -> Option<u64> {
        let nodes = self.nodes.lock();
        let name = pods::node_of(pod);
        let taints = nodes.taints.get(name)?;
        let at = plan::eviction_time(pod, taints, nodes.zones.counts_from(name))?;
        // A taint set by an earlier leader may be stale, so allow time for its removal. The 1000 ms cover the
        // truncation of timestamps to seconds.
        let is_old = taints
            .iter()
            .any(|taint| taint.is_condition_taint() && taint.since + 1000 < self.began_unix_ms);
        Some(if is_old {
            at.max(self.began_unix_ms + FAILOVER_GRACE_MS)
        } else {
            at
        })
    }

    fn record_event(&self, key: &Key, what: &str) {
        let object = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Pod".into()),
            namespace: Some(key.namespace.to_string()),
            name: Some(key.name.to_string()),
            ..ObjectReference::default()
        };
        self.recorder
            .record(object, EventKind::Normal, REASON, format!("{what} Pod {key}"));
    }
}

/// Returns whether a Pod change can affect its eviction time.
fn matters(change: &Change<Pod>) -> bool {
    let (Some(before), Some(after)) = (&change.before, &change.after) else {
        return true;
    };
    let tolerations = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.tolerations.clone());
    pods::node_of(before) != pods::node_of(after) || tolerations(before) != tolerations(after)
}

impl Reconciler for TaintEviction {
    const NAME: &'static str = "taint-eviction-controller";
    const WORKERS: usize = 8;

    fn watch(self: Arc<Self>, on: &Watches) {
        let nodes = self.nodes.clone();
        on.watches::<Pod>(move |change, _| {
            let is_on_tainted = |pod: &Arc<Pod>| nodes.lock().taints.contains_key(pods::node_of(pod));
            let is_worth = matters(change) && change.states().any(is_on_tainted);
            if is_worth { vec![change.key.clone()] } else { Vec::new() }
        });
        let (nodes, clock) = (self.nodes.clone(), self.context.deps.clock.clone());
        on.watches::<Node>(move |change, cache: &Cache| {
            let affected = nodes
                .lock()
                .change(&change.key.name, change.after.as_deref(), clock.unix_ms());
            affected
                .iter()
                .flat_map(|node| cache.by_index::<Pod>(node))
                .map(|pod| Key::of(&*pod))
                .collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let pod = self.context.cache.get::<Pod>(key);
        let now = self.context.now_unix_ms();
        let leaves = pod.as_ref().and_then(|pod| Some((pod, self.eviction_time(pod)?)));
        let Some((pod, at)) = leaves else {
            if self.planned.lock().remove(key) {
                self.record_event(key, "Cancelling deletion of");
            }
            return Ok(Requeue::OnChange);
        };
        if pod.metadata.deletion_timestamp.is_some() {
            self.planned.lock().remove(key);
            return Ok(Requeue::OnChange);
        }
        if at > now {
            self.planned.lock().insert(key.clone());
            return Ok(Requeue::After(Duration::from_millis(at - now)));
        }
        let patch = status_patch(pod, |status| {
            let condition = disruption(
                "DeletionByTaintManager",
                "Taint manager: deleting due to NoExecute taint",
            );
            set_condition(pod, status, condition, now);
        });
        if let Some(patch) = patch {
            pods::patch_status(&self.objects, pod, &patch).await?;
        }
        self.record_event(key, "Marking for deletion");
        pods::delete(&self.objects, pod, None).await?;
        self.planned.lock().remove(key);
        Ok(Requeue::OnChange)
    }
}
