//! Test fixtures: Services, Pods and Nodes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Decodes an object from JSON.
pub(crate) fn object<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Decodes objects in the form that the cache returns.
pub(crate) fn objects<T: DeserializeOwned>(values: &[Value]) -> Vec<Arc<T>> {
    values.iter().map(|value| Arc::new(object(value.clone()))).collect()
}

/// Builds the Service `web` with one port. Fields of `spec` override the defaults.
pub(crate) fn service(spec: Value) -> Service {
    let mut all = json!({
        "clusterIP": "10.96.0.9", "ipFamilies": ["IPv4"], "selector": {"app": "web"}, "type": "ClusterIP",
        "ports": [{"port": 80, "targetPort": 8080, "protocol": "TCP"}],
    });
    for (key, value) in spec.as_object().unwrap() {
        all[key] = value.clone();
    }
    let metadata = json!({"name": "web", "namespace": "ns", "uid": "S", "labels": {"team": "a"}});
    object(json!({"metadata": metadata, "spec": all}))
}

/// Builds a ready Pod with an IP, on the node with the same number.
pub(crate) fn pod(number: usize) -> Pod {
    pod_with(number, number, true)
}

/// Builds a Pod with the given node and readiness.
pub(crate) fn pod_with(number: usize, node: usize, is_ready: bool) -> Pod {
    let address = format!("10.244.{}.{}", number / 250, number % 250 + 1);
    object(json!({
        "metadata": {"name": format!("p{number:04}"), "namespace": "ns", "uid": format!("P{number}")},
        "spec": {"nodeName": format!("n{node}"), "containers": [
            {"name": "c", "ports": [{"name": "http", "containerPort": 8000 + number % 2, "protocol": "TCP"}]},
        ]},
        "status": {"podIP": address, "podIPs": [{"ip": address}], "conditions": [
            {"type": "Ready", "status": if is_ready { "True" } else { "False" },
             "lastTransitionTime": "2023-11-14T22:13:20Z"},
        ]},
    }))
}

/// Builds a ready Node with two CPUs in a zone.
pub(crate) fn node(number: usize, zone: &str) -> Node {
    object(json!({
        "metadata": {"name": format!("n{number}"), "uid": format!("N{number}"),
            "labels": {"topology.kubernetes.io/zone": zone}},
        "status": {
            "allocatable": {"cpu": "2"},
            "conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": format!("192.168.0.{number}")}],
        },
    }))
}
