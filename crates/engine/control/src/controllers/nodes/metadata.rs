//! Labels and annotations of a Node.

use engenho_controller_runtime::MemberInfo;
use std::collections::BTreeMap;

use revoada_core::Role;
use serde_json::{Map, Value};

/// Label with the short member ID. A Node without this label is not managed by this controller.
pub(super) const MEMBER: &str = "engenho.io/member";
const ROLE: &str = "engenho.io/role";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Annotation whose value `true` leaves [`CONTROL_PLANE`] to the administrator, whatever the member's role.
const MANUAL_CONTROL_PLANE: &str = "engenho.io/manual-control-plane-label";
const HOSTNAME: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";
/// Annotations that record which labels and taints came from the member's configuration.
const OWNED_LABELS: &str = "engenho.io/owned-labels";
pub(super) const OWNED_TAINTS: &str = "engenho.io/owned-taints";

/// Labels that the member's configuration cannot override.
const FIXED: [&str; 8] = [
    MEMBER,
    ROLE,
    CONTROL_PLANE,
    HOSTNAME,
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
];

/// Returns whether a Node was created for a member.
pub(super) fn is_member_node(node: &Value) -> bool {
    node["metadata"]["labels"][MEMBER].is_string()
}

/// Updates the labels that the controller manages.
pub(super) fn merge(node: &mut Value, member_info: &MemberInfo) {
    // The label tells whose taints were registered, so a successor takes it over with its first report.
    if member_info.report.is_some() || !is_member_node(node) {
        set(node, "labels", MEMBER, Some(&member_info.member_id.short()));
    }
    set(node, "labels", ROLE, Some(member_info.role.as_str()));
    let has_replica = matches!(member_info.role, Role::Voter | Role::Standby);
    // Manifests for k3s and k0s select the value `true`, which an import or an administrator may set.
    let is_manual = node["metadata"]["annotations"][MANUAL_CONTROL_PLANE] == "true";
    if !is_manual && (!has_replica || node["metadata"]["labels"][CONTROL_PLANE] != "true") {
        set(node, "labels", CONTROL_PLANE, has_replica.then_some(""));
    }
    // The node name, not the hostname: several members may share a host, and the scheduler must distinguish them.
    set(node, "labels", HOSTNAME, Some(&member_info.name));
    let Some(report) = &member_info.report else { return };
    for (key, value) in [("os", &report.machine.os), ("arch", &report.machine.arch)] {
        if !value.is_empty() {
            set(node, "labels", &format!("kubernetes.io/{key}"), Some(value));
            set(node, "labels", &format!("beta.kubernetes.io/{key}"), Some(value));
        }
    }
    let mut own: BTreeMap<&str, &str> = BTreeMap::new();
    if let Some(zone) = report.zone.as_deref().filter(|zone| !zone.is_empty()) {
        own.insert(ZONE, zone);
    }
    let given = report.labels.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    own.extend(given.filter(|(key, _)| !FIXED.contains(key)));
    for key in owned(node, OWNED_LABELS) {
        if !own.contains_key(key.as_str()) && !FIXED.contains(&key.as_str()) {
            set(node, "labels", &key, None);
        }
    }
    for (key, value) in &own {
        set(node, "labels", key, Some(value));
    }
    remember(node, OWNED_LABELS, own.keys().map(|key| (*key).to_owned()).collect());
}

/// Parses the comma-separated list in an annotation.
pub(super) fn owned(node: &Value, annotation: &str) -> Vec<String> {
    let text = node["metadata"]["annotations"][annotation].as_str().unwrap_or_default();
    text.split(',')
        .filter(|part| !part.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Stores a list in an annotation, or removes the annotation if the list is empty.
pub(super) fn remember(node: &mut Value, annotation: &str, list: Vec<String>) {
    let text = list.join(",");
    annotate(node, annotation, (!text.is_empty()).then_some(&text));
}

/// Sets or removes an annotation.
pub(super) fn annotate(node: &mut Value, key: &str, value: Option<&str>) {
    set(node, "annotations", key, value);
}

fn set(node: &mut Value, field: &str, key: &str, value: Option<&str>) {
    let metadata = &mut node["metadata"];
    match value {
        Some(value) => {
            if !metadata[field].is_object() {
                metadata[field] = Value::Object(Map::new());
            }
            metadata[field][key] = value.into();
        }
        None => {
            if let Some(map) = metadata.get_mut(field).and_then(Value::as_object_mut) {
                map.remove(key);
            }
        }
    }
}
