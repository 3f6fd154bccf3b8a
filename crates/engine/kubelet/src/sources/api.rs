//! Pod informer: lists and watches the pods bound to this node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_podspec::CONFIG_SOURCE;
use engenho_podspec::is_static;
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams, ObjectList};
use kube::core::Request;
use kube::runtime::{WatchStreamExt, watcher};

use crate::mirror_client::MirrorClient;
use crate::mirror_pods::is_mirror;
use crate::pods::PodWorkers;
use crate::source_sync::Progress;

/// Delay after a failed list that confirms the removal of pods.
const CONFIRM_RETRY: Duration = Duration::from_secs(1);
/// Text in the `Warning` header of a response from a replica that could not confirm that it is current.
const STALE_READ: &str = "stale read:";

/// The source of the pods that the API server has bound to this node.
#[derive(Clone)]
pub(crate) struct ApiSource {
    pub client: kube::Client,
    pub node_name: String,
    pub workers: Arc<PodWorkers>,
    pub mirror_client: Arc<MirrorClient>,
    pub progress: Arc<Progress>,
}

impl ApiSource {
    /// Passes pod updates to the pod workers until the future is dropped.
    pub async fn run(self) {
        let node = format!("spec.nodeName={}", self.node_name);
        let config = watcher::Config::default().fields(&node).streaming_lists();
        let events = watcher(Api::<Pod>::all(self.client.clone()), config).default_backoff();
        tokio::pin!(events);
        let mut listed = Vec::new();
        while let Some(event) = events.next().await {
            let event = event.map(|event| event.modify(strip));
            match event {
                Ok(watcher::Event::Init) => listed.clear(),
                Ok(watcher::Event::InitApply(pod)) => listed.push(pod),
                Ok(watcher::Event::InitDone) => {
                    let mut all = std::mem::take(&mut listed);
                    // Admit pods in creation order.
                    all.sort_by(|one, other| one.metadata.creation_timestamp.cmp(&other.metadata.creation_timestamp));
                    let mut uids: BTreeSet<String> = all.iter().filter_map(|pod| pod.metadata.uid.clone()).collect();
                    self.mirror_client.mirror_pods.retain(&uids);
                    self.add_unlisted(&node, &mut uids).await;
                    // Remove first, so that the admission of a pod does not count the pod that it replaces.
                    self.workers.retain(&uids, |pod| !is_static(pod));
                    for pod in all {
                        self.apply(pod).await;
                    }
                    self.progress.send_modify(|synced| synced.api = true);
                }
                Ok(watcher::Event::Apply(pod)) => self.apply(pod).await,
                Ok(watcher::Event::Delete(pod)) => {
                    if is_mirror(&pod) {
                        self.mirror_client.mirror_pods.removed(&pod);
                    } else if let Some(uid) = pod.metadata.uid.clone() {
                        self.workers.remove(&uid, Some(Arc::new(pod)));
                    }
                }
                Err(error) => tracing::debug!(%error, "failed to watch pods; existing pods keep running"),
            }
        }
        unreachable!("the pod watch ended, although its backoff has no limit");
    }

    /// Adds the UIDs from a consistent list, if `listed` lacks a pod that has a worker. A streaming list may come from a
    /// replica that is behind, and a pod that is taken for removed is killed at once and loses its emptyDirs.
    async fn add_unlisted(&self, selector: &str, listed: &mut BTreeSet<String>) {
        let desired = self.workers.desired_pods();
        if desired.iter().all(|(uid, pod)| is_static(pod) || listed.contains(uid)) {
            return;
        }
        loop {
            match self.list_consistently(selector).await {
                Ok(pods) => {
                    listed.extend(pods.into_iter().filter_map(|pod| pod.metadata.uid));
                    return;
                }
                Err(error) => tracing::debug!(%error, "failed to confirm the removal of pods; they keep running"),
            }
            tokio::time::sleep(CONFIRM_RETRY).await;
        }
    }

    /// Lists pods, and fails on a stale read. Unlike etcd, a replica without a quorum responds from its local copy.
    async fn list_consistently(&self, selector: &str) -> Result<Vec<Pod>, Box<dyn std::error::Error + Send + Sync>> {
        let request = Request::new("/api/v1/pods").list(&ListParams::default().fields(selector))?;
        let (head, body) = self.client.send(request.map(Into::into)).await?.into_parts();
        if !head.status.is_success() {
            return Err(format!("status {}", head.status).into());
        }
        let is_stale = |warning: &http::HeaderValue| String::from_utf8_lossy(warning.as_bytes()).contains(STALE_READ);
        if head.headers.get_all(http::header::WARNING).iter().any(is_stale) {
            return Err("the list is a stale read".into());
        }
        let list: ObjectList<Pod> = serde_json::from_slice(&body.collect_bytes().await?)?;
        Ok(list.items)
    }

    async fn apply(&self, pod: Pod) {
        if is_mirror(&pod) {
            self.mirror_client.observed(&pod);
        } else {
            self.workers.apply(Arc::new(pod)).await;
        }
    }
}

fn strip(pod: &mut Pod) {
    pod.metadata.managed_fields = None;
    // Users must not be able to pass a pod off as static, because static pods can preempt others.
    if !is_mirror(pod)
        && let Some(annotations) = &mut pod.metadata.annotations
    {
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
