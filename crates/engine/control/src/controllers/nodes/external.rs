//! Liveness and condition taints of the Nodes that are no member's, such as fake nodes and those of virtual kubelets.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::nodes::{FAKE_LABEL, LEASE_NAMESPACE};
use engenho_controller_runtime::{
    ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches, times,
};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, NodeCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{metadata, taints};

/// Time without a heartbeat after which a Node's state is unknown (upstream's default).
const SILENCE_MAX: Duration = Duration::from_secs(50);

/// A Node's `Ready` condition and the renewal of its Lease. Any change counts, so the owner's clock does not matter.
type Heartbeat = (NodeCondition, Option<MicroTime>);

/// Marks silent external Nodes as unknown, and keeps their taints in line with their conditions.
pub(crate) struct ExternalNodes {
    context: ControllerContext,
    objects: TypedClient,
    /// Each Node's last heartbeat, and when this leader first saw it.
    heard: Mutex<HashMap<Key, (Heartbeat, Instant)>>,
}

impl ExternalNodes {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client("node-controller"),
            heard: Mutex::default(),
        }
    }

    /// Returns the time left for the next heartbeat, or `None` if none is awaited.
    fn time_left(&self, key: &Key, node: &Node) -> Option<Duration> {
        let ready = conditions(node).iter().find(|condition| condition.type_ == "Ready")?;
        let lease = self.context.cache.get::<Lease>(&Key::new(LEASE_NAMESPACE, &key.name));
        let beat = (ready.clone(), lease.and_then(|it| it.spec.as_ref()?.renew_time.clone()));
        let mut heard = self.heard.lock();
        let since = match heard.get(key) {
            Some((last, since)) if *last == beat => *since,
            _ => Instant::now(),
        };
        heard.insert(key.clone(), (beat, since));
        (ready.status != "Unknown" && !has_label(node, FAKE_LABEL)).then(|| SILENCE_MAX.saturating_sub(since.elapsed()))
    }

    /// Patches the Node unless it has changed. A conflicting write requeues it.
    async fn patch(&self, node: &Node, subresource: &str, mut patch: Value) -> Result<Requeue, ControlError> {
        patch["metadata"] = json!({"resourceVersion": node.metadata.resource_version});
        match self.objects.merge::<Node>(&Key::of(node), subresource, &patch).await {
            Err(error) if !error.is_conflict() && !error.is_not_found() => Err(error),
            _ => Ok(Requeue::OnChange),
        }
    }
}

fn has_label(node: &Node, label: &str) -> bool {
    node.metadata.labels.as_ref().is_some_and(|it| it.contains_key(label))
}

fn is_external(node: &Node) -> bool {
    !has_label(node, metadata::MEMBER)
}

fn conditions(node: &Node) -> &[NodeCondition] {
    let status = node.status.as_ref();
    status.and_then(|it| it.conditions.as_deref()).unwrap_or_default()
}

/// Returns the conditions of a Node whose owner has gone silent.
fn unknown(node: &Node, now_unix_ms: u64) -> Vec<Value> {
    let of = |condition: &NodeCondition| match condition.type_.as_str() {
        "Ready" | "MemoryPressure" | "DiskPressure" | "PIDPressure" => json!({
            "type": condition.type_,
            "status": "Unknown",
            "reason": "NodeStatusUnknown",
            "message": "Kubelet stopped posting node status.",
            "lastHeartbeatTime": condition.last_heartbeat_time,
            "lastTransitionTime": times::text(now_unix_ms),
        }),
        _ => json!(condition),
    };
    conditions(node).iter().map(of).collect()
}

impl Reconciler for ExternalNodes {
    const NAME: &'static str = "external-nodes";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Node>(|change, _| {
            let is_due = change.before.iter().chain(&change.after).any(|node| is_external(node));
            Vec::from_iter(is_due.then(|| change.key.clone()))
        });
        on.watches::<Lease>(|change, _| {
            let is_due = &*change.key.namespace == LEASE_NAMESPACE;
            Vec::from_iter(is_due.then(|| Key::new("", &change.key.name)))
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(node) = self.context.cache.get::<Node>(key).filter(|node| is_external(node)) else {
            self.heard.lock().remove(key);
            return Ok(Requeue::OnChange);
        };
        let now_unix_ms = self.context.now_unix_ms();
        let (subresource, patch) = match (
            self.time_left(key, &node),
            taints::of_external(&json!(*node), now_unix_ms),
        ) {
            (Some(Duration::ZERO), _) => ("status", json!({"status": {"conditions": unknown(&node, now_unix_ms)}})),
            (_, Some(taints)) => ("", json!({"spec": {"taints": taints}})),
            (time_left, None) => return Ok(time_left.map_or(Requeue::OnChange, Requeue::After)),
        };
        // A Node that existed before its member joined has no label yet.
        let members = self.context.deps.members.nodes();
        if members.iter().any(|member| member.name == *key.name) {
            return Ok(Requeue::OnChange);
        }
        self.patch(&node, subresource, patch).await
    }
}
