//! A recovery point and pods for the tests.

use engenho_points::Point;
use serde_json::{Value, json};

use crate::plan::{Objects, Plan};

/// Returns a ready pod of a controller, on the drill's node unless `fields` of its spec say otherwise.
pub(crate) fn pod(kind: &str, owner: &str, fields: Value) -> Value {
    let mut spec = json!({"nodeName": "m1", "containers": [{"name": "a", "image": "nginx"}]});
    for (key, value) in serde_json::from_value::<serde_json::Map<_, _>>(fields).unwrap() {
        spec[key] = value;
    }
    let owner = json!({"apiVersion": "apps/v1", "kind": kind, "name": owner, "uid": "1", "controller": true});
    json!({
        "metadata": {"namespace": "shop", "name": "p", "labels": {"pod-template-hash": "abc"}, "ownerReferences": [owner]},
        "spec": spec,
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    })
}

/// Returns the plan of a point that has the claim `data`, lacks `logs` and leaves out `cache`.
pub(crate) fn plan(pods: &[Value]) -> Plan {
    let claim = |name: &str, content: Value| json!({"claim": format!("shop/{name}"), "uid": name, "content": content});
    let state = json!({
        "format": 1, "formatLevel": 7, "clusterId": "00".repeat(32), "epoch": 1, "member": "m1", "members": ["m1"],
        "version": "0", "createdMs": 1000, "logIndex": 1, "revision": 1, "keys": 1, "confirmed": true,
    });
    let claims = [
        claim("data", json!({"stored": {"id": "a", "timeMs": 1000, "bytes": 7}})),
        claim("logs", json!({"missing": "node m2 is not ready"})),
        claim("cache", json!({"excluded": "it opted out"})),
    ];
    let point = json!({"id": "ab", "scheduled": true, "state": state, "finishedMs": 1, "claims": claims, "images": []});
    let point: Point = serde_json::from_value(point).unwrap();
    let mut objects = Objects::default();
    for pod in pods {
        objects.add("pods", pod.to_string().as_bytes()).unwrap();
    }
    Plan::new(&point, &objects, &|name| (name == "nginx").then_some(9), 0)
}
