//! Selection of the Pods that PodGC force-deletes.

use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::Value;

use crate::pods::{disruption, is_ready, is_terminal, node_of, phase, set_condition, status_patch};

/// Default number of terminated Pods to keep (upstream's `--terminated-pod-gc-threshold`).
pub(super) const TERMINATED_MAX: usize = 12_500;
/// Time in milliseconds that a node must be missing before its Pods are deleted.
pub(super) const QUARANTINE_MS: u64 = 40_000;
/// Taint with which an administrator marks a node as out of service.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Deletion order of terminated Pods: evicted ones first, then the oldest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    is_not_evicted: bool,
    created_unix_ms: u64,
    pub name: String,
    pub namespace: String,
}

/// Returns the rank of a terminated Pod, or `None` for any other.
pub(super) fn rank(pod: &Pod) -> Option<Rank> {
    if matches!(phase(pod), "Pending" | "Running" | "Unknown") {
        return None;
    }
    let reason = pod.status.as_ref().and_then(|status| status.reason.as_deref());
    Some(Rank {
        is_not_evicted: !(phase(pod) == "Failed" && reason == Some("Evicted")),
        created_unix_ms: pod.metadata.creation_timestamp.as_ref().map_or(0, times::unix_ms),
        name: pod.metadata.name.clone().unwrap_or_default(),
        namespace: pod.metadata.namespace.clone().unwrap_or_default(),
    })
}

/// Reason for force-deleting a Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The Pod's node no longer exists.
    Orphaned,
    /// The Pod is terminating on an out-of-service node.
    OutOfService,
    /// The Pod is terminating and was never scheduled.
    Unscheduled,
}

/// Returns whether a node is NotReady and has the out-of-service taint.
pub(super) fn is_out_of_service(node: &Node) -> bool {
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    !is_ready(node) && taints.into_iter().any(|taint| taint.key == OUT_OF_SERVICE)
}

/// Returns the reason to force-delete a Pod now, if any. `node` is its Node if that exists. `is_missed` is set if the
/// Node has been missing for the quarantine period.
pub(super) fn cause(pod: &Pod, node: Option<&Node>, is_missed: bool) -> Option<Cause> {
    let is_terminating = pod.metadata.deletion_timestamp.is_some();
    // A terminal Pod that was already force-deleted only waits for its finalizers.
    if is_terminating && is_terminal(pod) && pod.metadata.deletion_grace_period_seconds == Some(0) {
        return None;
    }
    if node_of(pod).is_empty() {
        return is_terminating.then_some(Cause::Unscheduled);
    }
    match node {
        None => is_missed.then_some(Cause::Orphaned),
        Some(node) => (is_terminating && is_out_of_service(node)).then_some(Cause::OutOfService),
    }
}

/// Returns the patch that marks a Pod as Failed before its deletion. Without a kubelet it would otherwise stay Running
/// forever.
pub(super) fn failure(pod: &Pod, cause: Option<Cause>, now_unix_ms: u64) -> Option<Value> {
    if is_terminal(pod) {
        return None;
    }
    status_patch(pod, |status| {
        status.phase = Some("Failed".into());
        if cause == Some(Cause::Orphaned) {
            let condition = disruption("DeletionByPodGC", "PodGC: node no longer exists");
            set_condition(pod, status, condition, now_unix_ms);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    fn pod(node: &str, phase: &str, terminating: bool) -> Pod {
        let mut pod = json!({
            "metadata": {"name": "p", "namespace": "ns", "generation": 3},
            "spec": {"nodeName": node, "containers": []},
            "status": {"phase": phase},
        });
        if terminating {
            pod["metadata"]["deletionTimestamp"] = "2023-11-14T22:13:20Z".into();
        }
        from_value(pod).expect("a pod")
    }

    fn node(ready: &str, taint: &str) -> Node {
        let node = json!({
            "metadata": {"name": "n"},
            "spec": {"taints": [{"key": taint, "effect": "NoExecute"}]},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        });
        from_value(node).expect("a node")
    }

    #[test]
    fn cause_selects_orphaned_unscheduled_and_out_of_service_pods() {
        let (down, up, silent) = (
            node("Unknown", OUT_OF_SERVICE),
            node("True", OUT_OF_SERVICE),
            node("Unknown", "x"),
        );
        let cases = [
            (pod("", "Pending", true), None, false, Some(Cause::Unscheduled)),
            (pod("", "Pending", false), None, false, None),
            (pod("n", "Running", false), None, true, Some(Cause::Orphaned)),
            (pod("n", "Succeeded", false), None, true, Some(Cause::Orphaned)),
            (pod("n", "Running", false), None, false, None),
            (pod("n", "Running", true), Some(&down), false, Some(Cause::OutOfService)),
            (pod("n", "Running", false), Some(&down), false, None),
            (pod("n", "Running", true), Some(&up), false, None),
            (pod("n", "Running", true), Some(&silent), false, None),
        ];
        for (pod, node, is_missed, wanted) in cases {
            assert_eq!(cause(&pod, node, is_missed), wanted, "{pod:?}");
        }
        let mut ended = pod("n", "Failed", true);
        ended.metadata.deletion_grace_period_seconds = Some(0);
        assert_eq!(cause(&ended, None, true), None);
    }

    #[test]
    fn pod_is_marked_failed_before_deletion() {
        let now = 1_700_000_000_000;
        assert_eq!(failure(&pod("n", "Succeeded", false), Some(Cause::Orphaned), now), None);
        let patch = failure(&pod("n", "Running", false), Some(Cause::Orphaned), now).expect("a change");
        assert_eq!(patch["status"]["phase"], "Failed");
        let condition = &patch["status"]["conditions"][0];
        assert_eq!(
            (&condition["type"], &condition["reason"]),
            (&json!("DisruptionTarget"), &json!("DeletionByPodGC"))
        );
        assert_eq!(condition["observedGeneration"], 3);
        let patch = failure(&pod("", "Pending", true), Some(Cause::Unscheduled), now).expect("a change");
        assert!(patch["status"]["conditions"].is_null());
    }

    #[test]
    fn evicted_pods_go_first_then_the_oldest() {
        let of = |name: &str, phase: &str, reason: &str, created: &str| {
            let pod = json!({
                "metadata": {"name": name, "creationTimestamp": created},
                "status": {"phase": phase, "reason": reason},
            });
            rank(&from_value(pod).expect("a pod"))
        };
        assert_eq!(of("a", "Running", "", "2023-11-14T22:13:20Z"), None);
        let mut ranks = [
            of("new", "Succeeded", "", "2023-11-14T22:13:21Z"),
            of("old", "Failed", "", "2023-11-14T22:13:20Z"),
            of("evicted", "Failed", "Evicted", "2023-11-14T22:13:22Z"),
        ];
        ranks.sort();
        let names: Vec<String> = ranks.into_iter().flatten().map(|rank| rank.name).collect();
        assert_eq!(names, ["evicted", "old", "new"]);
    }
}
