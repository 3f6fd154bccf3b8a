//! Restores of the cluster, the operator's choice of a copy, and volumes without any copy.

use std::time::Duration;

use engenho_controller_testing::member;
use engenho_volume_api::PATH;
use revoada_core::Role;
use serde_json::json;

use crate::it::world::{CLAIMS, CLASSES, Cluster, PODS, PVS, size};

#[tokio::test(start_paused = true)]
async fn restore_keeps_a_volume_that_was_being_provisioned() {
    let mut cluster = Cluster::new().await;
    let claim = json!({"metadata": {"name": "c", "annotations": {"volume.kubernetes.io/selected-node": "n2"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "sized", "resources": size("1Gi")}});
    cluster.world.create(CLAIMS, claim).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let before = cluster.volumes().await.remove(0);
    assert!(before.spec.provisioning);
    cluster.restore_without("n2").await;
    assert_eq!(cluster.get(PATH, before.name()).await["status"]["state"], "Unavailable");
    cluster.world.members.change(|all| all.push(member(2, Role::Voter)));
    cluster.stop("", false).await;
    assert_eq!(cluster.get(CLAIMS, "c").await["status"]["phase"], "Bound");
    assert_eq!(cluster.volume(before.name()).await.metadata.uid, before.metadata.uid);
}

#[tokio::test(start_paused = true)]
async fn volume_that_grew_after_the_cluster_snapshot_keeps_its_size() {
    let mut cluster = Cluster::new().await;
    let name = cluster.claim("c", "replicated", json!({})).await.unwrap();
    cluster.grown_bytes = 2 << 30;
    cluster.restore_without("").await;
    assert_eq!(cluster.volume(&name).await.spec.size_bytes, 2 << 30);
    cluster
        .patch(CLAIMS, "c", json!({"spec": {"resources": size("2Gi")}}))
        .await;
    assert_eq!(cluster.get(PVS, &name).await["spec"]["capacity"]["storage"], "2Gi");
}

#[tokio::test(start_paused = true)]
async fn decision_applies_at_once_or_never() {
    let mut cluster = Cluster::new().await;
    let name = cluster.claim("c", "replicated", json!({})).await.unwrap();
    cluster.stop("n2", true).await;
    cluster.pod("p", "n3", &["c"], |_| {}).await;
    let record = cluster.volume(&name).await.spec.record.unwrap();
    let decision = json!({"spec": {"decision": {"node": "n2", "epoch": record.epoch}}});
    cluster.patch(PATH, &name, decision.clone()).await;
    cluster.stop("", false).await;
    assert_eq!(cluster.volume(&name).await.spec.record.unwrap().floor, record.floor);
    cluster.assert_event("c", "n2 was not chosen").await;
    cluster.patch(PATH, &name, decision).await;
    assert!(cluster.volume(&name).await.spec.record.unwrap().floor > record.floor);
}

#[tokio::test(start_paused = true)]
async fn deletion_takes_a_volume_from_its_node_only_if_no_copy_is_left() {
    let mut cluster = Cluster::new().await;
    let class = json!({"metadata": {"name": "immediate"}, "provisioner": engenho_volume_api::DRIVER,
        "parameters": {"replicas": "2"}});
    cluster.world.create(CLASSES, class).await;
    for node in ["n1", "n3"] {
        cluster
            .patch("/api/v1/nodes", node, json!({"spec": {"unschedulable": true}}))
            .await;
    }
    let name = cluster.claim("c", "immediate", json!({})).await.unwrap();
    cluster.pod("p", "n1", &["c"], |_| {}).await;
    cluster.set_in_use(&name, true).await;
    cluster
        .patch(PODS, "p/status", json!({"status": {"phase": "Failed"}}))
        .await;
    cluster.delete(CLAIMS, "c").await;
    cluster.delete(PVS, &name).await;
    assert!(!cluster.volume(&name).await.is_deleted());
    cluster.stop("n2", true).await;
    let volume = cluster.volume(&name).await;
    assert!(volume.is_deleted() && !volume.concerns("n1"));
}
