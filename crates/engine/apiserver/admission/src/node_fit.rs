//! The NodeDeclaredFeatureValidator and PodResizeValidator admission plugins: reject an update of a bound pod that its
//! node cannot carry out.

use engenho_apimachinery::json::{text, texts};
use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{add, read};
use engenho_features::{Feature, KubernetesVersion, declared};
use serde_json::Value;

use crate::meta::name;
use crate::pod_resources::{List, specified};
use crate::{AdmissionError, Lookup, Operation, Outcome, Request};

/// A 403 Forbidden for a resize. Autoscalers read its cause to tell that a retry is pointless.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResizeDenial {
    /// The reason of the Status cause.
    pub cause: &'static str,
    /// The text that follows `is forbidden: `.
    pub message: String,
}

/// Returns true if the request changes the spec of a bound pod.
fn changes_bound_pod(request: &Request<'_>, pod: &Value, old: &Value) -> bool {
    request.operation == Operation::Update
        && request.concerns("", "pods")
        && matches!(request.subresource, "" | "resize")
        && !text(&pod["spec"]["nodeName"]).is_empty()
        && pod["metadata"]["generation"] != old["metadata"]["generation"]
}

fn node_of<L: Lookup>(pod: &Value, lookup: &L) -> Result<Value, AdmissionError<L::Error>> {
    let name = text(&pod["spec"]["nodeName"]);
    let node = lookup.get("", "nodes", "", name)?;
    node.ok_or_else(|| AdmissionError::forbidden(format!("node {name:?} not found")))
}

/// Rejects an update that needs a feature which the pod's node does not declare.
pub(crate) fn validate_declared_features<L: Lookup>(
    request: &Request<'_>,
    pod: &Value,
    old: Option<&Value>,
    lookup: &L,
) -> Outcome<L::Error> {
    let enabled = request.gates.features.enabled(Feature::NodeDeclaredFeatures);
    let Some(old) = old.filter(|old| enabled && changes_bound_pod(request, pod, old)) else {
        return Ok(());
    };
    let mut missing = declared::required_for_update(&old["spec"], &pod["spec"]);
    if missing.is_empty() {
        return Ok(());
    }
    let node = node_of(pod, lookup)?;
    missing.retain(|feature| !texts(&node["status"]["declaredFeatures"]).any(|declared| declared == *feature));
    if missing.is_empty() {
        return Ok(());
    }
    Err(AdmissionError::forbidden(format!(
        "pod update requires features {} which are not available on node {:?}",
        missing.join(", "),
        name(&node)
    )))
}

/// Returns the denial of a resize on a node that does not run Linux, or beyond the node's allocatable resources.
///
/// # Errors
/// The node does not exist, or its lookup failed.
pub fn validate_resize<L: Lookup>(
    request: &Request<'_>,
    pod: &Value,
    old: Option<&Value>,
    lookup: &L,
) -> Result<Option<ResizeDenial>, AdmissionError<L::Error>> {
    let applies = request.gates.features.version() >= KubernetesVersion::V1_36
        && request.subresource == "resize"
        && old.is_some_and(|old| changes_bound_pod(request, pod, old));
    if !applies {
        return Ok(None);
    }
    let node = node_of(pod, lookup)?;
    let os = node["metadata"]["labels"]["kubernetes.io/os"].as_str();
    if let Some(os) = os.filter(|os| *os != "linux") {
        let message = format!(
            "pod resize is only supported on linux nodes, node {:?} is {os:?}",
            name(&node)
        );
        return Ok(Some(ResizeDenial {
            cause: "UnsupportedPlatform",
            message,
        }));
    }
    let mut requests = specified(pod, List::Requests);
    add(&mut requests, &read(&pod["spec"]["overhead"]));
    let allocatable = read(&node["status"]["allocatable"]);
    let exceeded = |resource: &str, shown: fn(Quantity) -> i64| {
        let requested = *requests.get(resource)?;
        let limit = allocatable.get(resource).copied().unwrap_or(Quantity::ZERO);
        (requested > limit).then(|| {
            format!(
                "{resource}, requested: {}, allocatable: {}",
                shown(requested),
                shown(limit)
            )
        })
    };
    let both = [
        exceeded("cpu", Quantity::milli_value),
        exceeded("memory", Quantity::value),
    ];
    let exceeded: Vec<String> = both.into_iter().flatten().collect();
    Ok((!exceeded.is_empty()).then(|| ResizeDenial {
        cause: "NodeCapacity",
        message: format!("node didn't have enough allocatable resources: {}", exceeded.join("; ")),
    }))
}

#[cfg(test)]
mod tests {
    use engenho_features::Features;
    use serde_json::json;

    use super::*;
    use crate::lookup::tests::{FakeStore, pods, rejection};

    fn resize(version: KubernetesVersion) -> Request<'static> {
        Request {
            gates: Features::for_version(version).into(),
            ..pods(Operation::Update, "resize")
        }
    }

    fn pod(generation: u32, cpu: &str) -> Value {
        let spec = json!({"nodeName": "m", "resources": {"requests": {"cpu": cpu}}});
        json!({"metadata": {"generation": generation}, "spec": spec})
    }

    fn node(os: &str, features: &[&str]) -> FakeStore {
        let metadata = json!({"name": "m", "labels": {"kubernetes.io/os": os}});
        let status = json!({"allocatable": {"cpu": "2"}, "declaredFeatures": features});
        FakeStore::of(&[("", "nodes", json!({"metadata": metadata, "status": status}))])
    }

    #[test]
    fn resize_must_fit_the_node_from_1_36() {
        let denial = |version, cpu: &str, os: &str| {
            validate_resize(&resize(version), &pod(2, cpu), Some(&pod(1, "1")), &node(os, &[])).unwrap()
        };
        assert_eq!(denial(KubernetesVersion::V1_34, "3", "linux"), None);
        assert_eq!(denial(KubernetesVersion::V1_36, "2", "linux"), None);
        assert_eq!(
            denial(KubernetesVersion::V1_36, "3", "linux").unwrap().message,
            "node didn't have enough allocatable resources: cpu, requested: 3000, allocatable: 2000"
        );
        assert_eq!(
            denial(KubernetesVersion::V1_36, "2", "windows").unwrap().cause,
            "UnsupportedPlatform"
        );
    }

    #[test]
    fn update_needs_the_declared_features_of_the_node() {
        let feature = "InPlacePodLevelResourcesVerticalScaling";
        let of = |version, stored: FakeStore| {
            rejection(validate_declared_features(
                &resize(version),
                &pod(2, "2"),
                Some(&pod(1, "1")),
                &stored,
            ))
        };
        assert_eq!(of(KubernetesVersion::V1_34, node("linux", &[])), "");
        assert_eq!(of(KubernetesVersion::V1_36, node("linux", &[feature])), "");
        assert_eq!(
            of(KubernetesVersion::V1_36, node("linux", &[])),
            format!("pod update requires features {feature} which are not available on node \"m\"")
        );
        assert_eq!(
            of(KubernetesVersion::V1_36, FakeStore::default()),
            "node \"m\" not found"
        );
    }
}
