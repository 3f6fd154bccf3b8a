//! What a node's silence means for its Pods: they are not ready any more, and Services leave them out.
//!
//! Conditions and taints of Nodes come from the members of the cluster; see the controllers of nodes in engenho-control.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Frame, Key, Next, Objects, Reconciler, Recorder, Watching, times};
use k8s_openapi::api::core::v1::{Node, Pod};

use crate::pods::{self, is_ready};
use crate::{NODE_CONTROLLER, SETTLE_MS};

/// Marks the Pods of silent nodes.
pub(crate) struct NodeLifecycle {
    frame: Frame,
    objects: Objects,
    recorder: Recorder,
    began_unix_ms: u64,
}

impl NodeLifecycle {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(NODE_CONTROLLER),
            recorder: frame.recorder(NODE_CONTROLLER),
            began_unix_ms: frame.now_unix_ms(),
        }
    }

    async fn mark(&self, pod: &Pod) -> Result<(), ControlError> {
        if let Some(patch) = plan::not_ready(pod, self.frame.now_unix_ms()) {
            pods::patch_status(&self.objects, pod, &patch).await?;
            self.recorder.warning(pod, "NodeNotReady", "Node is not ready");
        }
        Ok(())
    }
}

impl Reconciler for NodeLifecycle {
    const NAME: &'static str = NODE_CONTROLLER;

    fn watch(self: Arc<Self>, on: &Watching) {
        let (recorder, began, queue) = (self.recorder.clone(), self.began_unix_ms, on.queue().clone());
        on.keys::<Node>(move |change, _| {
            let name = &change.key.name;
            match (&change.before, &change.after) {
                (None, Some(node)) => {
                    let created = node.metadata.creation_timestamp.as_ref().map_or(0, times::unix_ms);
                    // Times are whole seconds.
                    if created + 1000 > began {
                        let text = format!("Node {name} event: Registered Node {name} in Controller");
                        recorder.normal(&**node, "RegisteredNode", text);
                    }
                    if !is_ready(node) {
                        // What an earlier leader thought of it may be long past.
                        queue.add_after(change.key.clone(), Duration::from_millis(SETTLE_MS));
                    }
                }
                (Some(node), None) => {
                    let text = format!("Node {name} event: Removing Node {name} from Controller");
                    recorder.normal(&**node, "RemovingNode", text);
                }
                (Some(before), Some(after)) if is_ready(before) && !is_ready(after) => {
                    let text = format!("Node {name} status is now: NodeNotReady");
                    recorder.normal(&**after, "NodeNotReady", text);
                    return vec![change.key.clone()];
                }
                _ => {}
            }
            Vec::new()
        });
        on.keys::<Pod>(|change, cache| {
            let (Some(before), Some(after)) = (&change.before, &change.after) else {
                return Vec::new();
            };
            let node = pods::node_of(after);
            if node.is_empty() || node == pods::node_of(before) {
                return Vec::new();
            }
            let is_silent = cache
                .get::<Node>(&Key::new("", node))
                .is_some_and(|node| !is_ready(&node));
            if is_silent {
                vec![change.key.clone()]
            } else {
                Vec::new()
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let cache = &self.frame.cache;
        let is_silent = |name: &str| {
            cache
                .get::<Node>(&Key::new("", name))
                .is_some_and(|node| !is_ready(&node))
        };
        if key.namespace.is_empty() {
            let on_it = if is_silent(&key.name) {
                cache.placed::<Pod>(&key.name)
            } else {
                Vec::new()
            };
            pods::each(
                "pods of a silent node",
                on_it,
                |pod| async move { self.mark(&pod).await },
            )
            .await?;
        } else if let Some(pod) = cache.get::<Pod>(key).filter(|pod| is_silent(pods::node_of(pod))) {
            self.mark(&pod).await?;
        }
        Ok(Next::OnChange)
    }
}
