//! Pods on NotReady, tainted and missing nodes.

use std::sync::atomic::Ordering;

use engenho_controller_testing::{World, condition, until};
use serde_json::{Value, json};

use crate::it::{event, world};

const PODS: &str = "/api/v1/namespaces/ns/pods";
const NODES: &str = "/api/v1/nodes";

async fn node(world: &World, name: &str) {
    world.create(NODES, json!({"metadata": {"name": name}})).await;
    ready(world, name, "True").await;
}

async fn ready(world: &World, name: &str, status: &str) {
    let conditions = json!([{"type": "Ready", "status": status, "reason": "Test", "message": ""}]);
    world
        .patch(
            &format!("{NODES}/{name}/status"),
            json!({"status": {"conditions": conditions}}),
        )
        .await;
}

/// Creates a running Pod on a node.
async fn pod(world: &World, name: &str, node: &str) {
    tolerant(world, name, node, json!([])).await;
}

async fn tolerant(world: &World, name: &str, node: &str, tolerations: Value) {
    let containers = json!([{"name": "c", "image": "i"}]);
    let mut pod = json!({"metadata": {"name": name}, "spec": {"containers": containers, "tolerations": tolerations}});
    if !node.is_empty() {
        pod["spec"]["nodeName"] = node.into();
    }
    world.create(PODS, pod).await;
    if !node.is_empty() {
        let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        world
            .patch(&format!("{PODS}/{name}/status"), json!({"status": status}))
            .await;
    }
}

fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

#[tokio::test]
async fn no_execute_taint_evicts_pods_without_toleration() {
    let (world, term) = world().await;
    node(&world, "n").await;
    pod(&world, "p", "n").await;
    let tolerations = json!([{"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 60}]);
    tolerant(&world, "stays", "n", tolerations).await;
    let taint = json!({"spec": {"taints": [{"key": "a", "effect": "NoExecute"}]}});
    world.patch(&format!("{NODES}/n"), taint).await;
    let evicted = world
        .wait_for(&format!("{PODS}/p"), "an eviction", is_terminating)
        .await;
    assert_eq!(
        condition(&evicted, "DisruptionTarget")["reason"],
        "DeletionByTaintManager"
    );
    assert_eq!(
        event(&world, "ns", "TaintManagerEviction").await,
        "Marking for deletion Pod ns/p"
    );
    let stays = world.get(&format!("{PODS}/stays")).await.expect("it has a minute");
    assert!(!is_terminating(&stays));
    term.stop().await;
}

#[tokio::test]
async fn pods_on_an_unreachable_node_become_not_ready() {
    let (world, term) = world().await;
    node(&world, "n").await;
    node(&world, "other").await;
    pod(&world, "p", "n").await;
    // Wait until the controller has seen the Node. It acts immediately only on transitions that it observes.
    assert_eq!(
        event(&world, "default", "RegisteredNode").await,
        "Node n event: Registered Node n in Controller"
    );
    ready(&world, "n", "Unknown").await;
    let marked = |pod: &Value| condition(pod, "Ready")["status"] == "False";
    world
        .wait_for(&format!("{PODS}/p"), "a pod that is not ready", marked)
        .await;
    assert_eq!(event(&world, "ns", "NodeNotReady").await, "Node is not ready");
    assert_eq!(
        event(&world, "default", "NodeNotReady").await,
        "Node n status is now: NodeNotReady"
    );
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn orphaned_and_unscheduled_pods_are_collected() {
    let (world, term) = world().await;
    // A Pod on a node that never existed.
    pod(&world, "orphan", "gone").await;
    // The grace period starts at the first reconcile, so the clock must not advance before that.
    until("PodGC to find the node missing", || async {
        (term.health("pod-garbage-collector").succeeded > 0).then_some(())
    })
    .await;
    world.idle().await;
    world.clock.0.fetch_add(41_000, Ordering::SeqCst);
    world
        .patch(&format!("{PODS}/orphan"), json!({"metadata": {"labels": {"a": "b"}}}))
        .await;
    world.gone(&format!("{PODS}/orphan")).await;
    // Deleted before it was scheduled, and held by a finalizer.
    pod(&world, "held", "").await;
    let path = format!("{PODS}/held");
    world
        .patch(&path, json!({"metadata": {"finalizers": ["x.test/y"]}}))
        .await;
    assert_eq!(world.send("DELETE", &path, Value::Null).await.0, 200);
    world
        .wait_for(&path, "a failed pod", |pod| pod["status"]["phase"] == "Failed")
        .await;
    world.idle().await;
    term.stop().await;
}

#[tokio::test]
async fn terminating_pods_on_an_out_of_service_node_are_force_deleted() {
    let (world, term) = world().await;
    node(&world, "n").await;
    pod(&world, "p", "n").await;
    ready(&world, "n", "Unknown").await;
    let path = format!("{PODS}/p");
    assert_eq!(world.send("DELETE", &path, Value::Null).await.0, 200);
    world.wait_for(&path, "a terminating pod", is_terminating).await;
    let taint = json!({"spec": {"taints": [{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]}});
    world.patch(&format!("{NODES}/n"), taint).await;
    world.gone(&path).await;
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn oldest_terminated_pods_above_the_threshold_are_deleted() {
    let (world, term) = world().await;
    term.stop().await;
    for name in ["a", "b", "c"] {
        pod(&world, name, "").await;
        world
            .patch(
                &format!("{PODS}/{name}/status"),
                json!({"status": {"phase": "Succeeded"}}),
            )
            .await;
        world.clock.0.fetch_add(1000, Ordering::Relaxed);
    }
    for (number, threshold, expected) in [(2, 0, &["a", "b", "c"][..]), (3, 1, &["c"])] {
        world.consensus.set_term(number);
        let term = world.run(number, |manager| engenho_lifecycle::add(manager, Some(threshold)));
        world.idle().await;
        let pods = world.list(PODS).await;
        let names = pods.iter().filter_map(|pod| pod["metadata"]["name"].as_str());
        assert_eq!(Vec::from_iter(names), expected);
        term.stop().await;
    }
}
