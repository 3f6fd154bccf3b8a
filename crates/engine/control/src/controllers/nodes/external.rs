//! Condition taints of the Nodes that are no member's, such as fake nodes and those of virtual kubelets.

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use super::{metadata, taints};

/// Keeps the taints of external Nodes in line with the conditions that their owners write.
pub(crate) struct ExternalNodes {
    context: ControllerContext,
    objects: TypedClient,
}

impl ExternalNodes {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client("node-controller"),
        }
    }
}

fn is_external(node: &Node) -> bool {
    let labels = node.metadata.labels.as_ref();
    !labels.is_some_and(|labels| labels.contains_key(metadata::MEMBER))
}

impl Reconciler for ExternalNodes {
    const NAME: &'static str = "external-nodes";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Node>(|change, _| {
            let is_due = change.after.as_deref().is_some_and(is_external);
            Vec::from_iter(is_due.then(|| change.key.clone()))
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(node) = self.context.cache.get::<Node>(key).filter(|node| is_external(node)) else {
            return Ok(Requeue::OnChange);
        };
        let Some(taints) = taints::of_external(&json!(*node), self.context.now_unix_ms()) else {
            return Ok(Requeue::OnChange);
        };
        // A Node that existed before its member joined has no label yet.
        let members = self.context.deps.members.nodes();
        if members.iter().any(|member| member.name == *key.name) {
            return Ok(Requeue::OnChange);
        }
        let patch =
            json!({"metadata": {"resourceVersion": node.metadata.resource_version}, "spec": {"taints": taints}});
        match self.objects.merge::<Node>(key, "", &patch).await {
            Err(error) if !error.is_conflict() && !error.is_not_found() => Err(error),
            // A conflicting write requeues the Node.
            _ => Ok(Requeue::OnChange),
        }
    }
}
