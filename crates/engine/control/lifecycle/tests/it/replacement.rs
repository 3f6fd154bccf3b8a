//! The planned replacement of a pod. The tests play the ReplicaSet controller's part.

use engenho_lifecycle::replacement::{REPLACE, SURGE};
use serde_json::{Value, json};

use crate::it::world;

const PODS: &str = "/api/v1/namespaces/ns/pods";

fn controller(kind: &str, owner: &Value) -> Value {
    json!([{"apiVersion": "apps/v1", "kind": kind, "name": "web", "uid": owner["metadata"]["uid"], "controller": true}])
}

#[tokio::test]
async fn pod_is_released_restored_and_evicted_after_its_replacement() {
    let (world, term) = world().await;
    let labels = json!({"app": "web", "pod-template-hash": "a"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let spec = json!({"replicas": 1, "selector": {"matchLabels": labels}, "template": template});
    let mut object = json!({"metadata": {"name": "web"}, "spec": spec});
    let deployment = world
        .create("/apis/apps/v1/namespaces/ns/deployments", object.clone())
        .await;
    object["metadata"]["ownerReferences"] = controller("Deployment", &deployment);
    let set = world.create("/apis/apps/v1/namespaces/ns/replicasets", object).await;
    let start = async |name: &str| {
        let mut pod = template.clone();
        pod["metadata"]["name"] = json!(name);
        pod["metadata"]["ownerReferences"] = controller("ReplicaSet", &set);
        world.create(PODS, pod).await;
        let status = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        world.patch(&format!("{PODS}/{name}/status"), status).await;
    };
    start("old").await;
    let old = format!("{PODS}/old");
    let ask = |mode: Value| world.patch(&old, json!({"metadata": {"annotations": {REPLACE: mode}}}));
    let is_owned = |pod: &Value| {
        pod["metadata"]["ownerReferences"][0]["controller"] == true && pod["metadata"]["labels"] == labels
    };

    ask(json!(SURGE)).await;
    world.wait_for(&old, "the release", |pod| !is_owned(pod)).await;
    ask(Value::Null).await;
    world.wait_for(&old, "the pod's return", is_owned).await;

    ask(json!(SURGE)).await;
    world.wait_for(&old, "the release", |pod| !is_owned(pod)).await;
    world.idle().await;
    let retiring = |pod: &Value| pod["metadata"]["annotations"]["engenho.io/retiring-since"].is_string();
    assert!(!retiring(&world.get(&old).await.expect("the pod serves")));
    start("new").await;
    world.wait_for(&old, "the pod to leave its Services", retiring).await;
    // The test clock stands still.
    let earlier = json!({"metadata": {"annotations": {"engenho.io/retiring-since": "0"}}});
    world.patch(&old, earlier).await;
    world.gone(&old).await;
    term.stop().await;
}
