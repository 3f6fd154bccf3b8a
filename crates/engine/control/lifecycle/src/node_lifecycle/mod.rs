//! Node lifecycle controller: marks the Pods of a NotReady node as not ready, which removes them from Service
//! endpoints.
//!
//! Node conditions and taints are derived from cluster membership by the node controller in `engenho-control`.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches, times,
};
use k8s_openapi::api::core::v1::{Node, Pod};

use self::plan::has_lost_pods;
use crate::pods::{self, is_ready};
use crate::{FAILOVER_GRACE_MS, NODE_CONTROLLER};

/// Marks the Pods of NotReady nodes as not ready, and records Node Events.
pub(crate) struct NodeLifecycle {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    began_unix_ms: u64,
}

impl NodeLifecycle {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(NODE_CONTROLLER),
            recorder: context.recorder(NODE_CONTROLLER),
            began_unix_ms: context.now_unix_ms(),
        }
    }

    async fn mark(&self, pod: &Pod) -> Result<(), ControlError> {
        if let Some(patch) = plan::not_ready(pod, self.context.now_unix_ms()) {
            pods::patch_status(&self.objects, pod, &patch).await?;
            self.recorder.warning(pod, "NodeNotReady", "Node is not ready");
        }
        Ok(())
    }
}

impl Reconciler for NodeLifecycle {
    const NAME: &'static str = NODE_CONTROLLER;

    fn watch(self: Arc<Self>, on: &Watches) {
        let (recorder, began, queue) = (self.recorder.clone(), self.began_unix_ms, on.queue().clone());
        on.watches::<Node>(move |change, _| {
            let name = &change.key.name;
            match (&change.before, &change.after) {
                (None, Some(node)) => {
                    let created = node.metadata.creation_timestamp.as_ref().map_or(0, times::unix_ms);
                    // Timestamps are truncated to seconds.
                    if created + 1000 > began {
                        let text = format!("Node {name} event: Registered Node {name} in Controller");
                        recorder.normal(&**node, "RegisteredNode", text);
                    }
                    if !is_ready(node) {
                        // A condition set by an earlier leader may be stale.
                        queue.add_after(change.key.clone(), Duration::from_millis(FAILOVER_GRACE_MS));
                    }
                }
                (Some(node), None) => {
                    let text = format!("Node {name} event: Removing Node {name} from Controller");
                    recorder.normal(&**node, "RemovingNode", text);
                }
                (Some(before), Some(after)) => {
                    if is_ready(before) && !is_ready(after) {
                        let text = format!("Node {name} status is now: NodeNotReady");
                        recorder.normal(&**after, "NodeNotReady", text);
                    }
                    if !has_lost_pods(before) && has_lost_pods(after) {
                        return vec![change.key.clone()];
                    }
                }
                _ => {}
            }
            Vec::new()
        });
        on.watches::<Pod>(|change, cache| {
            let (Some(before), Some(after)) = (&change.before, &change.after) else {
                return Vec::new();
            };
            let node = pods::node_of(after);
            if node.is_empty() || node == pods::node_of(before) {
                return Vec::new();
            }
            let is_not_ready = cache
                .get::<Node>(&Key::new("", node))
                .is_some_and(|node| has_lost_pods(&node));
            if is_not_ready {
                vec![change.key.clone()]
            } else {
                Vec::new()
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let is_not_ready = |name: &str| {
            cache
                .get::<Node>(&Key::new("", name))
                .is_some_and(|node| has_lost_pods(&node))
        };
        if key.namespace.is_empty() {
            let on_it = if is_not_ready(&key.name) {
                cache.by_index::<Pod>(&key.name)
            } else {
                Vec::new()
            };
            pods::each(
                "pods on a NotReady node",
                on_it,
                |pod| async move { self.mark(&pod).await },
            )
            .await?;
        } else if let Some(pod) = cache.get::<Pod>(key).filter(|pod| is_not_ready(pods::node_of(pod))) {
            self.mark(&pod).await?;
        }
        Ok(Requeue::OnChange)
    }
}
