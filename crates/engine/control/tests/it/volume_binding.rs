//! The scheduler's binding of claims, over the API.

use std::sync::atomic::Ordering;

use engenho_control::{Controllers, Settings};
use engenho_scheduler::SELECTED_NODE;
use revoada_core::Role;
use serde_json::json;

use crate::it::world::{World, condition, member, until};

const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const PODS: &str = "/api/v1/namespaces/default/pods";

#[tokio::test]
async fn pod_follows_a_claim_that_is_bound_on_another_node_than_the_selected_one() {
    let world = World::new(vec![member(1, Role::Voter), member(2, Role::Worker)]);
    let running = world.run(1, |manager| drop(Controllers::add(manager, &Settings::default())));
    world.settled(&running).await;
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "late"},
        "provisioner": "example.com/late", "volumeBindingMode": "WaitForFirstConsumer"});
    world.create("/apis/storage.k8s.io/v1/storageclasses", class).await;
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": {
        "storageClassName": "late", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    world.create(CLAIMS, claim).await;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"}, "spec": {
        "containers": [{"name": "db", "image": "db"}], "tolerations": [{"operator": "Exists"}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}});
    world.create(PODS, pod).await;

    let path = format!("{CLAIMS}/data");
    let selected = |claim: &serde_json::Value| claim["metadata"]["annotations"][SELECTED_NODE].clone();
    let claim = world
        .wait_for(&path, "a selected node", |claim| selected(claim).is_string())
        .await;
    let other = if selected(&claim) == "n1" { "n2" } else { "n1" };
    let node = world.node(other).await.unwrap();
    let host = &node["metadata"]["labels"]["kubernetes.io/hostname"];
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host]}]});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "restored"}, "spec": {
        "storageClassName": "late", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Mi"},
        "claimRef": {"namespace": "default", "name": "data", "uid": claim["metadata"]["uid"]},
        "local": {"path": "/data"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
    world.create("/api/v1/persistentvolumes", volume).await;
    let bound = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"volumeName": "restored"}});
    world.patch(&path, bound).await;

    let path = format!("{PODS}/db");
    let has_failed = |pod: &serde_json::Value| pod["status"]["conditions"][0]["reason"] == "SchedulerError";
    let pod = world.wait_for(&path, "a failed binding", has_failed).await;
    let message = &condition(&pod, "PodScheduled")["message"];
    assert!(message.as_str().unwrap().ends_with("on another node"), "{message}");
    let node = until("a node", || async {
        // The failed binding is retried after a backoff.
        world.clock.0.fetch_add(100, Ordering::SeqCst);
        world.get(&path).await?["spec"]["nodeName"].as_str().map(str::to_owned)
    });
    assert_eq!(node.await, other);
}
