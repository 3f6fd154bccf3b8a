//! Status patch for a Pod on a NotReady node.

use k8s_openapi::api::core::v1::{Node, Pod, PodCondition};
use revoada_core::health::Cause;
use serde_json::Value;

use crate::pods::{is_ready, set_condition, status_patch};

/// Returns whether a Node's pods count as not ready. After a verdict on its disk or runtime they may still serve, and a
/// Service may have no other endpoints.
pub(super) fn has_lost_pods(node: &Node) -> bool {
    let is_verdict = |reason: &str| Cause::from_name(reason).is_some();
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    !is_ready(node) && !conditions.any(|it| it.type_ == "Ready" && it.reason.as_deref().is_some_and(is_verdict))
}

/// Returns the patch that sets a Pod's `Ready` condition to false, or `None` if the condition is absent or already
/// false.
pub(super) fn not_ready(pod: &Pod, now_unix_ms: u64) -> Option<Value> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let ready = conditions
        .iter()
        .find(|condition| condition.type_ == "Ready" && condition.status != "False")?;
    let condition = PodCondition {
        status: "False".into(),
        ..ready.clone()
    };
    status_patch(pod, |status| set_condition(pod, status, condition, now_unix_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn verdict_does_not_make_pods_unready() {
        let of = |status: &str, reason: &str| {
            let conditions = json!([{"type": "Ready", "status": status, "reason": reason}]);
            has_lost_pods(&from_value(json!({"metadata": {}, "status": {"conditions": conditions}})).expect("a node"))
        };
        assert!(!of("True", "KubeletReady") && !of("False", "DiskStalled") && !of("False", "RuntimeFailed"));
        assert!(of("False", "KubeletNotReady") && of("Unknown", "NodeStatusUnknown"));
    }

    #[test]
    fn only_a_ready_pod_changes() {
        let of = |conditions: Value| {
            let pod = json!({"metadata": {"name": "p"}, "status": {"phase": "Running", "conditions": conditions}});
            not_ready(&from_value(pod).expect("a pod"), 1_700_000_000_000)
        };
        assert_eq!(of(json!([])), None);
        assert_eq!(of(json!([{"type": "Ready", "status": "False"}])), None);
        let patch = of(json!([{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": "True"}]));
        let conditions = &patch.expect("a change")["status"]["conditions"];
        assert_eq!(conditions[0], json!({"type": "Initialized", "status": "True"}));
        let ready = json!({"type": "Ready", "status": "False", "lastTransitionTime": "2023-11-14T22:13:20Z"});
        assert_eq!(conditions[1], ready);
    }
}
