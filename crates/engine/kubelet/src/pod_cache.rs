//! Pod cache: the latest view of each pod on this node, by UID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::pod_view::PodView;

/// Pod workers write the cache, and all other components read it.
#[derive(Default)]
pub(crate) struct PodCache {
    pods: RwLock<BTreeMap<String, Arc<PodView>>>,
    /// UIDs of the cached pods that are gone from their source. Changed only while `pods` is locked.
    removed: RwLock<BTreeSet<String>>,
    changed: watch::Sender<()>,
}

impl PodCache {
    /// Replaces the view of a pod.
    pub(crate) fn set(&self, uid: &str, view: PodView) {
        self.pods.write().insert(uid.to_owned(), Arc::new(view));
        self.changed.send_replace(());
    }

    /// Removes a pod.
    pub(crate) fn remove(&self, uid: &str) {
        let mut pods = self.pods.write();
        pods.remove(uid);
        self.removed.write().remove(uid);
        self.changed.send_replace(());
    }

    /// Records that a cached pod is gone from its source.
    pub(crate) fn mark_removed(&self, uid: &str) {
        let pods = self.pods.read();
        if pods.contains_key(uid) {
            self.removed.write().insert(uid.to_owned());
            self.changed.send_replace(());
        }
    }

    /// Subscribes to the changes after this call.
    pub(crate) fn watch(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Returns the pods that their source still has, by UID.
    pub(crate) fn desired(&self) -> BTreeMap<String, Arc<Pod>> {
        let pods = self.pods.read();
        let removed = self.removed.read();
        let desired = pods.iter().filter(|(uid, _)| !removed.contains(*uid));
        desired
            .map(|(uid, view)| (uid.clone(), Arc::clone(&view.pod)))
            .collect()
    }

    /// Returns the UIDs of the pods that are gone from their source and not cleaned up yet.
    pub(crate) fn removed(&self) -> BTreeSet<String> {
        self.removed.read().clone()
    }

    /// Returns the pod with this UID.
    pub(crate) fn get(&self, uid: &str) -> Option<Arc<PodView>> {
        self.pods.read().get(uid).cloned()
    }

    /// Returns the pods that are not in a terminal phase.
    pub(crate) fn active(&self) -> Vec<Arc<PodView>> {
        let pods = self.pods.read();
        pods.values().filter(|view| !is_terminal(&view.pod)).cloned().collect()
    }

    /// Returns all pods.
    pub(crate) fn all(&self) -> Vec<Arc<PodView>> {
        self.pods.read().values().cloned().collect()
    }
}

/// Returns true if the pod's phase is `Succeeded` or `Failed`.
pub(crate) fn is_terminal(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}
