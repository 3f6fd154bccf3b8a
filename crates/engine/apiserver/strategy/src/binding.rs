//! `pods/binding`: assigning a pod to a node.

use engenho_apimachinery::json::{entries, items, text};
use engenho_patch::meta;
use serde_json::{Value, json};

use crate::json;

/// Assigns a pod to the Binding's node, copies the Binding's annotations and sets `PodScheduled`.
///
/// # Errors
/// The message for a 409 Conflict, if a precondition fails or the pod is terminating, already assigned or gated.
pub fn bind(pod: &mut Value, binding: &Value, now: &str) -> Result<(), String> {
    for (label, field) in [("UID", "uid"), ("ResourceVersion", "resourceVersion")] {
        let (wanted, actual) = (text(&binding["metadata"][field]), text(&pod["metadata"][field]));
        if !wanted.is_empty() && wanted != actual {
            return Err(format!(
                "Precondition failed: {label} in precondition: {wanted}, {label} in object meta: {actual}"
            ));
        }
    }
    let (name, node) = (meta::name(pod), text(&pod["spec"]["nodeName"]));
    if meta::deletion_timestamp(pod).is_some() {
        return Err(format!("pod {name} is being deleted, cannot be assigned to a host"));
    }
    if !node.is_empty() {
        return Err(format!("pod {name} is already assigned to node {node:?}"));
    }
    if !items(&pod["spec"]["schedulingGates"]).is_empty() {
        return Err(format!("pod {name} has non-empty .spec.schedulingGates"));
    }
    json::set(pod, "spec.nodeName", text(&binding["target"]["name"]));
    for (key, value) in entries(&binding["metadata"]["annotations"]) {
        meta::set_annotation(pod, key, text(value));
    }
    let scheduled = json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null});
    json::set_condition(pod, scheduled, now);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(spec: Value) -> Value {
        json!({"metadata": {"name": "p", "uid": "u", "resourceVersion": "7"}, "spec": spec})
    }

    #[test]
    fn binding_sets_node_annotations_and_condition_in_place() {
        let mut pod = pod(json!({}));
        pod["status"] = json!({"conditions": [
            {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "lastTransitionTime": "t0"},
            {"type": "Other", "status": "True"}]});
        let binding = json!({"metadata": {"uid": "u", "annotations": {"a": "b"}}, "target": {"name": "n"}});
        assert_eq!(bind(&mut pod, &binding, "t1"), Ok(()));
        assert_eq!(pod["spec"]["nodeName"], "n");
        assert_eq!(pod["metadata"]["annotations"], json!({"a": "b"}));
        assert_eq!(
            pod["status"]["conditions"][0],
            json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null, "lastTransitionTime": "t1"})
        );
    }

    #[test]
    fn gated_assigned_and_replaced_pods_are_rejected() {
        let refusal = |spec: Value, metadata: Value| {
            bind(
                &mut pod(spec),
                &json!({"metadata": metadata, "target": {"name": "n"}}),
                "t",
            )
            .unwrap_err()
        };
        assert_eq!(
            refusal(json!({"schedulingGates": [{"name": "g"}]}), json!({})),
            "pod p has non-empty .spec.schedulingGates"
        );
        assert_eq!(
            refusal(json!({"nodeName": "m"}), json!({})),
            "pod p is already assigned to node \"m\""
        );
        assert!(refusal(json!({}), json!({"uid": "v"})).starts_with("Precondition failed: UID"));
        assert!(refusal(json!({}), json!({"resourceVersion": "6"})).starts_with("Precondition failed: Resource"));
    }
}
