//! Integration tests against an in-process API server and store. The tests play the kubelet's and the user's parts.

mod autoscalers;
mod budgets;
mod crons;
mod jobs;

use engenho_controller_testing::{Term, World, until};
use engenho_features::Features;
use serde_json::{Value, json};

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
    world.create_namespace("ns").await;
    let term = world.run(1, engenho_jobs::add);
    (world, term)
}

/// Waits for exactly `count` non-terminating Pods in a phase, and returns their names.
async fn pods(world: &World, phase: &str, count: usize) -> Vec<String> {
    let what = format!("{count} Pods that are {phase}");
    let is_meant = |pod: &&Value| pod["status"]["phase"] == phase && pod["metadata"]["deletionTimestamp"].is_null();
    until(&what, || async {
        let all = world.list(PODS).await;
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
    world
        .patch(&format!("{PODS}/{pod}/status"), json!({"status": {"phase": phase}}))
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
