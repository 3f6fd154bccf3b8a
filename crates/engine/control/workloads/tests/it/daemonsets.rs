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

#[tokio::test(start_paused = true)]
async fn duplicate_revision_restarts_no_pod() {
    const REVISIONS: &str = "/apis/apps/v1/namespaces/ns/controllerrevisions";
    let (world, term) = world().await;
    ready_node(&world, "n1").await;
    let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": template("log:1")});
    let set = json!({"metadata": {"name": "log"}, "spec": spec});
    world.create("/apis/apps/v1/namespaces/ns/daemonsets", set).await;
    wait_with_kubelet(&world, PATH, "a Pod", |set| set["status"]["numberAvailable"] == 1).await;
    let before = world.list(PODS).await.remove(0);

    let first = world.list(REVISIONS).await.remove(0);
    let metadata = json!({
        "name": "log-restored",
        "labels": {"app": "web", "controller-revision-hash": "restored"},
        "ownerReferences": first["metadata"]["ownerReferences"],
    });
    let restored = json!({"metadata": metadata, "data": first["data"], "revision": 2});
    world.create(REVISIONS, restored).await;
    let is_relabeled = |pod: &Value| pod["metadata"]["labels"]["controller-revision-hash"] == "restored";
    let after = pods(&world, "the new hash", |all| all.iter().any(is_relabeled)).await;
    assert_eq!(after[0]["metadata"]["uid"], before["metadata"]["uid"]);
    world.idle().await;
    assert_eq!(world.list(REVISIONS).await.len(), 1);
    term.stop().await;
}
