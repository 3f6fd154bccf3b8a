//! Pod informer: lists and watches the pods bound to this node.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use engenho_client::{Client, Key, Selector, Watch, WatchEvent};
use engenho_podspec::CONFIG_SOURCE;
use engenho_podspec::is_static;
use futures_util::FutureExt as _;
use k8s_openapi::api::core::v1::Pod;

use crate::mirror_client::MirrorClient;
use crate::mirror_pods::is_mirror;
use crate::pods::PodWorkers;
use crate::source_sync::Progress;

/// Delay after a failed list that confirms the removal of pods.
const CONFIRM_RETRY: Duration = Duration::from_secs(1);

/// The source of the pods that the API server has bound to this node.
#[derive(Clone)]
pub(crate) struct ApiSource {
    pub client: Client,
    pub node_name: String,
    pub workers: Arc<PodWorkers>,
    pub mirror_client: Arc<MirrorClient>,
    pub progress: Arc<Progress>,
}

impl ApiSource {
    /// Passes pod updates to the pod workers until the future is dropped.
    pub(crate) async fn run(self) {
        let selector = Selector::fields(&format!("spec.nodeName={}", self.node_name));
        let mut events = self.client.all::<Pod>().watch(Watch::new(selector.clone()).uncached());
        loop {
            match events.next().await {
                WatchEvent::Listed(list) => {
                    let mut all = Vec::from_iter(list.objects().map(Arc::new));
                    // Admit pods in creation order.
                    all.sort_by(|one, other| one.metadata.creation_timestamp.cmp(&other.metadata.creation_timestamp));
                    // A pod that cannot be decoded still exists.
                    let existing = all.iter().map(|pod| &pod.metadata).chain(list.skipped());
                    let mut uids: BTreeSet<String> = existing.filter_map(|metadata| metadata.uid.clone()).collect();
                    self.mirror_client.mirror_pods.retain(&uids);
                    self.add_unlisted(&selector, &mut uids).await;
                    // Remove first, so that the admission of a pod does not count the pod that it replaces.
                    self.workers.retain(&uids, |pod| !is_static(pod));
                    for pod in all {
                        self.apply(pod).await;
                    }
                    self.progress.send_modify(|synced| synced.api = true);
                }
                WatchEvent::Applied(pod) => self.apply(pod).await,
                WatchEvent::Deleted(mut pod) => {
                    if is_mirror(&pod) {
                        self.mirror_client.mirror_pods.removed(&pod);
                    } else if let Some(uid) = pod.metadata.uid.clone() {
                        strip(Arc::make_mut(&mut pod));
                        self.workers.remove(&uid, Some(pod));
                    }
                }
                WatchEvent::Failed(error) => {
                    tracing::debug!(%error, "failed to watch pods; existing pods keep running")
                }
            }
        }
    }

    /// Adds the UIDs from a consistent list, if `listed` lacks a pod that has a worker. A streaming list may come from a
    /// replica that is behind, and a pod that is taken for removed is killed at once and loses its emptyDirs.
    async fn add_unlisted(&self, selector: &Selector, listed: &mut BTreeSet<String>) {
        let desired = self.workers.desired_pods();
        if desired.iter().all(|(uid, pod)| is_static(pod) || listed.contains(uid)) {
            return;
        }
        loop {
            match self.client.all::<Pod>().list_metadata(selector).await {
                Ok(pods) => {
                    listed.extend(pods.into_iter().filter_map(|metadata| metadata.uid));
                    return;
                }
                Err(error) => tracing::debug!(%error, "failed to confirm the removal of pods; they keep running"),
            }
            tokio::time::sleep(CONFIRM_RETRY).await;
        }
    }

    /// Skips a pod whose admission panics. After a restart, the informer would only meet it again.
    async fn apply(&self, pod: Arc<Pod>) {
        let key = Key::of_metadata(&pod.metadata);
        if AssertUnwindSafe(self.dispatch(pod)).catch_unwind().await.is_err() {
            tracing::error!(kind = "Pod", %key, "informer event handler panicked; skipping the object");
        }
    }

    async fn dispatch(&self, mut pod: Arc<Pod>) {
        if is_mirror(&pod) {
            self.mirror_client.observed(&pod);
        } else {
            strip(Arc::make_mut(&mut pod));
            self.workers.apply(pod).await;
        }
    }
}

/// Users must not be able to pass a pod off as static, because static pods can preempt others.
fn strip(pod: &mut Pod) {
    if let Some(annotations) = &mut pod.metadata.annotations {
        annotations.remove(CONFIG_SOURCE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_pod_cannot_claim_to_be_static() {
        let mut pod = Pod::default();
        pod.metadata.annotations = Some([(CONFIG_SOURCE.to_owned(), "file".to_owned())].into());
        assert!(is_static(&pod));
        strip(&mut pod);
        assert!(!is_static(&pod));
    }
}
