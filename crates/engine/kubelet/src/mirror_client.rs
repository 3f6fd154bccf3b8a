//! Mirror client: creates and deletes the mirror pods of static pods.

use std::sync::Arc;
use std::time::Duration;

use engenho_client::{Client, Error};
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::sync::watch;

use crate::mirror_pods::{MirrorPods, Step, mirror_of, mirrored};
use crate::pod_cache::PodCache;
use crate::source_sync::Progress;
use crate::status_manager::{StatusManager, immediately};

/// Delay before a failed create or delete is retried.
const RETRY: Duration = Duration::from_secs(10);

/// Creates and deletes mirror pods in the API server.
pub(crate) struct MirrorClient {
    pub client: Client,
    pub mirror_pods: Arc<MirrorPods>,
    pub pod_cache: Arc<PodCache>,
    pub status_manager: Arc<StatusManager>,
    pub node_object: watch::Receiver<Option<Arc<Node>>>,
}

impl MirrorClient {
    /// Records an observed mirror pod, and rewrites its status if that differs from the static pod's.
    pub(crate) fn observed(&self, mirror: &Pod) {
        self.mirror_pods.seen(mirror);
        let view = mirrored(mirror).and_then(|uid| self.pod_cache.get(uid));
        if let Some((view, status)) = view.as_ref().and_then(|view| Some((view, view.pod.status.as_ref()?))) {
            self.status_manager.compare(&view.pod, mirror, status);
        }
    }

    /// Reconciles the mirror pods until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>, progress: Arc<Progress>) {
        let mut synced = progress.subscribe();
        // The existing mirror pods come from the pod informer, and the wanted ones from the manifests.
        if synced.wait_for(|synced| synced.is_complete()).await.is_err() {
            return;
        }
        loop {
            let mut has_failed = false;
            for step in self.mirror_pods.plan() {
                if let Err(error) = self.execute(&step).await {
                    tracing::debug!(%error, "failed to create or delete mirror pod; retrying");
                    has_failed = true;
                }
            }
            let wake = self.mirror_pods.changed();
            if has_failed {
                let _ = tokio::time::timeout(RETRY, wake).await;
            } else {
                wake.await;
            }
        }
    }

    async fn execute(&self, step: &Step) -> Result<(), Error> {
        let api = |namespace: &str| self.client.namespaced::<Pod>(namespace);
        match step {
            Step::Delete(uid, mirror) => {
                match api(&mirror.namespace)
                    .delete(&mirror.name, &immediately(uid.clone()))
                    .await
                {
                    Err(error) if error.is_not_found() || error.is_conflict() => {}
                    other => other?,
                }
                self.mirror_pods.forget(uid);
            }
            Step::Create(pod) => {
                let node = self.node_object.borrow().clone();
                let mirror = mirror_of(pod, node.as_deref());
                let namespace = pod.metadata.namespace.as_deref().unwrap_or("default");
                let created = api(namespace).create(&mirror).await?;
                self.mirror_pods.seen(&created);
                let uid = pod.metadata.uid.as_deref().unwrap_or_default();
                if let Some(status) = self.pod_cache.get(uid).and_then(|view| view.pod.status.clone()) {
                    self.status_manager.set(pod, status);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use engenho_client::fake;
    use futures_util::FutureExt;
    use serde_json::json;

    use super::*;
    use crate::source_sync::Synced;

    #[tokio::test]
    async fn mirror_pod_is_deleted_only_after_the_manifests_are_read() {
        let client = fake::scripted(|_| (200, json!({"apiVersion": "v1", "kind": "Pod", "metadata": {}})));
        let mirrors = Arc::new(MirrorClient {
            status_manager: Arc::new(StatusManager::new(client.clone(), Arc::default())),
            client,
            mirror_pods: Arc::default(),
            pod_cache: Arc::default(),
            node_object: watch::channel(None).1,
        });
        let annotations = json!({"kubernetes.io/config.mirror": "h"});
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u", "annotations": annotations}});
        mirrors.observed(&serde_json::from_value::<Pod>(pod).unwrap());
        for files in [false, true] {
            let progress = Arc::new(watch::channel(Synced { api: true, files }).0);
            let mut running = Box::pin(mirrors.clone().run(progress));
            // Everything runs on this thread without I/O, so a request takes only a few turns.
            for _ in 0..100 {
                assert!(running.as_mut().now_or_never().is_none());
                tokio::task::yield_now().await;
            }
            assert_eq!(mirrors.mirror_pods.plan().is_empty(), files);
        }
    }
}
