//! Pod failover and rebalancing, with the real scheduler and workload controllers.

use std::time::Duration;

use engenho_control::{Controllers, KubeletHealth, Members, Settings};
use engenho_controller_testing::health_with;
use revoada_core::Role;
use revoada_core::health::Cause;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::it::world::{Term, World, condition, member, until};

const PODS: &str = "/api/v1/namespaces/default/pods";
/// Longer than every interval of the controller, and than its hold at the start of a term.
const A_WHILE: Duration = Duration::from_secs(15);

/// Starts three nodes with 2 CPUs each, and these Deployments with their CPU requests on `n3`.
async fn start(deployments: &[(&str, usize, &str)]) -> (World, Term) {
    let mut members = Vec::from_iter((1..=3).map(|number| member(number, Role::Voter)));
    for report in members.iter_mut().filter_map(|member| member.report.as_mut()) {
        (report.agent, report.versions.runtime) = (Some(KubeletHealth::default()), Some("r".into()));
    }
    let world = World::new(members);
    let settings = Settings::default();
    let term = world.run(1, |manager| drop(Controllers::add(manager, &settings)));
    world.settled(&term).await;
    for node in ["n1", "n2", "n3"] {
        let status = json!({"status": {"allocatable": {"cpu": "2", "pods": "110"}}});
        patch(&world, &format!("/api/v1/nodes/{node}/status"), status).await;
    }
    cordon(&world, "n1", true).await;
    cordon(&world, "n2", true).await;
    for (name, replicas, cpu) in deployments {
        let labels = json!({"app": name});
        let containers = json!([{"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}}]);
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
        let deployment = json!({"metadata": {"name": name}, "spec": spec});
        world
            .create("/apis/apps/v1/namespaces/default/deployments", deployment)
            .await;
    }
    set_ready(&world, "n3", deployments.iter().map(|it| it.1).sum()).await;
    cordon(&world, "n1", false).await;
    sleep(A_WHILE).await;
    (world, term)
}

async fn patch(world: &World, path: &str, patch: Value) {
    let (code, answer) = world.send("PATCH", path, patch).await;
    assert_eq!(code, 200, "{answer}");
}

async fn cordon(world: &World, node: &str, is_on: bool) {
    patch(
        world,
        &format!("/api/v1/nodes/{node}"),
        json!({"spec": {"unschedulable": is_on}}),
    )
    .await;
}

async fn items(world: &World, path: &str) -> Vec<Value> {
    world.get(path).await.unwrap()["items"].as_array().cloned().unwrap()
}

/// Returns the pods of a node that are not terminating.
async fn active(world: &World, node: &str) -> Vec<Value> {
    let mut pods = items(world, PODS).await;
    pods.retain(|pod| pod["spec"]["nodeName"] == node && pod["metadata"]["deletionTimestamp"].is_null());
    pods
}

async fn wait_for_pods(world: &World, node: &str, count: usize) -> Vec<Value> {
    let found = || async { Some(active(world, node).await).filter(|pods| pods.len() == count) };
    until(&format!("{count} pods on {node}"), found).await
}

async fn set_ready(world: &World, node: &str, count: usize) {
    for pod in wait_for_pods(world, node, count).await {
        let status = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        patch(
            world,
            &format!("{PODS}/{}/status", pod["metadata"]["name"].as_str().unwrap()),
            status,
        )
        .await;
    }
}

async fn has_event(world: &World, reason: &str, text: &str) -> bool {
    let events = items(world, "/api/v1/namespaces/default/events").await;
    (events.iter()).any(|event| event["reason"] == reason && event["message"].as_str().unwrap().contains(text))
}

async fn disruption_reasons(world: &World) -> Vec<Value> {
    let pods = items(world, PODS).await;
    let reasons = pods
        .iter()
        .map(|pod| condition(pod, "DisruptionTarget")["reason"].clone());
    reasons.filter(Value::is_string).collect()
}

#[tokio::test(start_paused = true)]
async fn pods_of_a_dead_machine_move_as_far_as_there_is_room() {
    let (world, term) = start(&[("web", 2, "900m")]).await;
    patch(
        &world,
        "/api/v1/nodes/n1/status",
        json!({"status": {"allocatable": {"cpu": "1"}}}),
    )
    .await;
    world.members.change(|members| members[2].is_alive = false);
    let mut health = health_with(&world.members.nodes(), &[]);
    world.members.set_health(health.clone());
    sleep(A_WHILE).await;
    assert_eq!(active(&world, "n3").await.len(), 2, "only the member is down");

    let system = "/api/v1/namespaces/kube-system";
    let switch = |value: Value| json!({"metadata": {"annotations": {"engenho.io/pod-failover": value}}});
    patch(&world, system, switch(Value::Null)).await;
    engenho_apiserver::bootstrap(&world.api, None).await.unwrap();
    health.dead_machines.clone_from(&health.silent);
    world.members.set_health(health);
    sleep(A_WHILE).await;
    assert_eq!(
        active(&world, "n3").await.len(),
        2,
        "an existing cluster has not opted in"
    );

    patch(&world, system, switch("true".into())).await;
    sleep(A_WHILE).await;
    assert_eq!(
        [active(&world, "n1").await.len(), active(&world, "n3").await.len()],
        [1, 1]
    );
    assert_eq!(disruption_reasons(&world).await, ["MachineDown"]);
    assert!(has_event(&world, "PodFailover", "Node n3 is down").await);
    assert!(has_event(&world, "PodFailoverBlocked", "it fits on no other node").await);

    cordon(&world, "n2", false).await;
    wait_for_pods(&world, "n2", 1).await;
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pods_of_an_unhealthy_member_serve_until_they_are_replaced_within_their_budget() {
    let (world, term) = start(&[("web", 2, "100m")]).await;
    let spec = json!({"minAvailable": 2, "selector": {"matchLabels": {"app": "web"}}});
    let budget = json!({"metadata": {"name": "web"}, "spec": spec});
    world
        .create("/apis/policy/v1/namespaces/default/poddisruptionbudgets", budget)
        .await;
    let health = health_with(&world.members.nodes(), &[("n3", Cause::DiskStalled)]);
    world.members.set_health(health);
    let replacements = wait_for_pods(&world, "n1", 2).await;

    // The next leader finishes the move.
    term.stop().await;
    let settings = Settings::default();
    let term = world.run(1, |manager| drop(Controllers::add(manager, &settings)));
    sleep(A_WHILE).await;
    let old = active(&world, "n3").await;
    assert_eq!(
        Vec::from_iter(old.iter().map(|pod| condition(pod, "Ready")["status"].clone())),
        ["True"; 2]
    );

    let first = replacements[0]["metadata"]["name"].as_str().unwrap();
    patch(
        &world,
        &format!("{PODS}/{first}/status"),
        json!({"status": old[0]["status"]}),
    )
    .await;
    sleep(A_WHILE).await;
    let spared = active(&world, "n3").await;
    assert_eq!(spared.len(), 1);
    // Its budget has refused the eviction, which this condition must precede.
    assert_eq!(condition(&spared[0], "engenho.io/Failover")["status"], "True");
    set_ready(&world, "n1", 2).await;
    wait_for_pods(&world, "n3", 0).await;
    world.settled(&term).await;
    assert_eq!(disruption_reasons(&world).await, ["DiskStalled"; 2]);
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn ready_pod_of_a_silent_member_is_no_replacement() {
    let (world, term) = start(&[("web", 1, "100m")]).await;
    let mut health = health_with(&world.members.nodes(), &[("n3", Cause::DiskStalled)]);
    // Within its grace period, so its Node is still ready.
    health.silent.insert(world.members.nodes()[0].member_id);
    world.members.set_health(health.clone());
    set_ready(&world, "n1", 1).await;
    sleep(A_WHILE).await;
    assert_eq!(active(&world, "n3").await.len(), 1);

    health.silent.clear();
    world.members.set_health(health);
    wait_for_pods(&world, "n3", 0).await;
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replica_moves_to_a_node_that_returns_within_its_budget_and_a_lone_pod_stays() {
    let (world, term) = start(&[("web", 2, "100m"), ("lone", 1, "100m")]).await;
    // A request that nothing carries out holds up no other pod.
    let metadata =
        json!({"name": "stuck", "annotations": {"engenho.io/replace": "x", "engenho.io/rebalancing": "true"}});
    let spec = json!({"containers": [{"name": "c", "image": "i"}], "schedulerName": "other"});
    world.create(PODS, json!({"metadata": metadata, "spec": spec})).await;
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let spec = json!({"maxUnavailable": 0, "selector": {"matchLabels": {"app": "web"}}});
    world
        .create(budgets, json!({"metadata": {"name": "web"}, "spec": spec}))
        .await;
    sleep(4 * A_WHILE).await;
    assert!(active(&world, "n1").await.is_empty());

    patch(
        &world,
        &format!("{budgets}/web"),
        json!({"spec": {"maxUnavailable": 1}}),
    )
    .await;
    sleep(A_WHILE).await;
    assert_eq!(active(&world, "n1").await[0]["metadata"]["labels"]["app"], "web");
    assert_eq!(active(&world, "n3").await.len(), 3, "the replacement is not ready");
    set_ready(&world, "n1", 1).await;
    sleep(A_WHILE).await;
    // The pod leaves its Services first, for a time on the test's clock.
    world.clock.0.fetch_add(10_000, std::sync::atomic::Ordering::Relaxed);
    wait_for_pods(&world, "n3", 2).await;
    assert!(has_event(&world, "Rebalancing", "node n3").await);

    cordon(&world, "n2", false).await;
    sleep(4 * A_WHILE).await;
    assert!(active(&world, "n2").await.is_empty());
    term.stop().await;
}
