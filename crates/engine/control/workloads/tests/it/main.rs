//! The controllers of this crate over a real API server and store, in one process. The tests are the kubelet.

mod daemonsets;
mod deployments;
mod replicas;
mod statefulsets;

use std::time::Duration;

use engenho_controller_runtime::testing::{Term, World, until};
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/ns/pods";
/// A store without a new revision for so long is at rest.
const REST: Duration = Duration::from_millis(200);
/// What the clock of the tests says.
const NOW: &str = "2023-11-14T22:13:20Z";

/// A world with its first objects and the namespace `ns`, and the controllers.
async fn world() -> (World, Term) {
    let world = World::new(Vec::new());
    engenho_apiserver::bootstrap(&world.api, None)
        .await
        .expect("the first objects are made");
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

/// The objects in the collection at `path`.
async fn list(world: &World, path: &str) -> Vec<Value> {
    let list = world.get(path).await.unwrap();
    list["items"].as_array().cloned().unwrap_or_default()
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap()
}

/// One round of a kubelet: Pods that wait run and are ready, Pods that are being deleted are gone.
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

/// Waits until the object at `path` is as `check` wants it, while a kubelet works.
async fn served(world: &World, path: &str, what: &str, check: impl Fn(&Value) -> bool) -> Value {
    until(what, || async {
        kubelet(world).await;
        world.get(path).await.filter(|object| check(object))
    })
    .await
}

/// Waits until the Pods are as `check` wants them, while a kubelet works.
async fn pods(world: &World, what: &str, check: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    until(what, || async {
        kubelet(world).await;
        Some(list(world, PODS).await).filter(|pods| check(pods))
    })
    .await
}

/// Waits until nobody has anything to write, and gives the revision of the store.
async fn rest(world: &World) -> u64 {
    until("the store to rest", || async {
        let before = world.store.store.revision();
        tokio::time::sleep(REST).await;
        (world.store.store.revision() == before).then_some(before)
    })
    .await
}

/// Creates a Node that is ready: its taint is gone.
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

/// A template of Pods with the label `app: web`.
fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": image}]}})
}

/// The messages of events with this reason.
async fn events(world: &World, reason: &str) -> Vec<String> {
    let events = list(world, "/api/v1/namespaces/ns/events").await;
    let events = events.iter().filter(|event| event["reason"] == reason);
    events
        .map(|event| event["message"].as_str().unwrap().to_owned())
        .collect()
}
