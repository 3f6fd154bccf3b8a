//! Pod cache: the latest view of each pod on this node, by UID.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::RwLock;

use crate::handle::PodView;

/// Pod workers write the cache, and all other components read it.
#[derive(Default)]
pub(crate) struct PodCache {
    pods: RwLock<BTreeMap<String, Arc<PodView>>>,
}

impl PodCache {
    /// Replaces the view of a pod.
    pub fn set(&self, uid: &str, view: PodView) {
        self.pods.write().insert(uid.to_owned(), Arc::new(view));
    }

    /// Removes a pod.
    pub fn remove(&self, uid: &str) {
        self.pods.write().remove(uid);
    }

    /// Returns the pod with this UID.
    pub fn get(&self, uid: &str) -> Option<Arc<PodView>> {
        self.pods.read().get(uid).cloned()
    }

    /// Returns the pods that are not in a terminal phase.
    pub fn active(&self) -> Vec<Arc<PodView>> {
        let pods = self.pods.read();
        pods.values().filter(|view| !is_terminal(&view.pod)).cloned().collect()
    }

    /// Returns all pods.
    pub fn all(&self) -> Vec<Arc<PodView>> {
        self.pods.read().values().cloned().collect()
    }
}

/// Returns true if the pod's phase is `Succeeded` or `Failed`.
pub(crate) fn is_terminal(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}
