//! Integration tests against an in-process API server and store. The tests play the kubelet's part.

mod daemonsets;
mod deployments;
mod replicas;
mod statefulsets;

use engenho_controller_testing::{Term, World, until};
use engenho_features::Features;
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/ns/pods";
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
    world.create_namespace("ns").await;
    let term = world.run(1, engenho_workloads::add);
    (world, term)
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap()
}

/// Runs one round of a fake kubelet: pending Pods become ready, and terminating Pods are removed.
async fn kubelet(world: &World) {
    for pod in world.list(PODS).await {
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
        Some(world.list(PODS).await).filter(|pods| check(pods))
    })
    .await
}

/// Creates a Node and removes its not-ready taint.
async fn ready_node(world: &World, name: &str) {
    world.create("/api/v1/nodes", json!({"metadata": {"name": name}})).await;
    world
        .patch(&format!("/api/v1/nodes/{name}"), json!({"spec": {"taints": null}}))
        .await;
}

/// Builds a Pod template with the label `app: web`.
fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": image}]}})
}

/// Returns the messages of the Events with this reason.
async fn events(world: &World, reason: &str) -> Vec<String> {
    let events = world.list("/api/v1/namespaces/ns/events").await;
    let events = events.iter().filter(|event| event["reason"] == reason);
    events
        .map(|event| event["message"].as_str().unwrap().to_owned())
        .collect()
}
