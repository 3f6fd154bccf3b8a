//! Builds the strategic merge patch of a pod status, which touches only the fields that the kubelet owns.
//!
//! The patch does not depend on the current object, because the kubelet may not have observed its own last write yet.

use engenho_podspec::status::{ALL_CONTAINERS_RESTARTING, KUBELET_CONDITIONS};
use k8s_openapi::api::core::v1::PodStatus;
use serde_json::{Map, Value, json};

/// The kubelet's conditions that are deleted when they no longer apply.
const TRANSIENT: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];
/// A condition that other components also set, and the reason that marks it as the kubelet's.
const DISRUPTION: (&str, &str) = ("DisruptionTarget", "TerminationByKubelet");
/// Fields that other components own.
const FOREIGN: [&str; 4] = [
    "nominatedNodeName",
    "resourceClaimStatuses",
    "extendedResourceClaimStatus",
    "nodeAllocatableResourceClaimStatuses",
];
/// Fields that are cleared when absent.
const OPTIONAL: [&str; 6] = ["reason", "message", "podIP", "podIPs", "hostIP", "hostIPs"];
/// Lists that must be replaced instead of merged.
const MERGED: [&str; 2] = ["podIPs", "hostIPs"];

/// Returns the patch that sets the status of the pod with this UID.
pub(super) fn patch(uid: &str, status: &PodStatus) -> Value {
    let mut fields = match serde_json::to_value(status) {
        Ok(Value::Object(fields)) => fields,
        _ => Map::new(),
    };
    for field in FOREIGN {
        fields.remove(field);
    }
    for field in OPTIONAL {
        fields.entry(field).or_insert(Value::Null);
    }
    for field in MERGED {
        if let Some(Value::Array(items)) = fields.get_mut(field) {
            items.push(json!({"$patch": "replace"}));
        }
    }
    let is_own = |condition: &Value| {
        let text = |field: &str| condition[field].as_str().unwrap_or_default();
        KUBELET_CONDITIONS.contains(&text("type"))
            || text("type") == ALL_CONTAINERS_RESTARTING
            || (text("type"), text("reason")) == DISRUPTION
    };
    let mut conditions = match fields.remove("conditions") {
        Some(Value::Array(conditions)) => conditions,
        _ => Vec::new(),
    };
    conditions.retain(is_own);
    // Conditions are merged too: without explicit nulls, one that became true would keep its old reason.
    for condition in conditions.iter_mut().filter_map(Value::as_object_mut) {
        for field in ["reason", "message"] {
            condition.entry(field).or_insert(Value::Null);
        }
    }
    for name in TRANSIENT {
        if !conditions.iter().any(|one| one["type"] == name) {
            conditions.push(json!({"type": name, "$patch": "delete"}));
        }
    }
    fields.insert("conditions".to_owned(), Value::Array(conditions));
    json!({"metadata": {"uid": uid}, "status": fields})
}

#[cfg(test)]
mod tests {
    use engenho_catalog::Catalog;
    use engenho_patch::strategic;
    use engenho_typed::testing::{assert_kept, samples_of, schemas};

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
        let schema = Catalog::builtin().schema("", "v1", "Pod").unwrap();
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
    /// fails this test until it is listed here or in `FOREIGN`.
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
