//! Integration tests against an in-process API server and store. The tests play the kubelet's part.

mod addresses;
mod dns;
mod services;

use std::time::Duration;

use engenho_controller_runtime::{ControllerHealth, MemberInfo};
use engenho_controller_testing::{Term, World, until};
use foundation::Wait;
use serde_json::json;

/// The time of the test clock.
const NOW: &str = "2023-11-14T22:13:20Z";

/// Bootstraps a cluster with the namespace `ns` and `nodes` ready Nodes, and starts the controllers.
async fn world(members: Vec<MemberInfo>, nodes: usize) -> (World, Term) {
    let world = World::new(members);
    engenho_apiserver::bootstrap(&world.api, None)
        .await
        .expect("bootstrap succeeds");
    world.create_namespace("ns").await;
    for number in 1..=nodes {
        node(&world, number).await;
    }
    let term = world.run(1, engenho_endpoints::add);
    (world, term)
}

/// Creates a ready Node in one of two zones.
async fn node(world: &World, number: usize) {
    let node = json!({
        "metadata": {"name": format!("n{number}"),
            "labels": {"topology.kubernetes.io/zone": if number.is_multiple_of(2) { "even" } else { "odd" }}},
    });
    world.create("/api/v1/nodes", node).await;
    let status = json!({"status": {
        "allocatable": {"cpu": "2", "memory": "4Gi", "pods": "110"},
        "addresses": [{"type": "InternalIP", "address": format!("192.168.0.{number}")}],
        "conditions": [{"type": "Ready", "status": "True", "reason": "r", "message": "m",
            "lastHeartbeatTime": NOW, "lastTransitionTime": NOW}],
    }});
    world.patch(&format!("/api/v1/nodes/n{number}/status"), status).await;
}

/// Creates a Pod with the label `app: web` on the node of the same number.
async fn pod(world: &World, number: usize) {
    let pod = json!({
        "metadata": {"name": format!("p{number}"), "labels": {"app": "web"}},
        "spec": {"nodeName": format!("n{number}"), "containers": [{"name": "a", "image": "a"}]},
    });
    world.create("/api/v1/namespaces/ns/pods", pod).await;
}

/// Marks a Pod as running, with an IP and the given readiness.
async fn set_running(world: &World, number: usize, is_ready: bool) {
    let ip = format!("10.244.{number}.2");
    let status = if is_ready { "True" } else { "False" };
    let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
        "conditions": [{"type": "Ready", "status": status, "lastTransitionTime": NOW}]}});
    world
        .patch(&format!("/api/v1/namespaces/ns/pods/p{number}/status"), status)
        .await;
}

/// Waits until all controllers are idle. Returns the store's revision.
async fn settled(world: &World, term: &Term) -> u64 {
    let idle = || async {
        let rows = term.controllers.health();
        let is_idle = |row: &ControllerHealth| {
            let queue = row.queue.unwrap_or_default();
            row.failures_in_row == 0 && queue.ready + queue.busy + queue.later == 0
        };
        rows.iter().all(is_idle).then(|| world.store.store.revision())
    };
    let stable_revision = || async {
        let revision = until("all queues to be empty", idle).await;
        // Give the singleton controllers time to run.
        tokio::time::sleep(Duration::from_millis(150)).await;
        (idle().await == Some(revision)).then_some(revision)
    };
    let wait = Wait::new("writes to stop", Duration::from_secs(60)).every(Duration::ZERO);
    wait.until_some(stable_revision).await.unwrap()
}

/// Waits until there is an event with this reason and message.
async fn wait_for_event(world: &World, reason: &str, message: &str) {
    until(message, || async {
        let events = world.list("/api/v1/namespaces/ns/events").await;
        let mut found = events
            .iter()
            .filter(|event| event["reason"] == reason && event["message"] == message);
        found.next().map(|_| ())
    })
    .await;
}
