//! ReplicaSets for tests.

use engenho_controller_runtime::times;
use k8s_openapi::api::apps::v1::ReplicaSet;
use serde_json::json;

/// Builds a ReplicaSet of Pods with the label `app: web`.
pub(crate) fn set(name: &str, replicas: i32) -> ReplicaSet {
    let labels = json!({"app": "web"});
    serde_json::from_value(json!({
        "metadata": {
            "name": name, "namespace": "ns", "uid": format!("uid-{name}"), "generation": 1,
            "creationTimestamp": times::text(0), "labels": labels,
        },
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": name}]}},
        },
        "status": {"replicas": 0},
    }))
    .unwrap()
}
