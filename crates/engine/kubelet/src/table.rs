//! The pods of this machine by uid, as their workers saw them last.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::RwLock;

use crate::handle::PodView;

/// What workers write and all others read.
#[derive(Default)]
pub(crate) struct Table {
    pods: RwLock<BTreeMap<String, Arc<PodView>>>,
}

impl Table {
    /// Replaces what is known of a pod.
    pub fn set(&self, uid: &str, view: PodView) {
        self.pods.write().insert(uid.to_owned(), Arc::new(view));
    }

    /// Forgets a pod.
    pub fn remove(&self, uid: &str) {
        self.pods.write().remove(uid);
    }

    /// A pod by uid.
    pub fn get(&self, uid: &str) -> Option<Arc<PodView>> {
        self.pods.read().get(uid).cloned()
    }

    /// The pods that have not ended for good.
    pub fn active(&self) -> Vec<Arc<PodView>> {
        let pods = self.pods.read();
        pods.values().filter(|view| !is_over(&view.pod)).cloned().collect()
    }

    /// All pods.
    pub fn all(&self) -> Vec<Arc<PodView>> {
        self.pods.read().values().cloned().collect()
    }
}

/// Whether a pod has ended for good.
pub(crate) fn is_over(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}
