//! Summaries of each ReplicaSet's Pods, so that scaling up and updating the status decode no Pod.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{Change, Key, controller_of};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use crate::pods::Readiness;

type Labels = BTreeMap<String, String>;

/// Number of label sets that are searched for an equal one. A ReplicaSet usually has one for each zone.
const LABEL_SETS_MAX: usize = 16;

/// The fields of a Pod that its ReplicaSet's status depends on.
#[derive(Debug, Clone)]
pub(crate) struct Summary {
    /// Shared between Pods with equal labels.
    pub labels: Arc<Labels>,
    pub readiness: Readiness,
}

impl Summary {
    pub(crate) fn of(pod: &Pod) -> Self {
        Self::sharing(pod, std::iter::empty())
    }

    /// Counts the Pods whose labels match. Shared labels are tested once.
    pub(crate) fn count_matching(pods: &[Self], matches: impl Fn(&Labels) -> bool) -> usize {
        let mut tested: Vec<(&Arc<Labels>, bool)> = Vec::new();
        let results = pods.iter().map(|pod| {
            let known = tested.iter().find(|(labels, _)| Arc::ptr_eq(labels, &pod.labels));
            known.map(|(_, result)| *result).unwrap_or_else(|| {
                let result = matches(&pod.labels);
                tested.truncate(LABEL_SETS_MAX - 1);
                tested.push((&pod.labels, result));
                result
            })
        });
        results.map(usize::from).sum()
    }

    fn sharing<'a>(pod: &Pod, siblings: impl Iterator<Item = &'a Self>) -> Self {
        let labels = pod.metadata.labels.as_ref();
        let mut known = siblings.take(LABEL_SETS_MAX).map(|sibling| &sibling.labels);
        let shared = known.find(|shared| labels == Some(shared)).cloned();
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
    pub(crate) fn apply(&self, kind: &str, is_kept: fn(&Pod) -> bool, change: &Change<Pod>) {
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
            let summary = Summary::sharing(pod, owned.values());
            owned.insert(change.key.clone(), summary);
        }
    }

    pub(crate) fn of(&self, uid: &str) -> Vec<Summary> {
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
    fn labels_are_tested_once_for_each_zone() {
        let mut summaries = Vec::new();
        for number in 0..30 {
            let mut pod = Pod::default();
            pod.metadata.labels = Some([("zone".to_owned(), (number % 3).to_string())].into());
            summaries.push(Summary::sharing(&pod, summaries.iter()));
        }
        let tests = std::cell::Cell::new(0);
        let count = Summary::count_matching(&summaries, |labels| {
            tests.update(|tests| tests + 1);
            labels["zone"] == "1"
        });
        assert_eq!((count, tests.get()), (10, 3));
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
