//! Index of the Pods that use each PersistentVolumeClaim.

use std::sync::Arc;

use engenho_controller_runtime::{Cache, Key};
use k8s_openapi::api::core::v1::{Pod, Volume};

use crate::index::Index;
use crate::storage::{is_terminating, name};

/// Returns the claim name of a Pod's volume. A generic ephemeral volume's claim is named `POD-VOLUME`.
pub fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    if let Some(claim) = &volume.persistent_volume_claim {
        return Some(claim.claim_name.clone());
    }
    volume.ephemeral.as_ref()?;
    Some(format!("{}-{}", name(&pod.metadata), volume.name))
}

/// Returns a Pod's volumes.
pub fn volumes(pod: &Pod) -> &[Volume] {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref());
    volumes.unwrap_or_default()
}

/// Returns the keys of the claims that a Pod uses.
pub fn claims(pod: &Pod) -> impl Iterator<Item = Key> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let names = volumes(pod).iter().filter_map(|volume| claim_of(pod, volume));
    names.map(|name| Key::new(namespace, &name))
}

/// Returns whether none of a Pod's containers will run again.
pub fn is_terminated(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    let mut containers = status.container_statuses.iter().flatten();
    matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
        || is_terminating(&pod.metadata)
            && containers.all(|container| {
                let state = container.state.as_ref();
                state.is_some_and(|state| state.terminated.is_some() || state.waiting.is_some())
            })
}

/// Pods by the claims that they use.
#[derive(Default)]
pub struct ClaimUsers {
    by_claim: Index<Key>,
}

impl ClaimUsers {
    /// Creates the index and adds its event handler. Call this before adding handlers that read the index.
    pub fn follow(cache: &Cache) -> Arc<Self> {
        let users = Arc::new(Self::default());
        let index = users.clone();
        cache.subscribe::<Pod>(move |change, _| {
            let claims = |pod: &Option<Arc<Pod>>| pod.iter().flat_map(|pod| claims(pod)).collect::<Vec<_>>();
            index
                .by_claim
                .change(&change.key, claims(&change.before), claims(&change.after));
        });
        users
    }

    /// Returns the Pods that use a claim, sorted by name.
    pub fn of(&self, claim: &Key, cache: &Cache) -> Vec<Arc<Pod>> {
        let pods = self.by_claim.at(claim);
        pods.iter().filter_map(|pod| cache.get::<Pod>(pod)).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(value: serde_json::Value) -> Pod {
        serde_json::from_value(value).expect("a pod")
    }

    #[test]
    fn claims_include_named_and_ephemeral_ones() {
        let pod = pod(
            json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {"containers": [], "volumes": [
            {"name": "a", "persistentVolumeClaim": {"claimName": "c"}},
            {"name": "b", "ephemeral": {}},
            {"name": "d", "emptyDir": {}}]}}),
        );
        let found: Vec<String> = claims(&pod).map(|key| key.to_string()).collect();
        assert_eq!(found, ["n/c", "n/p-b"]);
    }

    #[test]
    fn pod_is_terminated_when_no_container_runs() {
        let running = json!({"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "state": {"running": {}}});
        let mut ended = running.clone();
        ended["state"] = json!({"terminated": {"exitCode": 0}});
        let leaving = |container: &serde_json::Value| {
            pod(json!({"metadata": {"deletionTimestamp": "2023-11-14T22:13:20Z"},
                "status": {"phase": "Running", "containerStatuses": [container]}}))
        };
        assert!(!is_terminated(&leaving(&running)));
        assert!(is_terminated(&leaving(&ended)));
        assert!(is_terminated(&pod(
            json!({"status": {"phase": "Failed", "containerStatuses": [running]}})
        )));
        assert!(!is_terminated(&pod(json!({"status": {"phase": "Pending"}}))));
    }
}
