//! Writes that repeat the values from before an import.

use serde_json::{Value, json};

use crate::it::harness::World;

const VOLUMES: &str = "/api/v1/persistentvolumes";
const ANNOTATION: &str = "engenho.io/import-originals";

fn affinity(host: &str) -> Value {
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host]}]});
    json!({"required": {"nodeSelectorTerms": [term]}})
}

fn volume(source: Value, host: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": {
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": source,
        "nodeAffinity": affinity(host),
    }})
}

#[tokio::test]
async fn original_values_are_accepted_and_others_refused() {
    let world = World::new().await;
    let mut imported = volume(json!({"path": "/new", "type": "Directory"}), "new");
    let originals =
        json!({"spec.hostPath.path": ["/old"], "spec.hostPath.type": [""], "spec.nodeAffinity": [affinity("old")]});
    imported["metadata"]["annotations"] = json!({ANNOTATION: originals.to_string()});
    let (_, created) = world.call("POST", VOLUMES, Some(imported)).await;
    let path = format!("{VOLUMES}/v?fieldManager=flux");
    for (method, media_type) in [
        ("PATCH", "application/apply-patch+yaml"),
        ("PATCH", "application/strategic-merge-patch+json"),
        ("PUT", "application/json"),
    ] {
        let file = volume(json!({"path": "/old"}), "old");
        let (code, stored) = world.call_typed(method, &path, media_type, Some(file)).await;
        assert_eq!(
            (code, &stored["spec"]),
            (200, &created["spec"]),
            "{media_type}: {stored}"
        );
        assert_eq!(stored["metadata"]["annotations"], created["metadata"]["annotations"]);
        let other = volume(json!({"path": "/other"}), "old");
        let (code, _) = world.call_typed(method, &path, media_type, Some(other)).await;
        assert!(matches!(code, 409 | 422), "{media_type}: {code}");
    }
}
