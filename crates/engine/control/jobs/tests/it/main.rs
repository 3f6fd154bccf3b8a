//! Integration tests against an in-process API server and store. The tests play the kubelet's and the user's parts.

mod autoscalers;
mod budgets;
mod crons;
mod jobs;

use std::time::Duration;

use engenho_controller_testing::{Term, World, until};
use engenho_features::Features;
use serde_json::{Value, json};
use tokio::time::Instant;

const PODS: &str = "/api/v1/namespaces/ns/pods";
const JOBS: &str = "/apis/batch/v1/namespaces/ns/jobs";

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
    let term = world.run(1, engenho_jobs::add);
    (world, term)
}

/// Waits until the object at `path` satisfies `check`.
async fn wait_for(world: &World, path: &str, what: &str, check: impl Fn(&Value) -> bool) -> Value {
    until(what, || async { world.get(path).await.filter(|object| check(object)) }).await
}

async fn patch(world: &World, path: &str, patch: Value) -> Value {
    let (code, answer) = world.send("PATCH", path, patch).await;
    assert_eq!(code, 200, "{answer}");
    answer
}

/// Waits until writes have stopped.
async fn wait_until_idle(world: &World) {
    let mut last = (0, Instant::now());
    until("writes to stop", || {
        let revision = world.store.store.revision();
        if revision != last.0 {
            last = (revision, Instant::now());
        }
        let rests = last.1.elapsed() > Duration::from_millis(300);
        async move { rests.then_some(()) }
    })
    .await;
}

/// Lists the collection at `path`.
async fn list(world: &World, path: &str) -> Vec<Value> {
    world.get(path).await.unwrap()["items"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}

/// Waits for exactly `count` non-terminating Pods in a phase, and returns their names.
async fn pods(world: &World, phase: &str, count: usize) -> Vec<String> {
    let what = format!("{count} Pods that are {phase}");
    let is_meant = |pod: &&Value| pod["status"]["phase"] == phase && pod["metadata"]["deletionTimestamp"].is_null();
    until(&what, || async {
        let all = list(world, PODS).await;
        let names: Vec<String> = all.iter().filter(is_meant).map(name).collect();
        (names.len() == count).then_some(names)
    })
    .await
}

fn name(object: &Value) -> String {
    object["metadata"]["name"].as_str().unwrap().to_owned()
}

/// Sets a Pod's phase.
async fn set_phase(world: &World, pod: &str, phase: &str) {
    patch(
        world,
        &format!("{PODS}/{pod}/status"),
        json!({"status": {"phase": phase}}),
    )
    .await;
}

/// Returns an object's true conditions with their reasons.
fn conditions(object: &Value) -> Vec<String> {
    let all = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let true_conditions = all.iter().filter(|condition| condition["status"] == "True");
    true_conditions
        .map(|condition| {
            format!(
                "{}:{}",
                condition["type"].as_str().unwrap(),
                condition["reason"].as_str().unwrap_or("")
            )
        })
        .collect()
}
