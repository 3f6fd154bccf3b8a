//! What workloads have to know of a Pod: whether it counts, is ready, and since when.

use k8s_openapi::api::core::v1::{Pod, PodCondition, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use engenho_controller_runtime::times;

/// `status.phase`, empty before the API has seen the Pod.
pub(crate) fn phase(pod: &Pod) -> &str {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    phase.unwrap_or_default()
}

/// Whether it is being deleted.
pub(crate) fn is_ending(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Whether all of its containers have ended for good.
pub(crate) fn is_finished(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether it counts as a replica.
pub(crate) fn is_active(pod: &Pod) -> bool {
    !is_ending(pod) && !is_finished(pod)
}

/// The node that it is bound to, "" if there is none.
pub(crate) fn node(pod: &Pod) -> &str {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    node.unwrap_or_default()
}

fn ready(pod: &Pod) -> Option<&PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_deref().unwrap_or_default();
    let mut conditions = conditions.iter();
    conditions.find(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Whether it is ready.
pub(crate) fn is_ready(pod: &Pod) -> bool {
    ready(pod).is_some()
}

/// Since when it is ready, milliseconds since the Unix epoch; `None` if it isn't, or if nobody knows.
pub(crate) fn ready_since(pod: &Pod) -> Option<u64> {
    ready(pod)?.last_transition_time.as_ref().map(times::unix_ms)
}

/// When it is available if it stays ready, milliseconds since the Unix epoch.
fn available_at(pod: &Pod, min_ready_s: i32) -> Option<u64> {
    let ready = ready(pod)?;
    match u64::try_from(min_ready_s) {
        Err(_) | Ok(0) => Some(0),
        Ok(seconds) => {
            let since = times::unix_ms(ready.last_transition_time.as_ref()?);
            Some(since.saturating_add(seconds.saturating_mul(1000)))
        }
    }
}

/// Whether it has been ready for long enough.
pub(crate) fn is_available(pod: &Pod, min_ready_s: i32, now_unix_ms: u64) -> bool {
    available_at(pod, min_ready_s).is_some_and(|at| at <= now_unix_ms)
}

/// After how many milliseconds the next ready Pod becomes available; `None` if none is about to.
pub(crate) fn next_available_ms<'p>(
    pods: impl IntoIterator<Item = &'p Pod>,
    min_ready_s: i32,
    now_unix_ms: u64,
) -> Option<u64> {
    let pods = pods.into_iter().filter(|pod| !is_ending(pod));
    let later = pods.filter_map(|pod| available_at(pod, min_ready_s)?.checked_sub(now_unix_ms));
    later.filter(|wait| *wait > 0).min()
}

/// A new Pod of a template, without a name.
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

    /// A Pod on node `n` in a phase; `ready_s` is when it became ready, seconds since the Unix epoch.
    pub fn pod(name: &str, node: &str, phase: &str, ready_s: Option<u64>) -> Pod {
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
    fn what_ended_or_is_ending_does_not_count() {
        assert!(is_active(&pod("a", "", "Pending", None)));
        assert!(!is_active(&pod("a", "n", "Failed", None)));
        let mut ending = pod("a", "n", "Running", Some(1));
        ending.metadata.deletion_timestamp = Some(times::typed(5_000));
        assert!(!is_active(&ending));
    }
}
