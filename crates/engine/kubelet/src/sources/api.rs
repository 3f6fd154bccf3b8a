//! The pods that the API has bound to this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_podspec::CONFIG_SOURCE;
use engenho_podspec::is_static;
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::api::Api;
use kube::runtime::{WatchStreamExt, watcher};

use super::Progress;
use crate::mirrors::{self, is_mirror};
use crate::pods::Pods;

/// Follows them until it is dropped.
pub(crate) async fn follow(pods: Arc<Pods>, progress: Arc<Progress>) {
    let shared = pods.shared().clone();
    let node = format!("spec.nodeName={}", shared.node_name());
    let config = watcher::Config::default().fields(&node).streaming_lists();
    let events = watcher(Api::<Pod>::all(shared.client.clone()), config).default_backoff();
    tokio::pin!(events);
    let mut listed = Vec::new();
    while let Some(event) = events.next().await {
        let event = event.map(|event| event.modify(strip));
        match event {
            Ok(watcher::Event::Init) => listed.clear(),
            Ok(watcher::Event::InitApply(pod)) => listed.push(pod),
            Ok(watcher::Event::InitDone) => {
                let mut all = std::mem::take(&mut listed);
                // Those that were first are taken first.
                all.sort_by(|one, other| one.metadata.creation_timestamp.cmp(&other.metadata.creation_timestamp));
                let uids: BTreeSet<String> = all.iter().filter_map(|pod| pod.metadata.uid.clone()).collect();
                shared.mirrors.keep_only(&uids);
                for pod in all {
                    apply(&pods, pod).await;
                }
                pods.keep_only(&uids, |pod| !is_static(pod));
                progress.send_modify(|synced| synced.api = true);
            }
            Ok(watcher::Event::Apply(pod)) => apply(&pods, pod).await,
            Ok(watcher::Event::Delete(pod)) => {
                if is_mirror(&pod) {
                    shared.mirrors.removed(&pod);
                } else if let Some(uid) = pod.metadata.uid.clone() {
                    pods.gone(&uid, Some(Arc::new(pod)));
                }
            }
            Err(error) => tracing::debug!(%error, "the pods of this node are not followed for now; they go on"),
        }
    }
}

fn strip(pod: &mut Pod) {
    pod.metadata.managed_fields = None;
    // Whoever may create pods must not have them pass for static ones, which others make room for.
    if !is_mirror(pod)
        && let Some(annotations) = &mut pod.metadata.annotations
    {
        annotations.remove(CONFIG_SOURCE);
    }
}

async fn apply(pods: &Arc<Pods>, pod: Pod) {
    if is_mirror(&pod) {
        mirrors::seen(pods.shared(), &pod);
    } else {
        pods.apply(Arc::new(pod)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_pod_of_the_api_is_static() {
        let mut pod = Pod::default();
        pod.metadata.annotations = Some([(CONFIG_SOURCE.to_owned(), "file".to_owned())].into());
        assert!(is_static(&pod));
        strip(&mut pod);
        assert!(!is_static(&pod));
    }
}
