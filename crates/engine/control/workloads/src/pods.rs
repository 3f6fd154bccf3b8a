//! Pod state for workload controllers: active, ready and available.

use k8s_openapi::api::core::v1::{Pod, PodCondition, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use engenho_controller_runtime::times;

/// Returns `status.phase`, which is empty for a Pod that was not created yet.
pub(crate) fn phase(pod: &Pod) -> &str {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    phase.unwrap_or_default()
}

/// Returns whether the Pod has a deletion timestamp.
pub(crate) fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Returns whether the Pod's phase is `Succeeded` or `Failed`.
pub(crate) fn is_finished(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Returns whether the Pod counts as a replica: it is neither terminating nor finished.
pub(crate) fn is_active(pod: &Pod) -> bool {
    !is_terminating(pod) && !is_finished(pod)
}

/// Returns the Pod's node name, or "" if it is unscheduled.
pub(crate) fn node(pod: &Pod) -> &str {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    node.unwrap_or_default()
}

fn ready(pod: &Pod) -> Option<&PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_deref().unwrap_or_default();
    let mut conditions = conditions.iter();
    conditions.find(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Returns whether the Pod is ready.
pub(crate) fn is_ready(pod: &Pod) -> bool {
    ready(pod).is_some()
}

/// Returns the time at which the Pod became ready in Unix milliseconds, or `None` if it is not ready or the time is
/// unknown.
pub(crate) fn ready_since(pod: &Pod) -> Option<u64> {
    ready(pod)?.last_transition_time.as_ref().map(times::unix_ms)
}

/// The readiness of a Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readiness {
    NotReady,
    /// Ready since this time in Unix milliseconds, if it is known.
    Ready(Option<u64>),
}

impl Readiness {
    pub(crate) fn of(pod: &Pod) -> Self {
        ready(pod).map_or(Self::NotReady, |_| Self::Ready(ready_since(pod)))
    }

    /// Returns the time at which a ready Pod becomes available, in Unix milliseconds.
    fn available_at(self, min_ready_s: i32) -> Option<u64> {
        let Self::Ready(since) = self else { return None };
        match u64::try_from(min_ready_s) {
            Err(_) | Ok(0) => Some(0),
            Ok(seconds) => Some(since?.saturating_add(seconds.saturating_mul(1000))),
        }
    }

    pub(crate) fn is_available(self, min_ready_s: i32, now_unix_ms: u64) -> bool {
        self.available_at(min_ready_s).is_some_and(|at| at <= now_unix_ms)
    }

    /// Returns the milliseconds until a ready Pod becomes available, unless it already is.
    pub(crate) fn available_in_ms(self, min_ready_s: i32, now_unix_ms: u64) -> Option<u64> {
        let wait = self.available_at(min_ready_s)?.checked_sub(now_unix_ms);
        wait.filter(|wait| *wait > 0)
    }
}

/// Returns whether the Pod has been ready for `minReadySeconds`.
pub(crate) fn is_available(pod: &Pod, min_ready_s: i32, now_unix_ms: u64) -> bool {
    Readiness::of(pod).is_available(min_ready_s, now_unix_ms)
}

/// Returns the milliseconds until the next ready Pod becomes available, if any will.
pub(crate) fn next_available_ms<'p>(
    pods: impl IntoIterator<Item = &'p Pod>,
    min_ready_s: i32,
    now_unix_ms: u64,
) -> Option<u64> {
    let pods = pods.into_iter().filter(|pod| !is_terminating(pod));
    let waits = pods.filter_map(|pod| Readiness::of(pod).available_in_ms(min_ready_s, now_unix_ms));
    waits.min()
}

/// Builds an unnamed Pod from a template.
pub(crate) fn of_template(template: &PodTemplateSpec, namespace: &str, owner: OwnerReference) -> Pod {
    let metadata = template.metadata.clone().unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            namespace: Some(namespace.to_owned()),
            labels: metadata.labels,
            annotations: metadata.annotations,
            finalizers: metadata.finalizers,
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: Some(template.spec.clone().unwrap_or_default()),
        status: None,
    }
}

/// Pods for tests.
#[cfg(test)]
pub(crate) mod samples {
    use serde_json::json;

    use super::*;

    /// Builds a Pod on a node in a phase. `ready_s` is the time at which it became ready, in Unix seconds.
    pub(crate) fn pod(name: &str, node: &str, phase: &str, ready_s: Option<u64>) -> Pod {
        let mut conditions = Vec::new();
        if let Some(seconds) = ready_s {
            let since = times::text(seconds * 1000);
            conditions.push(json!({"type": "Ready", "status": "True", "lastTransitionTime": since}));
        }
        serde_json::from_value(json!({
            "metadata": {"name": name, "namespace": "ns", "uid": format!("uid-{name}"), "creationTimestamp": times::text(0)},
            "spec": {"containers": [], "nodeName": node},
            "status": {"phase": phase, "conditions": conditions},
        }))
        .unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::samples::pod;
    use super::*;

    #[test]
    fn a_pod_is_available_once_it_was_ready_for_long_enough() {
        let young = pod("a", "n", "Running", Some(95));
        assert!(is_available(&young, 0, 96_000));
        assert!(!is_available(&young, 10, 96_000));
        assert!(is_available(&young, 10, 105_000));
        assert!(!is_available(&pod("b", "n", "Running", None), 0, 96_000));
        let old = pod("c", "n", "Running", Some(1));
        assert_eq!(next_available_ms([&young, &old], 10, 96_000), Some(9_000));
        assert_eq!(next_available_ms([&old], 10, 96_000), None);
    }

    #[test]
    fn finished_and_terminating_pods_are_not_active() {
        assert!(is_active(&pod("a", "", "Pending", None)));
        assert!(!is_active(&pod("a", "n", "Failed", None)));
        let mut ending = pod("a", "n", "Running", Some(1));
        ending.metadata.deletion_timestamp = Some(times::typed(5_000));
        assert!(!is_active(&ending));
    }
}
