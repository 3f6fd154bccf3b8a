//! Decisions of the device taint eviction controller.

use std::sync::Arc;

use engenho_controller_runtime::times;
use engenho_scheduler::resource_claims::{self, ClaimName};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, DeviceToleration, ResourceClaim,
};
use serde_json::{Value, json};

/// The effect of the taints that evict pods.
pub(super) const NO_EXECUTE: &str = "NoExecute";
const DISRUPTION_TARGET: &str = "DisruptionTarget";

/// Returns the devices that are allocated to a claim.
pub(super) fn allocated(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    resource_claims::allocation(claim)
        .map(resource_claims::results)
        .unwrap_or_default()
}

/// Returns the claims of `spec.resourceClaims` that a pod uses: none before it has a node. `claim_named` looks up a
/// claim in the pod's namespace.
pub(super) fn used_claims(
    pod: &Pod,
    claim_named: impl Fn(&str) -> Option<Arc<ResourceClaim>>,
) -> Vec<Arc<ResourceClaim>> {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    if node.is_none_or(str::is_empty) {
        return Vec::new();
    }
    let used = resource_claims::entries(pod).iter().filter_map(|entry| {
        let name = ClaimName::of(pod, entry);
        let claim = claim_named(name.name()?)?;
        let may_use = matches!(name, ClaimName::External(_)) || resource_claims::is_owned_by(&claim, pod);
        (may_use && resource_claims::is_reserved_for(&claim, pod)).then_some(claim)
    });
    used.collect()
}

/// Returns the time, in Unix milliseconds, at which the first of a device's NoExecute taints evicts its pods.
pub(super) fn eviction_time(device: &DeviceRequestAllocationResult, taints: &[DeviceTaint]) -> Option<u64> {
    let tolerations = device.tolerations.as_deref().unwrap_or_default();
    taints
        .iter()
        .filter_map(|taint| tolerated_until(taint, tolerations))
        .min()
}

/// Returns whether a DeviceTaintRule selects an allocated device.
pub(super) fn selects(rule: &DeviceTaintRule, device: &DeviceRequestAllocationResult) -> bool {
    resource_claims::rule_selects(rule, &device.driver, &device.pool, &device.device)
}

/// Returns whether a rule has the effect NoExecute, and selects a device of the claim.
pub(super) fn threatens(rule: &DeviceTaintRule, claim: &ResourceClaim) -> bool {
    rule.spec.taint.effect == NO_EXECUTE && allocated(claim).iter().any(|device| selects(rule, device))
}

/// Returns the time, in Unix milliseconds, at which a rule evicts a pod with these claims if its effect is NoExecute.
pub(super) fn rule_eviction_time(rule: &DeviceTaintRule, claims: &[Arc<ResourceClaim>]) -> Option<u64> {
    let taint = [DeviceTaint {
        effect: NO_EXECUTE.to_owned(),
        ..rule.spec.taint.clone()
    }];
    let devices = claims.iter().flat_map(|claim| allocated(claim));
    devices
        .filter(|device| selects(rule, device))
        .filter_map(|device| eviction_time(device, &taint))
        .min()
}

/// Returns the end of the shortest matching toleration, or `None` if any of them has no limit.
fn tolerated_until(taint: &DeviceTaint, tolerations: &[DeviceToleration]) -> Option<u64> {
    let matching = tolerations.iter().filter(|toleration| tolerates(toleration, taint));
    // `None` sorts first, so a toleration without a limit wins.
    let shortest = matching.map(|toleration| toleration.toleration_seconds).min();
    let seconds = u64::try_from(shortest.unwrap_or(Some(0))?).unwrap_or(0);
    Some(times::unix_ms(taint.time_added.as_ref()?).saturating_add(seconds.saturating_mul(1000)))
}

/// As upstream, a toleration without an effect permits the allocation, but does not prevent the eviction.
fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    toleration.effect.as_deref() == Some(NO_EXECUTE) && resource_claims::tolerates(toleration, taint)
}

/// Returns the strategic merge patch that sets the pod's `DisruptionTarget` condition.
pub(super) fn disruption_patch(pod: &Pod, now_unix_ms: u64) -> Value {
    let mut condition = json!({
        "type": DISRUPTION_TARGET,
        "status": "True",
        "reason": "DeletionByDeviceTaintManager",
        "message": "Device Taint manager: deleting due to NoExecute taint",
    });
    let mut existing = pod.status.iter().flat_map(|status| &status.conditions).flatten();
    if !existing.any(|have| have.type_ == DISRUPTION_TARGET && have.status == "True") {
        condition["lastTransitionTime"] = times::text(now_unix_ms).into();
    }
    json!({"metadata": {"uid": pod.metadata.uid}, "status": {"conditions": [condition]}})
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn matching_tolerations_delay_or_prevent_the_eviction() {
        let taint = json!({"key": "k", "value": "v", "effect": NO_EXECUTE, "timeAdded": "1970-01-01T00:00:01Z"});
        let taint: DeviceTaint = from_value(taint).unwrap();
        let lasting = |seconds: i64| json!({"operator": "Exists", "effect": NO_EXECUTE, "tolerationSeconds": seconds});
        let equal = |key: &str, value: &str| json!({"key": key, "value": value, "effect": NO_EXECUTE});
        for (given, expected) in [
            (json!([]), Some(1_000)),
            (json!([{"operator": "Exists"}]), Some(1_000)),
            (json!([equal("k", "other"), equal("other", "v")]), Some(1_000)),
            (json!([lasting(60), lasting(30)]), Some(31_000)),
            (json!([lasting(-5)]), Some(1_000)),
            (json!([lasting(i64::MAX)]), Some(u64::MAX)),
            (json!([lasting(30), equal("k", "v")]), None),
        ] {
            let tolerations: Vec<DeviceToleration> = from_value(given).unwrap();
            assert_eq!(tolerated_until(&taint, &tolerations), expected, "{tolerations:?}");
        }
    }

    #[test]
    fn only_bound_pods_use_the_claims_reserved_for_them() {
        let claim = json!({"spec": {}, "status": {"reservedFor": [{"resource": "pods", "name": "p", "uid": "a"}]}});
        let claim: Arc<ResourceClaim> = Arc::new(from_value(claim).unwrap());
        for (uid, node, field, expected) in [
            ("a", "n", "resourceClaimName", 1),
            ("a", "", "resourceClaimName", 0),
            ("b", "n", "resourceClaimName", 0),
            // The pod does not own the claim.
            ("a", "n", "resourceClaimTemplateName", 0),
        ] {
            let pod = json!({
                "metadata": {"uid": uid},
                "spec": {"containers": [], "nodeName": node, "resourceClaims": [{"name": "e", field: "c"}]},
                "status": {"resourceClaimStatuses": [{"name": "e", "resourceClaimName": "c"}]},
            });
            let pod: Pod = from_value(pod).unwrap();
            let used = used_claims(&pod, |_| Some(Arc::clone(&claim)));
            assert_eq!(used.len(), expected, "{uid} {node} {field}");
        }
    }
}
