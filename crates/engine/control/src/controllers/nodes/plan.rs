//! Desired state of a Node, computed from the stored Node and its member.
//!
//! Users also write to Nodes, so only the labels, taints, annotations, conditions and resources that the cluster
//! manages are changed. Labels and taints from a member's configuration are recorded in annotations, so that they can
//! be removed when the configuration drops them.

use engenho_controller_runtime::MemberInfo;
use foundation::ordered::Order;
use std::collections::BTreeMap;

use engenho_features::Features;
use revoada_core::{Class, MemberId, Role};
use serde_json::{Value, json};

use super::faults::Faults;
use super::{metadata, status, taints};

/// The next write that moves a Node toward its desired state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Write {
    /// The Node does not exist.
    Create(Value),
    /// Metadata or spec differ.
    Replace(Value),
    /// The status differs.
    Status(Value),
}

/// Name of a Node.
pub(super) fn name(node: &Value) -> &str {
    node["metadata"]["name"].as_str().unwrap_or_default()
}

/// Returns whether the Node's `Ready` condition is true.
pub(super) fn is_ready(node: &Value) -> bool {
    let conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions
        .into_iter()
        .any(|c| c["type"] == "Ready" && c["status"] == "True")
}

/// Returns the members that get a Node, and those that do not because another member has the same name. A live member
/// wins the name, then the one with the smaller ID.
pub(super) fn wanted(members: &[MemberInfo]) -> (Vec<&MemberInfo>, Vec<&MemberInfo>) {
    let mut nodes: Vec<&MemberInfo> = members.iter().filter(|m| m.class != Class::Witness).collect();
    nodes.order_by_key(|m| (!m.is_alive, m.member_id));
    let (mut by_name, mut duplicates) = (BTreeMap::new(), Vec::new());
    for node in nodes {
        if by_name.contains_key(&node.name) {
            duplicates.push(node);
        } else {
            by_name.insert(&node.name, node);
        }
    }
    (by_name.into_values().collect(), duplicates)
}

/// Returns the Nodes whose member has been removed. An empty member list means that membership is unknown, so no Node
/// is returned.
pub(super) fn departed<'v>(existing: &'v [Value], members: &[MemberInfo]) -> Vec<&'v Value> {
    if members.is_empty() {
        return Vec::new();
    }
    let stays = |node: &Value| {
        members
            .iter()
            .any(|m| m.class != Class::Witness && m.name == name(node))
    };
    existing
        .iter()
        .filter(|node| metadata::is_member_node(node) && !stays(node))
        .collect()
}

/// Returns the next write to a removed member's Node that another controller's finalizer keeps. The Node must show as
/// unreachable, or it would keep its pods and attract new ones.
pub(super) fn next_write_to_departed(node: &Value, features: Features, now_unix_ms: u64) -> Option<Write> {
    let gone = MemberInfo {
        name: name(node).to_owned(),
        member_id: MemberId([0; 32]),
        role: Role::Worker,
        class: Class::Node,
        is_alive: false,
        liveness_since_unix_ms: 0,
        pod_cidr: None,
        report: None,
    };
    let mut new = node.clone();
    status::merge(&mut new, &gone, &Faults::default(), features, now_unix_ms);
    if new != *node {
        return Some(Write::Status(new));
    }
    taints::merge(&mut new, &gone, &Faults::default(), now_unix_ms);
    (new != *node).then_some(Write::Replace(new))
}

/// Returns the next write to a member's Node, or `None` if the Node is up to date.
pub(super) fn next_write(
    existing: Option<&Value>,
    member_info: &MemberInfo,
    faults: &Faults,
    features: Features,
    now_unix_ms: u64,
) -> Option<Write> {
    let Some(node) = existing else {
        let mut node = json!({
            "kind": "Node",
            "apiVersion": "v1",
            "metadata": {"name": member_info.name},
            "spec": {},
            "status": {},
        });
        status::merge(&mut node, member_info, faults, features, now_unix_ms);
        merge(&mut node, member_info, faults, now_unix_ms);
        return Some(Write::Create(node));
    };
    // Status first, because clients wait for the condition.
    let mut new = node.clone();
    status::merge(&mut new, member_info, faults, features, now_unix_ms);
    if new != *node {
        return Some(Write::Status(new));
    }
    merge(&mut new, member_info, faults, now_unix_ms);
    (new != *node).then_some(Write::Replace(new))
}

fn merge(node: &mut Value, member_info: &MemberInfo, faults: &Faults, now_unix_ms: u64) {
    taints::merge(node, member_info, faults, now_unix_ms);
    metadata::merge(node, member_info);
    if let Some(cidr) = &member_info.pod_cidr {
        node["spec"]["podCIDR"] = cidr.as_str().into();
        node["spec"]["podCIDRs"] = json!([cidr]);
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
