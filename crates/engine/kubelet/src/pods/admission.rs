//! Kubelet pod admission: checks that a new pod fits on the node, and picks the pods to preempt for a critical one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engenho_podspec::{AdmissionError, admit, is_critical, pods_to_preempt};
use k8s_openapi::api::core::v1::{Node, Pod};

use crate::api_objects::ApiObjects;
use crate::node_state::NodeState;
use crate::pod_cache::PodCache;

/// Maximum wait of the first pods for the Node object, whose labels and conditions they may need.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// Admits pods. The caller serialises the calls.
pub(crate) struct Admission {
    node: Arc<NodeState>,
    objects: Arc<ApiObjects>,
    pod_cache: Arc<PodCache>,
    /// True if waiting for the Node timed out, so that later pods do not wait again.
    has_timed_out: AtomicBool,
}

impl Admission {
    pub(crate) fn new(node: Arc<NodeState>, objects: Arc<ApiObjects>, pod_cache: Arc<PodCache>) -> Self {
        Self {
            node,
            objects,
            pod_cache,
            has_timed_out: AtomicBool::new(false),
        }
    }

    /// Admits a pod, and returns the pods that must be preempted for it. Only a critical pod preempts others.
    ///
    /// # Errors
    /// The pod is rejected.
    pub(crate) async fn admit(&self, pod: &Pod) -> Result<Vec<Pod>, AdmissionError> {
        if self.node.is_shutting_down() {
            return Err(AdmissionError {
                reason: "NodeShutdown".to_owned(),
                message: "Pod was rejected as the node is shutting down.".to_owned(),
                shortages: Vec::new(),
            });
        }
        let Some(node) = self.node_object().await else {
            tracing::warn!("failed to get the Node from the API server; admitting the pod without checks");
            return Ok(Vec::new());
        };
        let settings = self.node.settings();
        // Like the scheduler, ignore the pods that were removed and are only stopping.
        let (mut views, removed) = (self.pod_cache.active(), self.pod_cache.removed());
        views.retain(|view| !view.pod.metadata.uid.as_ref().is_some_and(|uid| removed.contains(uid)));
        let others: Vec<&Pod> = views.iter().map(|view| &*view.allocated).collect();
        let mut admitted = admit(pod, &others, &node, &settings);
        // A rejection is final, and the Node informer may lag behind the labels or resources that the scheduler saw.
        if admitted.is_err()
            && let Some(node) = self.objects.live_node(&settings.name).await
        {
            admitted = admit(pod, &others, &node, &settings);
        }
        let Err(rejection) = admitted else {
            return Ok(Vec::new());
        };
        if rejection.shortages.is_empty() || !is_critical(pod) {
            return Err(rejection);
        }
        let Some(victims) = pods_to_preempt(pod, &others, &rejection.shortages) else {
            return Err(rejection);
        };
        Ok(victims.into_iter().cloned().collect())
    }

    /// Returns the Node object. Waits for it at most once after the kubelet starts.
    async fn node_object(&self) -> Option<Arc<Node>> {
        let mut node = self.objects.node();
        if let Some(node) = &*node.borrow() {
            return Some(node.clone());
        }
        if self.has_timed_out.load(Ordering::Relaxed) {
            return None;
        }
        let seen = tokio::time::timeout(NODE_TIMEOUT, node.wait_for(Option::is_some)).await;
        let seen = seen.ok().and_then(|seen| seen.ok()?.clone());
        self.has_timed_out.store(seen.is_none(), Ordering::Relaxed);
        seen
    }
}
