//! Recognition of the pods that the cluster, and not a user, has taken from this node. Their emptyDirs are kept.

use k8s_openapi::api::core::v1::{Pod, PodCondition};

const DISRUPTION: &str = "DisruptionTarget";
/// The condition that pod failover sets before it evicts a pod.
const FAILOVER: &str = "engenho.io/Failover";

/// Returns whether a pod was ended because its node seemed to have failed.
pub(super) fn is_failed_over(pod: &Pod) -> bool {
    let reason_of = |kind: &str| {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let condition = conditions.find(|condition| condition.type_ == kind && condition.status == "True")?;
        Some(condition.reason.as_deref().unwrap_or_default())
    };
    match reason_of(DISRUPTION) {
        None | Some("PreemptionByScheduler" | "TerminationByKubelet") => false,
        Some("EvictionByEvictionAPI") => reason_of(FAILOVER).is_some(),
        // An unknown reason may follow from a fault too.
        Some(_) => true,
    }
}

/// Marks the local copy of a pod that was removed while the kubelet was not watching. Nobody can tell who removed it.
pub(super) fn mark_vanished(pod: &mut Pod) {
    let conditions = pod.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != DISRUPTION);
    conditions.push(PodCondition {
        type_: DISRUPTION.to_owned(),
        status: "True".to_owned(),
        reason: Some("RemovedWhileUnreachable".to_owned()),
        ..PodCondition::default()
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_faults_of_the_node_count_as_failover() {
        for (status, reason, expected) in [
            ("True", "MachineDown", true),
            ("True", "DeletionByTaintManager", true),
            ("True", "VolumeFailover", true),
            ("False", "MachineDown", false),
            ("True", "EvictionByEvictionAPI", false),
            ("True", "TerminationByKubelet", false),
        ] {
            let condition = serde_json::json!({"type": DISRUPTION, "status": status, "reason": reason});
            let pod = serde_json::from_value(serde_json::json!({"status": {"conditions": [condition]}})).unwrap();
            assert_eq!(is_failed_over(&pod), expected, "{status} {reason}");
        }
        let conditions = serde_json::json!([
            {"type": FAILOVER, "status": "True"},
            {"type": DISRUPTION, "status": "True", "reason": "EvictionByEvictionAPI"},
        ]);
        let evicted = serde_json::from_value(serde_json::json!({"status": {"conditions": conditions}})).unwrap();
        assert!(is_failed_over(&evicted));
        let mut pod = Pod::default();
        assert!(!is_failed_over(&pod));
        mark_vanished(&mut pod);
        assert!(is_failed_over(&pod));
    }
}
