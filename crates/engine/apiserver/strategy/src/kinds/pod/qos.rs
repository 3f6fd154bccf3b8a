//! The quality of service (QoS) class of a pod.

use engenho_apimachinery::json::items;
use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{Amounts, add, read};
use engenho_features::Features;
use engenho_validation::has_pod_level_qos;
use serde_json::Value;

/// Returns the positive quantities of `cpu` and `memory` in a resource list.
fn compute_resources(list: &Value) -> Amounts {
    let mut amounts = read(list);
    amounts.retain(|name, amount| matches!(name.as_str(), "cpu" | "memory") && *amount > Quantity::ZERO);
    amounts
}

/// Returns Guaranteed if CPU and memory are limited everywhere and the limits equal the requests, BestEffort if nothing
/// is requested or limited, and Burstable otherwise. Pod-level resources replace those of the containers.
pub(super) fn class(spec: &Value, features: Features) -> &'static str {
    let requirements: Vec<&Value> = if has_pod_level_qos(spec, features) {
        vec![&spec["resources"]]
    } else {
        let containers = items(&spec["containers"]).iter().chain(items(&spec["initContainers"]));
        containers.map(|container| &container["resources"]).collect()
    };
    let (mut requests, mut limits) = (Amounts::new(), Amounts::new());
    let mut all_limited = true;
    for resources in requirements {
        let limited = compute_resources(&resources["limits"]);
        all_limited &= limited.len() == 2;
        add(&mut requests, &compute_resources(&resources["requests"]));
        add(&mut limits, &limited);
    }
    if requests.is_empty() && limits.is_empty() {
        "BestEffort"
    } else if all_limited && requests == limits {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn qos_class_follows_requests_and_limits() {
        let both = json!({"requests": {"cpu": "100m", "memory": "1Gi"}, "limits": {"cpu": "0.1", "memory": "1024Mi"}});
        let of = |spec: Value| class(&spec, Features::V1_34);
        assert_eq!(of(json!({"containers": [{"resources": both}]})), "Guaranteed");
        assert_eq!(of(json!({"containers": [{"resources": both}, {}]})), "Burstable");
        assert_eq!(of(json!({"containers": [{}]})), "BestEffort");
        assert_eq!(of(json!({"containers": [{}], "resources": both})), "Guaranteed");
        assert_eq!(
            of(json!({"containers": [{"resources": {"requests": {"cpu": "0"}}}]})),
            "BestEffort"
        );
        assert_eq!(
            of(json!({"containers": [{"resources": {"limits": {"cpu": "1", "example.com/x": "1"}}}]})),
            "Burstable"
        );
    }
}
