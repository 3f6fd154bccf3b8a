//! Checks a pod against the features that this node declares (KEP-5328).

use engenho_client::typed::Kind;
use engenho_features::{Feature, Features, declared};
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use super::AdmissionError;
use crate::context::WarningEvent;

/// Rejects a pod that needs a feature that the node lacks.
pub(super) fn check(pod: &Pod, features: Features) -> Result<(), AdmissionError> {
    match missing(features, || declared::required_for_scheduling(&spec(pod))) {
        Some(message) => Err(AdmissionError::new("PodFeatureUnsupported", message)),
        None => Ok(()),
    }
}

/// Returns the Event for a pod update that needs a feature that the node lacks.
pub fn check_update_features(old: &Pod, new: &Pod, features: Features) -> Option<WarningEvent> {
    let message = missing(features, || declared::required_for_update(&spec(old), &spec(new)))?;
    Some(WarningEvent {
        reason: "FailedNodeDeclaredFeaturesCheck",
        message,
    })
}

/// Returns a pod's spec as JSON, the form in which the API server applies the same rules.
fn spec(pod: &Pod) -> Value {
    let pod = pod
        .to_json()
        .and_then(|json| serde_json::from_slice::<Value>(json.as_bytes()));
    pod.ok()
        .and_then(|mut pod| pod.get_mut("spec").map(Value::take))
        .unwrap_or_default()
}

fn missing(features: Features, required: impl FnOnce() -> Vec<&'static str>) -> Option<String> {
    let mut names = features.enabled(Feature::NodeDeclaredFeatures).then(required)?;
    let available = declared::of_node(features);
    names.retain(|name| !available.contains(name));
    let names = names.join(", ");
    (!names.is_empty()).then(|| format!("Pod requires node features that are not available: {names}"))
}

#[cfg(test)]
mod tests {
    use engenho_features::KubernetesVersion;
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_that_needs_an_undeclared_feature_is_rejected() {
        let pod = json!({"spec": {"containers": [], "hostNetwork": true, "hostUsers": false}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        assert_eq!(check(&pod, Features::V1_34), Ok(()));
        let features = Features::for_version(KubernetesVersion::V1_36);
        assert_eq!(check(&Pod::default(), features), Ok(()));
        assert_eq!(
            check(&pod, features).unwrap_err().message,
            "Pod requires node features that are not available: UserNamespacesHostNetworkSupport"
        );
    }
}
