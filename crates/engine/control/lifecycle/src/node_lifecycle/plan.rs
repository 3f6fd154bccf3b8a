//! Status patch for a Pod on a NotReady node.

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use serde_json::Value;

use crate::pods::{set_condition, status_patch};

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
