//! DaemonSet Pods on changing nodes and taints.

use serde_json::{Value, json};

use crate::it::{PODS, pods, ready_node, template, wait_with_kubelet, world};

const PATH: &str = "/apis/apps/v1/namespaces/ns/daemonsets/log";

fn node(pod: &Value) -> String {
    let required = &pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let field = &required["nodeSelectorTerms"][0]["matchFields"][0];
    assert_eq!(field["key"], "metadata.name");
    field["values"][0].as_str().unwrap().to_owned()
}

#[tokio::test(start_paused = true)]
async fn each_node_that_fits_has_a_pod() {
    let (world, term) = world().await;
    for name in ["n1", "n2"] {
        ready_node(&world, name).await;
    }
    let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": template("log:1")});
    world
        .create(
            "/apis/apps/v1/namespaces/ns/daemonsets",
            json!({"metadata": {"name": "log"}, "spec": spec}),
        )
        .await;
    let nodes = |all: &[Value]| {
        let mut nodes: Vec<String> = all.iter().map(node).collect();
        nodes.sort_unstable();
        nodes
    };
    pods(&world, "a Pod on each node", |all| nodes(all) == ["n1", "n2"]).await;
    let is_done = |set: &Value| {
        let status = &set["status"];
        status["numberAvailable"] == 2 && status["updatedNumberScheduled"] == 2
    };
    wait_with_kubelet(&world, PATH, "two available Pods", is_done).await;

    world
        .patch(PATH, json!({"spec": {"template": template("log:2")}}))
        .await;
    wait_with_kubelet(&world, PATH, "an update", |set| {
        set["status"]["observedGeneration"] == 2 && is_done(set)
    })
    .await;
    let all = world.list(PODS).await;
    assert!(all.iter().all(|pod| pod["spec"]["containers"][0]["image"] == "log:2"));

    let taint = json!({"key": "own", "effect": "NoExecute"});
    world
        .patch("/api/v1/nodes/n1", json!({"spec": {"taints": [taint]}}))
        .await;
    pods(&world, "one node to be left", |all| nodes(all) == ["n2"]).await;
    ready_node(&world, "n3").await;
    pods(&world, "a new node to be served", |all| nodes(all) == ["n2", "n3"]).await;
    let at = world.idle().await;
    assert_eq!(world.idle().await, at, "a DaemonSet that is done writes nothing");
    term.stop().await;
}
