//! Synchronization of Nodes with cluster membership.

use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_control::KubeletHealth;
use revoada_core::Role;
use serde_json::{Value, json};

use crate::it::world::{Start, World, condition, member, until};

fn taints(node: &Value) -> Vec<String> {
    let list = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
    list.iter()
        .map(|t| format!("{}:{}", t["key"].as_str().unwrap(), t["effect"].as_str().unwrap()))
        .collect()
}

async fn ready(world: &World, name: &str, status: &str, tainted: usize) -> Value {
    until(&format!("{name} to be {status}"), || async {
        let node = world.node(name).await?;
        let unreachable = taints(&node).iter().filter(|t| t.contains("unreachable")).count();
        (condition(&node, "Ready")["status"] == status && unreachable == tainted).then_some(node)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn node_follows_member_failure_recovery_and_removal() {
    let world = World::new(vec![
        member(1, Role::Voter),
        member(2, Role::Worker),
        member(3, Role::Witness),
    ]);
    let running = world.start(1);
    let node = ready(&world, "n2", "True", 0).await;
    assert_eq!(node["spec"]["podCIDR"], "10.244.2.0/24");
    assert_eq!(node["metadata"]["labels"]["engenho.io/role"], "worker");
    assert_eq!(node["status"]["nodeInfo"]["kubeletVersion"], "v1.34.0+engenho");
    assert_eq!(taints(&node), ["engenho.io/no-runtime:NoSchedule"]);
    assert_eq!(world.node("n3").await, None);

    world.clock.0.fetch_add(60_000, Ordering::SeqCst);
    world.members.change(|nodes| nodes[1].is_alive = false);
    let node = ready(&world, "n2", "Unknown", 2).await;
    assert_eq!(condition(&node, "Ready")["reason"], "NodeStatusUnknown");
    assert_eq!(condition(&node, "Ready")["lastTransitionTime"], "2023-11-14T22:14:20Z");
    assert_eq!(condition(&world.node("n1").await.unwrap(), "Ready")["status"], "True");

    world.members.change(|nodes| nodes[1].is_alive = true);
    ready(&world, "n2", "True", 0).await;

    world
        .create(
            "/api/v1/nodes",
            json!({"kind": "Node", "apiVersion": "v1", "metadata": {"name": "foreign"}}),
        )
        .await;
    world.members.change(|nodes| drop(nodes.remove(1)));
    until("n2 to be gone", || async {
        world.node("n2").await.is_none().then_some(())
    })
    .await;
    world.settled(&running).await;
    assert!(world.node("foreign").await.is_some() && world.node("n1").await.is_some());
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn taints_of_an_external_node_follow_its_conditions() {
    const PATH: &str = "/api/v1/nodes/virtual";
    let world = World::new(vec![member(1, Role::Voter)]);
    let running = world.start(1);
    let spec = json!({"taints": [{"key": "node.kubernetes.io/own", "effect": "NoSchedule"}]});
    let node = json!({"kind": "Node", "apiVersion": "v1", "metadata": {"name": "virtual"}, "spec": spec});
    world.settled(&running).await;
    world.create("/api/v1/nodes", node).await;
    for (conditions, expected) in [
        (vec![], "own:NoSchedule not-ready:NoSchedule"),
        (vec![("Ready", "True")], "own:NoSchedule"),
        (
            vec![("Ready", "False")],
            "own:NoSchedule not-ready:NoSchedule not-ready:NoExecute",
        ),
        (
            vec![("Ready", "Unknown")],
            "own:NoSchedule unreachable:NoSchedule unreachable:NoExecute",
        ),
        (
            vec![("Ready", "True"), ("DiskPressure", "True")],
            "own:NoSchedule disk-pressure:NoSchedule",
        ),
    ] {
        let conditions = conditions
            .iter()
            .map(|(kind, status)| json!({"type": kind, "status": status}));
        let status = json!({"status": {"conditions": Vec::from_iter(conditions)}});
        world.patch(&format!("{PATH}/status"), status).await;
        world.idle().await;
        let found = taints(&world.node("virtual").await.unwrap()).join(" ");
        assert_eq!(found.replace("node.kubernetes.io/", ""), expected);
    }
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn external_node_is_unreachable_once_its_heartbeats_stop() {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let world = World::new(vec![member(1, Role::Voter)]);
    let running = world.start(1);
    world.settled(&running).await;
    let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    let node = json!({"kind": "Node", "apiVersion": "v1", "metadata": {"name": "virtual"}, "status": status});
    world.create("/api/v1/nodes", node).await;
    let lease = json!({"kind": "Lease", "apiVersion": "coordination.k8s.io/v1", "metadata": {"name": "virtual"}});
    world.create(LEASES, lease).await;
    for second in 0..3 {
        let renewal = json!({"spec": {"renewTime": format!("2001-01-01T00:00:0{second}.000000Z")}});
        world.patch(&format!("{LEASES}/virtual"), renewal).await;
        tokio::time::sleep(Duration::from_secs(45)).await;
        assert_eq!(taints(&world.node("virtual").await.unwrap()), [""; 0]);
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    let node = world.node("virtual").await.unwrap();
    assert_eq!(condition(&node, "Ready")["reason"], "NodeStatusUnknown");
    ready(&world, "virtual", "Unknown", 2).await;
    world
        .patch("/api/v1/nodes/virtual/status", json!({"status": status}))
        .await;
    ready(&world, "virtual", "True", 0).await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn kubelet_that_does_not_finish_starting_becomes_not_ready() {
    let world = World::new(vec![member(1, Role::Voter)]);
    let report = |not_ready: Option<&str>| {
        world.members.change(|nodes| {
            nodes[0].report.as_mut().unwrap().agent = Some(KubeletHealth {
                not_ready: not_ready.map(str::to_owned),
                is_starting: not_ready.is_some(),
                ..KubeletHealth::default()
            });
        });
    };
    let status_after = async |seconds| {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        condition(&world.node("n1").await.unwrap(), "Ready")["status"].clone()
    };
    report(None);
    let running = world.start(1);
    // Each start has its own grace period, which a new reason does not extend.
    for _ in 0..2 {
        ready(&world, "n1", "True", 0).await;
        report(Some("the kubelet is starting"));
        assert_eq!(status_after(20).await, "True");
        report(Some("container runtime network not ready"));
        assert_eq!(status_after(8).await, "True");
        assert_eq!(status_after(4).await, "False");
        report(None);
    }
    running.stop().await;
}

#[tokio::test]
async fn role_labels_are_managed_and_user_labels_are_kept() {
    let world = World::new(vec![member(1, Role::Voter)]);
    let running = world.start(1);
    ready(&world, "n1", "True", 0).await;
    let patch = json!({
        "metadata": {"labels": {"mine": "yes", "engenho.io/role": "king"}, "annotations": {"mine": "too"}},
        "spec": {
            "unschedulable": true,
            "taints": [{"key": "mine", "effect": "NoExecute"}],
        },
    });
    assert_eq!(world.send("PATCH", "/api/v1/nodes/n1", patch).await.0, 200);
    let role = |role: &'static str, control_plane: bool| {
        let world = &world;
        until("the labels to follow", move || async move {
            let node = world.node("n1").await?;
            let labels = &node["metadata"]["labels"];
            let is_plane = labels["node-role.kubernetes.io/control-plane"] == "";
            let is_tainted = taints(&node).len() == 3;
            (labels["engenho.io/role"] == role && is_plane == control_plane && is_tainted).then_some(node)
        })
    };
    role("voter", true).await;
    for (to, name, is_plane) in [(Role::Worker, "worker", false), (Role::Standby, "standby", true)] {
        world.members.change(|nodes| nodes[0].role = to);
        let node = role(name, is_plane).await;
        let labels = &node["metadata"]["labels"];
        assert_eq!((&labels["mine"], &labels["disk"]), (&json!("yes"), &json!("ssd")));
        assert_eq!(node["metadata"]["annotations"]["mine"], "too");
        let expected = [
            "mine:NoExecute",
            "node.kubernetes.io/unschedulable:NoSchedule",
            "engenho.io/no-runtime:NoSchedule",
        ];
        let mut have = taints(&node);
        have.sort();
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        assert_eq!(have, expected);
    }
    world
        .members
        .change(|nodes| nodes[0].report.as_mut().unwrap().labels.clear());
    until("the configured label to go", || async {
        world.node("n1").await?["metadata"]["labels"]["disk"]
            .is_null()
            .then_some(())
    })
    .await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_written_while_nothing_changes() {
    let world = World::new(vec![
        member(1, Role::Voter),
        member(2, Role::Voter),
        member(3, Role::Standby),
    ]);
    let running = world.start(1);
    let revision = world.settled(&running).await;
    for _ in 0..3 {
        let at = world.clock.0.fetch_add(30_000, Ordering::SeqCst) + 30_000;
        world.members.change(|_| {});
        until("a pass over the nodes", || async {
            (running.health("nodes").last_success_unix_ms >= Some(at)).then_some(())
        })
        .await;
    }
    assert_eq!(world.settled(&running).await, revision);
    running.stop().await;

    // The next leader finds everything up to date and writes nothing either.
    world.consensus.set_term(2);
    let index = world
        .store
        .linearizable(std::time::Duration::from_secs(1))
        .await
        .unwrap();
    let running = world.start(2);
    assert_eq!(world.settled(&running).await, revision);
    assert_eq!(
        world
            .store
            .linearizable(std::time::Duration::from_secs(1))
            .await
            .unwrap(),
        index
    );
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn empty_membership_deletes_no_node() {
    let world = World::new(vec![member(1, Role::Voter)]);
    let running = world.start(1);
    let revision = world.settled(&running).await;
    world.members.change(Vec::clear);
    assert_eq!(world.settled(&running).await, revision);
    assert!(world.node("n1").await.is_some());
    running.stop().await;
}
