//! Evicts Pods from nodes with a taint that they don't tolerate, or no longer.

mod plan;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, Change, ControlError, EventKind, Frame, Key, Next, Objects, Reconciler, Recorder, Watching,
};
use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod};
use parking_lot::Mutex;

use self::plan::Evicting;
use self::zones::{Member, Zones};
use crate::pods::{self, disruption, set_condition, status_patch};
use crate::{NODE_CONTROLLER, SETTLE_MS};

const REASON: &str = "TaintManagerEviction";

/// Evicts Pods.
pub(crate) struct TaintEviction {
    frame: Frame,
    objects: Objects,
    recorder: Recorder,
    nodes: Arc<Mutex<Nodes>>,
    /// Pods that are to go later.
    planned: Mutex<BTreeSet<Key>>,
    began_unix_ms: u64,
}

/// The nodes' taints, and how fast they count.
#[derive(Default)]
struct Nodes {
    taints: BTreeMap<Arc<str>, Arc<[Evicting]>>,
    zones: Zones,
}

impl Nodes {
    /// Takes in a node, and names the nodes whose Pods are worth a look.
    fn change(&mut self, name: &Arc<str>, node: Option<&Node>, now_unix_ms: u64) -> BTreeSet<Arc<str>> {
        let known = self.taints.remove(name);
        let taints = node.map(|node| plan::evicting(node, known.as_deref().unwrap_or_default(), now_unix_ms));
        let taints = taints.filter(|taints| !taints.is_empty());
        let silent_since = taints
            .iter()
            .flat_map(|taints| taints.iter())
            .filter(|taint| taint.is_silence());
        let silent_since = silent_since.map(|taint| taint.since).min();
        let member = node.map(|node| Member::of(node, silent_since));
        let mut look: BTreeSet<Arc<str>> = self.zones.change(name, member, now_unix_ms).into_iter().collect();
        if taints != known {
            look.insert(name.clone());
        }
        if let Some(taints) = taints {
            self.taints.insert(name.clone(), taints);
        }
        look
    }
}

impl TaintEviction {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(NODE_CONTROLLER),
            recorder: frame.recorder_as(Self::NAME, NODE_CONTROLLER),
            nodes: Arc::default(),
            planned: Mutex::default(),
            began_unix_ms: frame.now_unix_ms(),
        }
    }

    /// When the Pod has to go, Unix milliseconds.
    fn leaves_at(&self, pod: &Pod) -> Option<u64> {
        let nodes = self.nodes.lock();
        let name = pods::node_of(pod);
        let taints = nodes.taints.get(name)?;
        let at = plan::leaves_at(pod, taints, nodes.zones.counts_from(name))?;
        // What an earlier leader thought of a node may be long past: it is given the time to be corrected. Times are whole
        // seconds.
        let is_old = taints
            .iter()
            .any(|taint| taint.is_silence() && taint.since + 1000 < self.began_unix_ms);
        Some(if is_old {
            at.max(self.began_unix_ms + SETTLE_MS)
        } else {
            at
        })
    }

    fn tell(&self, key: &Key, what: &str) {
        let object = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Pod".into()),
            namespace: Some(key.namespace.to_string()),
            name: Some(key.name.to_string()),
            ..ObjectReference::default()
        };
        self.recorder
            .about(object, EventKind::Normal, REASON, format!("{what} Pod {key}"));
    }
}

/// Whether a change of a Pod changes when it has to go.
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

    fn watch(self: Arc<Self>, on: &Watching) {
        let nodes = self.nodes.clone();
        on.keys::<Pod>(move |change, _| {
            let is_on_tainted = |pod: &Arc<Pod>| nodes.lock().taints.contains_key(pods::node_of(pod));
            let is_worth = matters(change) && change.states().any(is_on_tainted);
            if is_worth { vec![change.key.clone()] } else { Vec::new() }
        });
        let (nodes, clock) = (self.nodes.clone(), self.frame.deps.clock.clone());
        on.keys::<Node>(move |change, cache: &Cache| {
            let look = nodes
                .lock()
                .change(&change.key.name, change.after.as_deref(), clock.unix_ms());
            look.iter()
                .flat_map(|node| cache.placed::<Pod>(node))
                .map(|pod| Key::of(&*pod))
                .collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let pod = self.frame.cache.get::<Pod>(key);
        let now = self.frame.now_unix_ms();
        let leaves = pod.as_ref().and_then(|pod| Some((pod, self.leaves_at(pod)?)));
        let Some((pod, at)) = leaves else {
            if self.planned.lock().remove(key) {
                self.tell(key, "Cancelling deletion of");
            }
            return Ok(Next::OnChange);
        };
        if pod.metadata.deletion_timestamp.is_some() {
            self.planned.lock().remove(key);
            return Ok(Next::OnChange);
        }
        if at > now {
            self.planned.lock().insert(key.clone());
            return Ok(Next::After(Duration::from_millis(at - now)));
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
        self.tell(key, "Marking for deletion");
        pods::delete(&self.objects, pod, None).await?;
        self.planned.lock().remove(key);
        Ok(Next::OnChange)
    }
}
