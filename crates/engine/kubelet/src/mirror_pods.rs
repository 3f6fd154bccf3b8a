//! Mirror pods: the API objects that make static pods visible to users. A mirror pod never causes anything to run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_podspec::is_static;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Annotation that marks a mirror pod. Its value is the hash of the static pod.
const MIRROR: &str = "kubernetes.io/config.mirror";
/// Annotation with the hash of a static pod's manifest.
pub(crate) const HASH: &str = "kubernetes.io/config.hash";

/// Returns true if a pod from the API server is a mirror pod.
pub(crate) fn is_mirror(pod: &Pod) -> bool {
    mirrored(pod).is_some()
}

/// Returns the hash of the static pod that a mirror pod stands for.
pub(crate) fn mirrored(pod: &Pod) -> Option<&str> {
    let annotations = pod.metadata.annotations.as_ref()?;
    annotations.get(MIRROR).map(String::as_str)
}

/// A mirror pod that exists in the API server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mirror {
    pub namespace: String,
    pub name: String,
    /// Hash of the static pod that it mirrors.
    hash: String,
    is_deleted: bool,
}

/// The static pods and their observed mirror pods.
#[derive(Default)]
pub(crate) struct MirrorPods {
    /// Static pods by UID, which is the manifest hash.
    wanted: Mutex<BTreeMap<String, Arc<Pod>>>,
    /// Mirror pods by their own UID.
    seen: Mutex<BTreeMap<String, Mirror>>,
    wake: Notify,
}

/// An API call that brings the mirror pods in line with the static pods.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    /// Create the mirror pod of this static pod.
    Create(Arc<Pod>),
    /// Delete the mirror pod with this UID.
    Delete(String, Mirror),
}

impl MirrorPods {
    /// Returns the pod's UID in the API server; `None` for a static pod that has no mirror pod.
    pub(crate) fn uid_in_api(&self, pod: &Pod, uid: &str) -> Option<String> {
        if !is_static(pod) {
            return Some(uid.to_owned());
        }
        let seen = self.seen.lock();
        let mut mirrors = seen.iter().filter(|(_, mirror)| !mirror.is_deleted);
        mirrors
            .find(|(_, mirror)| mirror.hash == uid)
            .map(|(uid, _)| uid.clone())
    }

    /// Replaces the set of static pods.
    pub(crate) fn set_static_pods(&self, pods: BTreeMap<String, Arc<Pod>>) {
        let mut wanted = self.wanted.lock();
        if wanted.keys().ne(pods.keys()) {
            *wanted = pods;
            self.wake.notify_one();
        }
    }

    /// Records an observed mirror pod.
    pub(crate) fn seen(&self, pod: &Pod) {
        let metadata = &pod.metadata;
        let (Some(hash), Some(uid)) = (mirrored(pod).map(str::to_owned), metadata.uid.clone()) else {
            return;
        };
        let seen = Mirror {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
            hash,
            is_deleted: metadata.deletion_timestamp.is_some(),
        };
        if self.seen.lock().insert(uid, seen.clone()) != Some(seen) {
            self.wake.notify_one();
        }
    }

    /// Records the deletion of a mirror pod.
    pub(crate) fn removed(&self, pod: &Pod) {
        self.seen.lock().remove(pod.metadata.uid.as_deref().unwrap_or_default());
        self.wake.notify_one();
    }

    /// Forgets a mirror pod that the kubelet has deleted.
    pub(crate) fn forget(&self, uid: &str) {
        self.seen.lock().remove(uid);
    }

    /// Waits until the plan may have changed.
    pub(crate) async fn changed(&self) {
        self.wake.notified().await;
    }

    /// Forgets the mirror pods that are missing from a full list of the node's pods.
    pub(crate) fn retain(&self, uids: &BTreeSet<String>) {
        self.seen.lock().retain(|uid, _| uids.contains(uid));
        self.wake.notify_one();
    }

    /// Returns the pending API calls. Deletions come first, because a stale mirror pod may hold the name of a new one.
    pub(crate) fn plan(&self) -> Vec<Step> {
        let (wanted, seen) = (self.wanted.lock(), self.seen.lock());
        let is_wanted = |mirror: &Mirror| wanted.contains_key(&mirror.hash) && !mirror.is_deleted;
        let old = seen.iter().filter(|(_, mirror)| !is_wanted(mirror));
        let mut steps: Vec<Step> = old
            .map(|(uid, mirror)| Step::Delete(uid.clone(), mirror.clone()))
            .collect();
        let is_shown = |hash: &str| seen.values().any(|mirror| mirror.hash == hash && !mirror.is_deleted);
        let new = wanted.iter().filter(|(hash, _)| !is_shown(hash));
        steps.extend(new.map(|(_, pod)| Step::Create(pod.clone())));
        steps
    }
}

/// Builds the mirror pod of a static pod.
pub(crate) fn mirror_of(pod: &Pod, node: Option<&Node>) -> Pod {
    let mut mirror = pod.clone();
    let metadata = &mut mirror.metadata;
    metadata.uid = None;
    let annotations = metadata.annotations.get_or_insert_default();
    if let Some(hash) = annotations.get(HASH).cloned() {
        annotations.insert(MIRROR.to_owned(), hash);
    }
    let owner = node.and_then(|node| {
        Some(OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Node".to_owned(),
            name: node.metadata.name.clone()?,
            uid: node.metadata.uid.clone()?,
            controller: Some(true),
            block_owner_deletion: None,
        })
    });
    metadata.owner_references = owner.map(|owner| vec![owner]);
    mirror.status = None;
    mirror
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, uid: &str, annotations: &[(&str, &str)]) -> Pod {
        let mut pod = Pod::default();
        pod.metadata.name = Some(name.to_owned());
        pod.metadata.uid = Some(uid.to_owned());
        let annotations = annotations
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        pod.metadata.annotations = Some(annotations.collect());
        pod
    }

    #[test]
    fn mirror_pods_follow_static_pods() {
        let mirrors = MirrorPods::default();
        let made = pod("web-n", "h1", &[("kubernetes.io/config.source", "file"), (HASH, "h1")]);
        mirrors.set_static_pods([("h1".to_owned(), Arc::new(made.clone()))].into());
        assert_eq!(mirrors.plan(), [Step::Create(Arc::new(made.clone()))]);
        assert_eq!(mirrors.uid_in_api(&made, "h1"), None);

        mirrors.seen(&pod("web-n", "api-1", &[(MIRROR, "h1")]));
        assert_eq!(mirrors.plan(), []);
        assert_eq!(mirrors.uid_in_api(&made, "h1").as_deref(), Some("api-1"));
        assert_eq!(mirrors.uid_in_api(&Pod::default(), "x").as_deref(), Some("x"));

        mirrors.set_static_pods(BTreeMap::new());
        assert!(matches!(&mirrors.plan()[..], [Step::Delete(uid, _)] if uid == "api-1"));
        mirrors.retain(&BTreeSet::new());
        assert_eq!(mirrors.plan(), []);
    }

    #[test]
    fn mirror_pod_has_the_annotation_and_no_uid() {
        let made = mirror_of(&pod("web-n", "h1", &[(HASH, "h1")]), None);
        assert!(is_mirror(&made) && made.metadata.uid.is_none());
    }
}
