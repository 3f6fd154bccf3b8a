//! Attachment and failover.

use engenho_apimachinery::maintenance::{REBOOTING, SHUT_DOWN};
use engenho_controller_runtime::Members;
use engenho_controller_testing::health_with;
use engenho_volume_api::PATH;
use revoada_core::health::Cause;
use serde_json::json;

use crate::it::world::{Cluster, PODS};

/// Returns a cluster whose pod `p` on n1 uses the claim `c`, and the name of its volume.
async fn running() -> (Cluster, String) {
    let cluster = Cluster::new().await;
    let name = cluster.claim("c", "replicated", json!({})).await.unwrap();
    cluster.pod("p", "n1", &["c"], |_| {}).await;
    cluster.set_in_use(&name, true).await;
    cluster.pass(60).await;
    (cluster, name)
}

#[tokio::test(start_paused = true)]
async fn volume_moves_only_after_a_live_node_releases_it() {
    let (cluster, name) = running().await;
    cluster.pod("next", "n2", &["c"], |_| {}).await;
    cluster.assert_event("next", "Multi-Attach").await;
    cluster.delete(PODS, "p").await;
    cluster.pass(600).await;
    assert!(cluster.volume(&name).await.spec.record.unwrap().is_primary("n1"));
    cluster.set_in_use(&name, false).await;
    assert!(cluster.volume(&name).await.spec.record.unwrap().is_primary("n2"));
}

#[tokio::test(start_paused = true)]
async fn pod_of_a_dead_machine_is_replaced() {
    let (mut cluster, name) = running().await;
    cluster.stop("n1", true).await;
    cluster.pass(1).await;
    assert!(cluster.get(PODS, "p").await.is_null());
    cluster.pod("p", "n3", &["c"], |_| {}).await;
    let record = cluster.volume(&name).await.spec.record.unwrap();
    assert!(record.is_primary("n3") && record.attached);
}

async fn label(cluster: &Cluster, node: &str, label: &str, is_set: bool) {
    let patch = json!({"metadata": {"labels": {label: is_set.then_some("true")}}});
    cluster.patch("/api/v1/nodes", node, patch).await;
}

#[tokio::test(start_paused = true)]
async fn nothing_fails_over_from_a_machine_that_is_awaited_after_a_shutdown() {
    let (mut cluster, name) = running().await;
    let before = cluster.volume(&name).await.spec.record;
    label(&cluster, "n1", SHUT_DOWN, true).await;
    cluster.stop("n1", true).await;
    cluster.pass(400).await;
    assert!(!cluster.get(PODS, "p").await.is_null());
    assert_eq!(cluster.volume(&name).await.spec.record, before);
    label(&cluster, "n1", SHUT_DOWN, false).await;
    cluster.pass(1).await;
    assert!(cluster.get(PODS, "p").await.is_null());
}

#[tokio::test(start_paused = true)]
async fn copy_on_a_rebooting_machine_is_dropped_unless_it_is_the_primary() {
    let (cluster, name) = running().await;
    let volume = cluster.volume(&name).await;
    let other = *volume.in_sync_nodes().iter().find(|node| **node != "n1").unwrap();
    label(&cluster, "n1", REBOOTING, true).await;
    assert_eq!(cluster.volume(&name).await.in_sync_nodes().len(), 2);
    label(&cluster, "n1", REBOOTING, false).await;
    label(&cluster, other, REBOOTING, true).await;
    cluster.pass(30).await;
    assert_eq!(cluster.volume(&name).await.in_sync_nodes(), ["n1"]);
    label(&cluster, other, REBOOTING, false).await;
    cluster.pass(30).await;
    assert_eq!(cluster.volume(&name).await.in_sync_nodes().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn replacement_waits_out_a_renewal_through_the_quorum_also_under_a_new_leader() {
    let (mut cluster, name) = running().await;
    let renewal = json!({"status": {"nodes": {"n1": {"leaseRenewal": 1}}}});
    cluster.patch(PATH, &format!("{name}/status"), renewal).await;
    cluster.stop("n1", true).await;
    cluster.pass(1).await;
    cluster.pod("p", "n3", &["c"], |_| {}).await;
    cluster.restart().await;
    cluster.pass(12).await;
    let record = cluster.volume(&name).await.spec.record.unwrap();
    assert!(record.is_primary("n3") && !record.attached);
    cluster.pass(2).await;
    assert!(cluster.volume(&name).await.spec.record.unwrap().is_attached_to("n3"));
}

#[tokio::test(start_paused = true)]
async fn pods_of_a_shared_claim_fail_over_together() {
    let mut cluster = Cluster::new().await;
    let shared = json!({"accessModes": ["ReadWriteMany"]});
    let name = cluster.claim("c", "replicated", shared).await.unwrap();
    cluster.assert_event("c", "run on one node").await;
    cluster.pod("p", "n1", &["c"], |_| {}).await;
    cluster.pod("q", "n1", &["c"], |_| {}).await;
    cluster.set_in_use(&name, true).await;
    cluster.pass(60).await;
    cluster.stop("n1", true).await;
    cluster.pass(1).await;
    assert!(cluster.list(PODS).await.is_empty());
    cluster.pod("p", "n2", &["c"], |_| {}).await;
    assert_eq!(cluster.volume(&name).await.spec.attached_node.unwrap(), "n2");
}

#[tokio::test(start_paused = true)]
async fn pod_leaves_a_faulty_disk_unless_the_fault_is_brief_or_shared() {
    let (cluster, name) = running().await;
    let members = &cluster.world.members;
    let (hung, also_hung) = (("n1", Cause::DiskStalled), ("n3", Cause::DiskStalled));
    let harmless: [(&[_], _); 4] = [
        (&[hung], 2),
        (&[], 60),
        (&[hung, also_hung], 60),
        (&[("n1", Cause::NetworkLossy)], 60),
    ];
    for (faults, seconds) in harmless {
        members.set_health(health_with(&members.nodes(), faults));
        cluster.pass(seconds).await;
        assert!(cluster.get(PODS, "p").await.is_object(), "{faults:?}");
    }
    members.set_health(health_with(&members.nodes(), &[hung]));
    cluster.pass(5).await;
    assert!(cluster.get(PODS, "p").await.is_null());
    cluster.assert_event("p", "has a faulty disk").await;
    cluster.pod("p", "n3", &["c"], |_| {}).await;
    let record = cluster.volume(&name).await.spec.record.unwrap();
    assert!(record.is_primary("n3") && record.attached);
}

#[tokio::test(start_paused = true)]
async fn member_restart_and_new_term_move_no_pod() {
    let (mut cluster, name) = running().await;
    let epoch = cluster.volume(&name).await.spec.record.unwrap().epoch;
    cluster.stop("n1", false).await;
    cluster.pass(200).await;
    cluster.restart().await;
    cluster.stop("n1", true).await;
    cluster.pass(9).await;
    cluster.stop("", false).await;
    cluster.pass(600).await;
    assert!(cluster.get(PODS, "p").await.is_object());
    assert_eq!(cluster.volume(&name).await.spec.record.unwrap().epoch, epoch);
    cluster.stop("n1", false).await;
    cluster.pass(300).await;
    assert!(cluster.get(PODS, "p").await.is_null());
}

#[tokio::test(start_paused = true)]
async fn pod_stays_if_deleting_it_is_unsafe_or_useless() {
    let (mut cluster, name) = running().await;
    cluster.claim("single", "sized", json!({})).await.unwrap();
    cluster.pod("mixed", "n1", &["c", "single"], |_| {}).await;
    cluster
        .pod("bare", "n1", &["c"], |pod| {
            pod["metadata"]["ownerReferences"] = json!([])
        })
        .await;
    cluster
        .pod("pinned", "n1", &["c"], |pod| {
            pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "n1"})
        })
        .await;
    cluster
        .pod("patient", "n1", &["c"], |pod| {
            pod["spec"]["tolerations"] = json!([{"operator": "Exists"}])
        })
        .await;
    cluster.stop("n1", true).await;
    cluster.pod("named", "n1", &["c"], |_| {}).await;
    cluster.pass(60).await;
    for (pod, text) in [
        ("named", "nodeName"),
        ("mixed", "no in-sync replica"),
        ("bare", "no controller"),
        ("pinned", "no other node"),
        ("patient", "tolerates"),
        ("p", "shares a volume"),
    ] {
        assert!(cluster.get(PODS, pod).await.is_object());
        cluster.assert_event(pod, text).await;
    }
    assert_eq!(cluster.volume(&name).await.spec.attached_node.unwrap(), "n1");
}

#[tokio::test(start_paused = true)]
async fn election_does_not_delay_the_pods_of_the_dead_leader() {
    let (mut cluster, _) = running().await;
    cluster.restart().await;
    cluster.stop("n1", true).await;
    cluster.pass(1).await;
    assert!(cluster.get(PODS, "p").await.is_null());
}
