//! Integration tests against an in-process API server and store. The tests play the kubelet's part.

mod daemonsets;
mod deployments;
mod replicas;
mod statefulsets;

use std::time::Duration;

use engenho_controller_testing::{Term, World, until};
use engenho_features::Features;
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/ns/pods";
/// The store counts as idle after this long without a new revision.
const REST: Duration = Duration::from_millis(200);
/// The time of the test clock.
const NOW: &str = "2023-11-14T22:13:20Z";

/// Bootstraps a cluster with the namespace `ns`, and starts the controllers.
async fn world() -> (World, Term) {
    world_with(Features::V1_34).await
}

/// Like [`world`], with these features.
async fn world_with(features: Features) -> (World, Term) {
    let world = World::with_features(Vec::new(), features);
    engenho_apiserver::bootstrap(&world.api, None)
        .await
        .expect("bootstrap succeeds");
    world
        .create("/api/v1/namespaces", json!({"metadata": {"name": "ns"}}))
        .await;
    world
        .create(
            "/api/v1/namespaces/ns/serviceaccounts",
            json!({"metadata": {"name": "default"}}),
        )
        .await;
    let term = world.run(1, engenho_workloads::add);
    (world, term)
}

/// Lists the collection at `path`.
async fn list(world: &World, path: &str) -> Vec<Value> {
    let list = world.get(path).await.unwrap();
    list["items"].as_array().cloned().unwrap_or_default()
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap()
}

/// Runs one round of a fake kubelet: pending Pods become ready, and terminating Pods are removed.
async fn kubelet(world: &World) {
    for pod in list(world, PODS).await {
        let path = format!("{PODS}/{}", name(&pod));
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            let at_once = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}});
            world.send("DELETE", &path, at_once).await;
        } else if pod["status"]["phase"] == "Pending" {
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": NOW});
            let status = json!({"status": {"phase": "Running", "conditions": [ready]}});
            world.send("PATCH", &format!("{path}/status"), status).await;
        }
    }
}

/// Runs the fake kubelet until the object at `path` satisfies `check`.
async fn wait_with_kubelet(world: &World, path: &str, what: &str, check: impl Fn(&Value) -> bool) -> Value {
    until(what, || async {
        kubelet(world).await;
        world.get(path).await.filter(|object| check(object))
    })
    .await
}

/// Runs the fake kubelet until the Pods satisfy `check`.
async fn pods(world: &World, what: &str, check: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    until(what, || async {
        kubelet(world).await;
        Some(list(world, PODS).await).filter(|pods| check(pods))
    })
    .await
}

/// Waits until writes have stopped. Returns the store's revision.
async fn wait_until_idle(world: &World) -> u64 {
    until("writes to stop", || async {
        let before = world.store.store.revision();
        tokio::time::sleep(REST).await;
        (world.store.store.revision() == before).then_some(before)
    })
    .await
}

/// Creates a Node and removes its not-ready taint.
async fn ready_node(world: &World, name: &str) {
    world.create("/api/v1/nodes", json!({"metadata": {"name": name}})).await;
    patch(
        world,
        &format!("/api/v1/nodes/{name}"),
        json!({"spec": {"taints": null}}),
    )
    .await;
}

async fn patch(world: &World, path: &str, patch: Value) -> Value {
    let (code, answer) = world.send("PATCH", path, patch).await;
    assert_eq!(code, 200, "{answer}");
    answer
}

/// Builds a Pod template with the label `app: web`.
fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": image}]}})
}

/// Returns the messages of the Events with this reason.
async fn events(world: &World, reason: &str) -> Vec<String> {
    let events = list(world, "/api/v1/namespaces/ns/events").await;
    let events = events.iter().filter(|event| event["reason"] == reason);
    events
        .map(|event| event["message"].as_str().unwrap().to_owned())
        .collect()
}
