//! The next step in the replacement of a pod.

use std::sync::Arc;

use engenho_apimachinery::maintenance::RETIRING;
use engenho_controller_runtime::times;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};

/// Annotation that asks for a pod's replacement, with one of the values below. Removing it cancels the request.
pub const REPLACE: &str = "engenho.io/replace";
/// The pod serves until its replacement is available. It requires [`can_surge`].
pub const SURGE: &str = "surge";
/// The pod is evicted as soon as its budget allows.
pub const EVICT: &str = "evict";
/// The pod is deleted at once, whatever its budget allows. That counts only on a drained Node.
pub const DELETE: &str = "delete";

/// Annotation of a released pod: the number of available pods that its ReplicaSet must have again.
const AWAITED: &str = "engenho.io/awaits-available-pods";
/// Annotation of a pod that pod failover has released. A planned release sets it too, so that a leader of 0.4.0 ends it.
pub(crate) const RELEASED: &str = "engenho.io/awaits-replacement";
pub(crate) const TEMPLATE_HASH: &str = "pod-template-hash";
/// Time for Services and gateways to stop sending requests to a pod, before its containers get their stop signal.
const RETIRING_MS: u64 = 2_000;

/// A pod, with the other pods of its workload.
pub(super) struct View<'a> {
    pub pod: &'a Pod,
    pub set: Option<&'a ReplicaSet>,
    pub deployment: Option<&'a Deployment>,
    /// The other pods of its controller, with those that were released from it.
    pub siblings: &'a [Arc<Pod>],
    pub is_on_drained_node: bool,
    pub now_unix_ms: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Nothing,
    /// Wait for a replacement.
    Wait,
    /// Take the pod out of its ReplicaSet, which must then reach this number of available pods.
    Release(usize),
    /// Mark the pod's endpoints as terminating, if it could be evicted now.
    Retire,
    WaitMs(u64),
    Evict,
    Delete,
    /// Undo the release and the mark.
    Restore,
}

fn annotation<'a>(pod: &'a Pod, key: &str) -> Option<&'a str> {
    pod.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Returns whether a pod's replacement was asked for, or has not been undone yet.
pub fn is_being_replaced(pod: &Pod) -> bool {
    [REPLACE, AWAITED, RETIRING]
        .iter()
        .any(|key| annotation(pod, key).is_some())
}

/// Returns whether this controller has released a pod, and not pod failover.
pub(crate) fn is_planned_release(pod: &Pod) -> bool {
    annotation(pod, AWAITED).is_some()
}

/// Returns a pod's controller, or the ReplicaSet that it was released from.
pub fn workload_of(pod: &Pod) -> Option<&OwnerReference> {
    let owners = pod.metadata.owner_references.as_deref()?;
    let controller = owners.iter().find(|owner| owner.controller == Some(true));
    let is_former = |owner: &&OwnerReference| owner.kind == "ReplicaSet" && annotation(pod, AWAITED).is_some();
    controller.or_else(|| owners.iter().find(is_former))
}

/// Returns whether a Deployment allows a pod more than it asks for, and its ReplicaSet can release one.
pub fn can_surge(set: &ReplicaSet, deployment: &Deployment) -> bool {
    let strategy = deployment.spec.strategy.as_ref();
    let is_forbidden = match strategy.and_then(|it| it.rolling_update.as_ref()?.max_surge.as_ref()) {
        Some(IntOrString::Int(pods)) => *pods == 0,
        Some(IntOrString::String(percent)) => percent == "0%",
        None => strategy.is_some_and(|it| it.type_.as_deref() == Some("Recreate")),
    };
    !is_forbidden && template_hash(set).is_some()
}

fn template_hash(set: &ReplicaSet) -> Option<&String> {
    set.spec.selector.match_labels.as_ref()?.get(TEMPLATE_HASH)
}

/// Returns the time since which a pod is ready, unless it is about to stop.
fn ready_since_ms(pod: &Pod) -> Option<u64> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    let ready = conditions.find(|condition| condition.type_ == "Ready" && condition.status == "True")?;
    let is_stopping = pod.metadata.deletion_timestamp.is_some() || annotation(pod, RETIRING).is_some();
    (!is_stopping).then(|| ready.last_transition_time.as_ref().map_or(0, times::unix_ms))
}

impl View<'_> {
    pub(super) fn next(&self) -> Step {
        let pod = self.pod;
        if pod.metadata.deletion_timestamp.is_some() || !is_being_replaced(pod) {
            return Step::Nothing;
        }
        let Some(mode) = annotation(pod, REPLACE) else {
            return Step::Restore;
        };
        if mode == DELETE && self.is_on_drained_node {
            return Step::Delete;
        }
        if let Some(since_ms) = annotation(pod, RETIRING) {
            // The clock of an earlier leader may have been ahead.
            let passed_ms = self.now_unix_ms.abs_diff(since_ms.parse().unwrap_or(0));
            return match RETIRING_MS.saturating_sub(passed_ms) {
                0 => Step::Evict,
                left_ms => Step::WaitMs(left_ms),
            };
        }
        let is_ready = ready_since_ms(pod).is_some();
        let ready = || self.siblings.iter().filter(|other| ready_since_ms(other).is_some());
        match (mode, annotation(pod, AWAITED)) {
            (SURGE, None) if !self.set.zip(self.deployment).is_some_and(|(a, b)| can_surge(a, b)) => Step::Nothing,
            (SURGE, None) if is_ready => Step::Release(ready().count() + 1),
            (SURGE, Some(awaited)) if is_ready && !self.has_available(awaited.parse().unwrap_or(usize::MAX)) => {
                Step::Wait
            }
            (SURGE | EVICT, _) if is_ready && ready().next().is_some() => Step::Retire,
            (SURGE | EVICT, _) => Step::Evict,
            _ => Step::Nothing,
        }
    }

    /// Returns whether the ReplicaSet has this many available pods that stay, or all that it asks for.
    fn has_available(&self, awaited: usize) -> bool {
        let Some(spec) = self.set.map(|set| &set.spec) else {
            return true;
        };
        let min_ready_ms = u64::try_from(spec.min_ready_seconds.unwrap_or(0)).unwrap_or(0) * 1000;
        let is_available = |since_ms: u64| min_ready_ms == 0 || since_ms + min_ready_ms <= self.now_unix_ms;
        let kept = self.siblings.iter().filter(|pod| annotation(pod, AWAITED).is_none());
        let available = kept.filter(|pod| ready_since_ms(pod).is_some_and(is_available));
        available.count() >= awaited.min(usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0))
    }
}

/// Returns the patch that takes a pod out of its ReplicaSet. The pod stays its dependent, and keeps its Services.
pub(crate) fn release_patch(pod: &Pod, annotations: &Value) -> Value {
    let mut owners = pod.metadata.owner_references.clone().unwrap_or_default();
    for owner in owners.iter_mut().filter(|owner| owner.controller == Some(true)) {
        owner.controller = Some(false);
    }
    json!({"metadata": {
        "resourceVersion": pod.metadata.resource_version,
        "labels": {TEMPLATE_HASH: null},
        "annotations": annotations,
        "ownerReferences": owners,
    }})
}

pub(super) fn awaiting(available: usize) -> Value {
    json!({AWAITED: available.to_string(), RELEASED: "Replaced"})
}

/// Returns the patch that marks a pod's endpoints as terminating, or ends that.
pub(super) fn retiring_patch(pod: &Pod, since_unix_ms: Option<u64>) -> Value {
    json!({"metadata": {
        "resourceVersion": pod.metadata.resource_version,
        "annotations": {RETIRING: since_unix_ms.map(|ms| ms.to_string())},
    }})
}

/// Returns the patch that gives a pod back to its Services and its ReplicaSet.
pub(super) fn restore_patch(pod: &Pod, set: Option<&ReplicaSet>) -> Value {
    let mut patch = retiring_patch(pod, None);
    patch["metadata"]["annotations"][AWAITED] = Value::Null;
    if let Some(set) = set.filter(|_| annotation(pod, AWAITED).is_some()) {
        let mut owners = pod.metadata.owner_references.clone().unwrap_or_default();
        for owner in &mut owners {
            if Some(&owner.uid) == set.metadata.uid.as_ref() {
                owner.controller = Some(true);
            }
        }
        patch["metadata"]["annotations"][RELEASED] = Value::Null;
        patch["metadata"]["ownerReferences"] = json!(owners);
        patch["metadata"]["labels"] = json!({TEMPLATE_HASH: template_hash(set)});
    }
    patch
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 100_000;

    fn pod(ready_since_s: Option<u64>, annotations: &Value) -> Arc<Pod> {
        let ready = ready_since_s
            .map(|since| json!({"type": "Ready", "status": "True", "lastTransitionTime": times::typed(since * 1000)}));
        let pod = json!({"metadata": {"annotations": annotations}, "status": {"conditions": Vec::from_iter(ready)}});
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    fn step(pod: &Pod, siblings: &[Arc<Pod>], replicas: i32, strategy: &Value) -> Step {
        let selector = json!({"matchLabels": {TEMPLATE_HASH: "a"}});
        let set = json!({"spec": {"replicas": replicas, "minReadySeconds": 10, "selector": selector}});
        let deployment = json!({"spec": {"selector": {}, "template": {}, "strategy": strategy}});
        let view = View {
            pod,
            set: Some(&serde_json::from_value(set).unwrap()),
            deployment: Some(&serde_json::from_value(deployment).unwrap()),
            siblings,
            is_on_drained_node: false,
            now_unix_ms: NOW_MS,
        };
        view.next()
    }

    #[test]
    fn surging_pod_stops_only_after_its_replacement_is_available() {
        let step = |pod: &Pod, siblings: &[Arc<Pod>], replicas| step(pod, siblings, replicas, &json!({}));
        let other = |since| pod(since, &json!({}));
        let asked = pod(Some(1), &json!({REPLACE: SURGE}));
        assert_eq!(step(&asked, &[other(Some(1)), other(None)], 3), Step::Release(2));
        let released = pod(Some(1), &json!({REPLACE: SURGE, AWAITED: "2"}));
        for (second, replicas, expected) in [
            (other(None), 3, Step::Wait),
            (other(Some(95)), 3, Step::Wait),
            (released.clone(), 3, Step::Wait),
            (other(Some(90)), 3, Step::Retire),
            (other(None), 1, Step::Retire),
        ] {
            assert_eq!(step(&released, &[other(Some(1)), second], replicas), expected);
        }
        for (since_ms, expected) in [("99500", Step::WaitMs(1500)), ("98000", Step::Evict)] {
            let retiring = pod(Some(1), &json!({REPLACE: SURGE, AWAITED: "2", RETIRING: since_ms}));
            assert_eq!(step(&retiring, &[], 2), expected);
        }
    }

    #[test]
    fn deployment_that_allows_no_further_pod_does_not_surge() {
        let asked = pod(Some(1), &json!({REPLACE: SURGE}));
        for strategy in [json!({"type": "Recreate"}), json!({"rollingUpdate": {"maxSurge": 0}})] {
            assert_eq!(step(&asked, &[], 1, &strategy), Step::Nothing);
        }
    }

    #[test]
    fn lone_pod_is_evicted_without_a_delay() {
        let asked = pod(Some(1), &json!({REPLACE: EVICT}));
        assert_eq!(step(&asked, &[], 1, &json!({})), Step::Evict);
        assert_eq!(step(&asked, &[pod(Some(1), &json!({}))], 2, &json!({})), Step::Retire);
    }

    #[test]
    fn annotation_passes_no_budget_outside_a_drain() {
        let asked = pod(Some(1), &json!({REPLACE: DELETE}));
        assert_eq!(step(&asked, &[], 1, &json!({})), Step::Nothing);
    }

    #[test]
    fn withdrawn_request_restores_the_pod() {
        for left in [json!({AWAITED: "1"}), json!({RETIRING: "1"})] {
            assert_eq!(step(&pod(Some(1), &left), &[], 1, &json!({})), Step::Restore);
        }
    }
}
