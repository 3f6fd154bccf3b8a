//! Builds the strategic merge patch of a pod status, which touches only the fields that the kubelet owns.
//!
//! The patch does not depend on the current object, because the kubelet may not have observed its own last write yet.

use engenho_client::typed::Kind;
use engenho_podspec::status::{ALL_CONTAINERS_RESTARTING, KUBELET_CONDITIONS};
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use serde_json::{Map, Value, json};

/// The kubelet's conditions that are deleted when they no longer apply.
const TRANSIENT: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];
/// A condition that other components also set, and the reason that marks it as the kubelet's.
const DISRUPTION: (&str, &str) = ("DisruptionTarget", "TerminationByKubelet");
/// Fields that are cleared when absent.
const OPTIONAL: [&str; 6] = ["reason", "message", "podIP", "podIPs", "hostIP", "hostIPs"];
/// Lists that must be replaced instead of merged.
const MERGED: [&str; 2] = ["podIPs", "hostIPs"];

/// Returns the patch that sets the status of the pod with this UID.
pub(super) fn patch(uid: &str, status: &PodStatus) -> Value {
    let mut own = PodStatus {
        // Other components own these fields.
        nominated_node_name: None,
        resource_claim_statuses: None,
        extended_resource_claim_status: None,
        node_allocatable_resource_claim_statuses: None,
        // The kubelet does not monitor the health of volumes.
        volume_health: None,
        ..status.clone()
    };
    let conditions = own.conditions.get_or_insert_default();
    conditions.retain(is_own);
    let ended = TRANSIENT
        .into_iter()
        .filter(|name| !conditions.iter().any(|one| one.type_ == *name));
    let deletions = Vec::from_iter(ended.map(|name| json!({"type": name, "$patch": "delete"})));
    let mut fields = encode(own).unwrap_or_default();
    for field in OPTIONAL {
        fields.entry(field).or_insert(Value::Null);
    }
    for field in MERGED {
        if let Some(Value::Array(items)) = fields.get_mut(field) {
            items.push(json!({"$patch": "replace"}));
        }
    }
    let mut conditions = match fields.remove("conditions") {
        Some(Value::Array(conditions)) => conditions,
        _ => Vec::new(),
    };
    // Conditions are merged too: without explicit nulls, one that became true would keep its old reason.
    for condition in conditions.iter_mut().filter_map(Value::as_object_mut) {
        for field in ["reason", "message"] {
            condition.entry(field).or_insert(Value::Null);
        }
    }
    conditions.extend(deletions);
    fields.insert("conditions".to_owned(), Value::Array(conditions));
    json!({"metadata": {"uid": uid}, "status": fields})
}

fn is_own(condition: &PodCondition) -> bool {
    let name = condition.type_.as_str();
    KUBELET_CONDITIONS.contains(&name)
        || name == ALL_CONTAINERS_RESTARTING
        || (name, condition.reason.as_deref().unwrap_or_default()) == DISRUPTION
}

/// Returns the JSON fields of a status. It is encoded within a pod, whose codec is already compiled.
fn encode(status: PodStatus) -> Option<Map<String, Value>> {
    let pod = Pod {
        status: Some(status),
        ..Pod::default()
    };
    let mut pod: Value = serde_json::from_slice(pod.to_json().ok()?.as_bytes()).ok()?;
    pod.get_mut("status")?.as_object_mut().map(std::mem::take)
}

#[cfg(test)]
mod tests {
    use engenho_catalog::Catalog;
    use engenho_client::typed::testing::{assert_kept, samples_of, schemas};
    use engenho_features::KubernetesVersion;
    use engenho_patch::strategic;

    use super::*;

    #[test]
    fn patch_changes_only_kubelet_owned_fields() {
        let before = json!({"metadata": {"name": "p"}, "status": {
            "phase": "Running", "reason": "old", "podIPs": [{"ip": "10.0.0.1"}], "nominatedNodeName": "n",
            "conditions": [
                {"type": "Ready", "status": "True", "reason": "Old", "message": "old"},
                {"type": "PodResizePending", "status": "True"},
                {"type": "example.com/gate", "status": "True"},
                {"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"},
            ],
        }});
        let now: PodStatus = serde_json::from_value(json!({
            "phase": "Running", "podIPs": [{"ip": "10.0.0.2"}],
            "conditions": [{"type": "Ready", "status": "False"}, {"type": "example.com/gate", "status": "Old"}],
        }))
        .unwrap();
        let schema = Catalog::for_version(KubernetesVersion::V1_34)
            .schema("", "v1", "Pod")
            .unwrap();
        let patched = |before: Value| strategic::apply(before, patch("u", &now), &schema).unwrap();
        let after = patched(before);
        let expected = json!({"metadata": {"name": "p", "uid": "u"}, "status": {
            "phase": "Running", "podIPs": [{"ip": "10.0.0.2"}], "nominatedNodeName": "n",
            "conditions": [
                {"type": "Ready", "status": "False"},
                {"type": "example.com/gate", "status": "True"},
                {"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"},
            ],
        }});
        assert_eq!(after, expected);
        assert_eq!(patched(after.clone()), after);
        let first = patched(json!({}));
        assert_eq!(
            first["status"]["conditions"],
            json!([{"type": "Ready", "status": "False"}])
        );
    }

    /// The kubelet starts from the status in the API, so its copy of another writer's field can be stale. A new field
    /// fails this test until it is listed here or cleared in `patch`.
    #[test]
    fn patches_keep_fields_of_every_known_version() {
        let owned = [
            "status.allocatedResources",
            "status.containerStatuses",
            "status.ephemeralContainerStatuses",
            "status.hostIP",
            "status.hostIPs",
            "status.initContainerStatuses",
            "status.message",
            "status.observedGeneration",
            "status.phase",
            "status.podIP",
            "status.podIPs",
            "status.qosClass",
            "status.reason",
            "status.resize",
            "status.resources",
            "status.startTime",
        ];
        for schema in schemas("", "v1", "Pod") {
            let statuses = samples_of(schema.property("status").unwrap());
            let stored = json!({"metadata": {"uid": "u"}, "status": statuses[0]});
            for status in statuses {
                let patch = patch("u", &serde_json::from_value(status).unwrap());
                for field in patch["status"].as_object().unwrap().keys() {
                    let path = format!("status.{field}");
                    assert!(field == "conditions" || owned.contains(&path.as_str()), "{path}");
                }
                let after = strategic::apply(stored.clone(), patch, &schema).unwrap();
                assert_kept(&stored, &after, &owned);
            }
        }
    }
}
