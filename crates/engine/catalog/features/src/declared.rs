//! Node declared features: the names in a Node's `status.declaredFeatures`, and those that a pod requires.
//!
//! Each feature has the name of its gate. All results are sorted.

use serde_json::Value;

use crate::gate::Features;
use crate::table::Feature;

/// Features that a node declares if their gate is on. `UserNamespacesHostNetworkSupport` is absent, because it also
/// needs support from the runtime.
const DECLARED: [Feature; 4] = [
    Feature::ExtendWebSocketsToKubelet,
    Feature::InPlacePodLevelResourcesVerticalScaling,
    Feature::InPlacePodVerticalScalingInitContainers,
    Feature::RestartAllContainersOnContainerExits,
];

/// Returns the features that a node declares: none if `NodeDeclaredFeatures` is off.
pub fn of_node(features: Features) -> Vec<&'static str> {
    let declares = features.enabled(Feature::NodeDeclaredFeatures);
    names(DECLARED.map(|feature| (feature, declares && features.enabled(feature))))
}

/// Returns the features that a node must declare to run a pod with this spec.
pub fn required_for_scheduling(spec: &Value) -> Vec<&'static str> {
    let restarts_all = items(&spec["containers"])
        .chain(items(&spec["initContainers"]))
        .flat_map(|container| items(&container["restartPolicyRules"]))
        .any(|rule| rule["action"] == "RestartAllContainers");
    let maps_users_on_host_network =
        spec["hostNetwork"].as_bool() == Some(true) && spec["hostUsers"].as_bool() == Some(false);
    names([
        (Feature::RestartAllContainersOnContainerExits, restarts_all),
        (Feature::UserNamespacesHostNetworkSupport, maps_users_on_host_network),
    ])
}

/// Returns the features that a pod's node must declare for this change of the pod's spec.
///
/// Quantities are compared as text, so they must be canonical, as they are after decoding.
pub fn required_for_update(old_spec: &Value, new_spec: &Value) -> Vec<&'static str> {
    let resizes_pod =
        old_spec["resources"].is_null() != new_spec["resources"].is_null() || is_resized(old_spec, new_spec);
    let resizes_init = items(&old_spec["initContainers"])
        .zip(items(&new_spec["initContainers"]))
        .any(|(old, new)| old["restartPolicy"] != "Always" && is_resized(old, new));
    names([
        (Feature::InPlacePodLevelResourcesVerticalScaling, resizes_pod),
        (Feature::InPlacePodVerticalScalingInitContainers, resizes_init),
    ])
}

/// Returns whether the `resources` of two pod specs or containers differ. An empty field equals an absent one.
fn is_resized(old: &Value, new: &Value) -> bool {
    ["limits", "requests", "claims"]
        .into_iter()
        .any(|field| non_empty(&old["resources"][field]) != non_empty(&new["resources"][field]))
}

fn non_empty(value: &Value) -> Option<&Value> {
    match value {
        Value::Null => None,
        Value::Array(list) if list.is_empty() => None,
        Value::Object(map) if map.is_empty() => None,
        _ => Some(value),
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn names<const N: usize>(features: [(Feature, bool); N]) -> Vec<&'static str> {
    let selected = features.into_iter().filter(|(_, is_selected)| *is_selected);
    selected.map(|(feature, _)| feature.name()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::version::KubernetesVersion;

    #[test]
    fn nodes_declare_features_from_1_36() {
        assert!(of_node(Features::for_version(KubernetesVersion::V1_34)).is_empty());
        let declared = of_node(Features::for_version(KubernetesVersion::V1_36));
        assert_eq!(declared, DECLARED.map(Feature::name));
        assert!(declared.is_sorted());
    }

    #[test]
    fn scheduling_requires_the_features_that_the_spec_uses() {
        let with = |action: &str| json!([{"restartPolicyRules": [{"action": action}]}]);
        let restart_all = "RestartAllContainersOnContainerExits";
        for (spec, expected) in [
            (json!({"containers": with("Restart"), "hostNetwork": true}), vec![]),
            (json!({"containers": with("RestartAllContainers")}), vec![restart_all]),
            (
                json!({"initContainers": with("RestartAllContainers")}),
                vec![restart_all],
            ),
            (
                json!({"hostNetwork": true, "hostUsers": false}),
                vec!["UserNamespacesHostNetworkSupport"],
            ),
        ] {
            assert_eq!(required_for_scheduling(&spec), expected, "{spec}");
        }
    }

    #[test]
    fn resizing_the_pod_or_an_init_container_requires_a_feature() {
        let spec = |pod: &str, init: &str, sidecar: &str| {
            json!({
                "resources": {"limits": {"cpu": pod}},
                "initContainers": [
                    {"resources": {"requests": {"cpu": init}}},
                    {"resources": {"requests": {"cpu": sidecar}}, "restartPolicy": "Always"},
                ],
            })
        };
        let old = spec("4", "1", "1");
        let mut padded = old.clone();
        padded["resources"]["requests"] = json!({});
        for (new, expected) in [
            (padded, vec![]),
            (spec("4", "1", "2"), vec![]),
            (spec("5", "1", "1"), vec!["InPlacePodLevelResourcesVerticalScaling"]),
            (spec("4", "2", "1"), vec!["InPlacePodVerticalScalingInitContainers"]),
        ] {
            assert_eq!(required_for_update(&old, &new), expected, "{new}");
        }
    }
}
