//! Summaries of each ReplicaSet's Pods, so that scaling up and updating the status decode no Pod.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{Change, Key, controller_of};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use crate::pods::Readiness;

type Labels = BTreeMap<String, String>;

/// The fields of a Pod that its ReplicaSet's status depends on.
#[derive(Debug, Clone)]
pub(crate) struct Summary {
    /// Shared between Pods with equal labels.
    pub labels: Arc<Labels>,
    pub readiness: Readiness,
}

impl Summary {
    pub fn of(pod: &Pod) -> Self {
        Self::sharing(pod, None)
    }

    /// Counts the Pods whose labels match. Neighbours that share their labels are tested once.
    pub fn count_matching(pods: &[Self], matches: impl Fn(&Labels) -> bool) -> usize {
        let runs = pods.chunk_by(|one, next| Arc::ptr_eq(&one.labels, &next.labels));
        runs.filter(|run| matches(&run[0].labels)).map(<[_]>::len).sum()
    }

    fn sharing(pod: &Pod, sibling: Option<&Self>) -> Self {
        let labels = pod.metadata.labels.as_ref();
        let shared = sibling.map(|sibling| &sibling.labels);
        let shared = shared.filter(|shared| labels == Some(shared)).cloned();
        Self {
            labels: shared.unwrap_or_else(|| Arc::new(labels.cloned().unwrap_or_default())),
            readiness: Readiness::of(pod),
        }
    }
}

/// The active or the terminating Pods of each controlling owner, by the owner's UID.
#[derive(Default)]
pub(super) struct Summaries(Mutex<BTreeMap<String, BTreeMap<Key, Summary>>>);

impl Summaries {
    /// Applies a change. Only Pods that satisfy `is_kept` and have an owner of this kind are kept.
    pub fn apply(&self, kind: &str, is_kept: fn(&Pod) -> bool, change: &Change<Pod>) {
        let mut owners = self.0.lock();
        if let Some(owner) = change.before.as_ref().and_then(|pod| controller_of(&pod.metadata))
            && let Some(owned) = owners.get_mut(&owner.uid)
        {
            owned.remove(&change.key);
            if owned.is_empty() {
                owners.remove(&owner.uid);
            }
        }
        if let Some(pod) = change.after.as_ref().filter(|pod| is_kept(pod))
            && let Some(owner) = controller_of(&pod.metadata).filter(|owner| owner.kind == kind)
        {
            let owned = owners.entry(owner.uid.clone()).or_default();
            let summary = Summary::sharing(pod, owned.values().next());
            owned.insert(change.key.clone(), summary);
        }
    }

    pub fn of(&self, uid: &str) -> Vec<Summary> {
        let owners = self.0.lock();
        owners
            .get(uid)
            .into_iter()
            .flat_map(BTreeMap::values)
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

    use super::*;
    use crate::pods;

    fn pod(owner: &str, phase: &str, ready_s: Option<u64>) -> Option<Arc<Pod>> {
        let mut pod = pods::samples::pod("a", "n", phase, ready_s);
        pod.metadata.owner_references = Some(vec![OwnerReference {
            uid: owner.to_owned(),
            controller: Some(true),
            ..OwnerReference::default()
        }]);
        Some(Arc::new(pod))
    }

    #[test]
    fn summaries_follow_readiness_ownership_and_completion() {
        let (summaries, mut before) = (Summaries::default(), None);
        let mut change = |after: Option<Arc<Pod>>| {
            let (key, before) = (Key::new("ns", "a"), std::mem::replace(&mut before, after.clone()));
            summaries.apply("", pods::is_active, &Change { key, before, after });
            ["x", "y"].map(|uid| summaries.of(uid).first().map(|summary| summary.readiness))
        };
        let ready = Some(Readiness::Ready(Some(5_000)));
        assert_eq!(change(pod("x", "Pending", None)), [Some(Readiness::NotReady), None]);
        assert_eq!(change(pod("x", "Running", Some(5))), [ready, None]);
        assert_eq!(change(pod("y", "Running", Some(5))), [None, ready]);
        assert_eq!(change(pod("y", "Failed", None)), [None, None]);
        assert_eq!(change(pod("y", "Running", Some(5))), [None, ready]);
        assert_eq!(change(None), [None, None]);
        assert!(summaries.0.lock().is_empty());
    }
}
