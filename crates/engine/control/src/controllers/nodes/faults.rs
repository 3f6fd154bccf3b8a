//! The verdicts of the health model that a Node shows in its conditions and taints.

use engenho_controller_runtime::{ClusterHealth, MemberInfo};
use revoada_core::health::{Cause, Finding};
use serde_json::Value;

use super::plan::name;
use super::taints::NOT_READY;

/// Key of the taint for a network fault.
pub(super) const NETWORK_UNAVAILABLE: &str = "node.kubernetes.io/network-unavailable";

/// The faults of one member.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// A fault of the disk or the container runtime.
    pub not_ready: Option<Finding>,
    /// A fault of the network, unless most members share it and no healthy Node remains. Load balancers such as MetalLB
    /// leave out each Node with its condition.
    pub network: Option<Finding>,
    /// True if the member has a fault, and a healthy Node could take its new pods.
    pub has_alternative: bool,
    /// True while the member is silent. Its Node then keeps the faults that it shows.
    pub is_unknown: bool,
}

impl Faults {
    /// Returns the faults of `member`. `members` are all that have a Node, and `nodes` are the stored Nodes.
    pub(crate) fn of(member: &MemberInfo, members: &[&MemberInfo], nodes: &[Value], health: &ClusterHealth) -> Self {
        let finding = |is_meant: fn(Cause) -> bool| {
            let mut verdicts = health.verdicts.of(&member.member_id).iter();
            verdicts.find(|it| is_meant(it.cause())).map(|it| it.finding.clone())
        };
        let node_of = |member: &MemberInfo| nodes.iter().find(|node| name(node) == member.name);
        let is_faulty = |member: &MemberInfo| {
            let mut verdicts = health.verdicts.of(&member.member_id).iter();
            health.verdicts.is_degraded(&member.member_id) || verdicts.any(|it| it.cause() == Cause::RuntimeFailed)
        };
        let is_alternative = |other: &&MemberInfo| {
            let mut own = node_of(member).map(barriers).unwrap_or_default();
            // The fault itself causes this taint, so another Node that has it is no alternative.
            own.retain(|key| key.as_str() != Some(NOT_READY));
            other.is_alive
                && !is_faulty(other)
                && node_of(other).is_some_and(|node| {
                    !is_plugin_down(&node["status"]) && barriers(node).iter().all(|key| own.contains(key))
                })
        };
        let has_alternative = is_faulty(member) && members.iter().any(is_alternative);
        // The last usable Node does not wait out its recovery.
        let disk = finding(Cause::is_disk).filter(|finding| has_alternative || !finding.is_recovering);
        // A kubelet that cannot start containers stays ready while it has running ones.
        let kubelet = member.report.as_ref().and_then(|report| report.agent.as_ref());
        let attracts_pods = has_alternative && kubelet.is_some_and(|kubelet| kubelet.not_ready.is_none());
        Self {
            not_ready: disk.or_else(|| finding(|cause| cause == Cause::RuntimeFailed).filter(|_| attracts_pods)),
            network: finding(Cause::is_network).filter(|_| has_alternative || !health.verdicts.is_widespread()),
            has_alternative,
            is_unknown: health.silent.contains(&member.member_id),
        }
    }
}

/// Returns the keys of the taints that keep new pods off a Node, except that for a network fault.
fn barriers(node: &Value) -> Vec<&Value> {
    let taints = node["spec"]["taints"].as_array().into_iter().flatten();
    let taints = taints.filter(|taint| taint["effect"] != "PreferNoSchedule" && taint["key"] != NETWORK_UNAVAILABLE);
    taints.map(|taint| &taint["key"]).collect()
}

/// Returns the cause that a condition has as its reason.
pub(super) fn cause_of(condition: &Value) -> Option<Cause> {
    condition["reason"].as_str().and_then(Cause::from_name)
}

/// Returns whether the `Ready` condition in a Node's status reports a verdict.
pub(super) fn shows_fault(status: &Value) -> bool {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && cause_of(condition).is_some())
}

/// Returns whether another writer, such as a CNI plugin, reports in a Node's status that its network is unavailable.
pub(super) fn is_plugin_down(status: &Value) -> bool {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions.any(|it| it["type"] == "NetworkUnavailable" && it["status"] == "True" && cause_of(it).is_none())
}
