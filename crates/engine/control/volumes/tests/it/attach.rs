//! Attachment of CSI and iSCSI volumes as their Pods move between nodes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};

use crate::it::{CLAIMS, PODS, VOLUMES, claim, cluster, delete, event, node, pod};
use engenho_controller_testing::{World, until};

const ATTACHMENTS: &str = "/apis/storage.k8s.io/v1/volumeattachments";
const UNIQUE: &str = "kubernetes.io/csi/d.example.com^vol-1";

/// Waits for a VolumeAttachment on a node and returns its path.
async fn attachment(world: &World, node: &str) -> String {
    until("an attachment", || async {
        let all = world.get(ATTACHMENTS).await?;
        let found = all["items"]
            .as_array()?
            .iter()
            .find(|item| item["spec"]["nodeName"] == node)?;
        Some(format!("{ATTACHMENTS}/{}", found["metadata"]["name"].as_str()?))
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_volume_follows_its_pod() {
    let (world, running) = cluster().await;
    for name in ["n1", "n2"] {
        world.create("/api/v1/nodes", node(name)).await;
        let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        world.patch(&format!("/api/v1/nodes/{name}/status"), ready).await;
    }
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "storageClassName": "manual",
        "csi": {"driver": "d.example.com", "volumeHandle": "vol-1"}}});
    world.create(VOLUMES, volume).await;
    world.create(CLAIMS, claim("c", Some("manual"))).await;
    let source = json!({"name": "data", "persistentVolumeClaim": {"claimName": "c"}});
    world.create(PODS, pod("a", Some("n1"), &source)).await;

    let first = attachment(&world, "n1").await;
    let attached = json!({"status": {"attached": true}});
    world.patch(&format!("{first}/status"), attached.clone()).await;
    let has = |node: &Value| node["status"]["volumesAttached"][0]["name"] == UNIQUE;
    world.wait_for("/api/v1/nodes/n1", "the node to know", has).await;
    event(&world, "SuccessfulAttachVolume", "a").await;
    let mounts = |volumes: Value| json!({"status": {"volumesInUse": volumes}});
    world.patch("/api/v1/nodes/n1/status", mounts(json!([UNIQUE]))).await;

    // The volume can be attached to only one node at a time.
    world.create(PODS, pod("b", Some("n2"), &source)).await;
    let message = event(&world, "FailedAttachVolume", "b").await;
    assert_eq!(
        message,
        "Multi-Attach error for volume \"v\" Volume is already used by pod(s) a"
    );
    delete(&world, &format!("{PODS}/a")).await;
    world.idle().await;
    let kept = world.get(&first).await.expect("mounted volumes stay attached");
    assert!(kept["metadata"]["deletionTimestamp"].is_null());
    world.patch("/api/v1/nodes/n1/status", mounts(Value::Null)).await;
    until("the volume to be detached", || async {
        world.get(&first).await.is_none().then_some(())
    })
    .await;
    let node = world.get("/api/v1/nodes/n1").await.expect("the node");
    assert!(node["status"]["volumesAttached"].is_null(), "{node}");
    let second = attachment(&world, "n2").await;
    world.patch(&format!("{second}/status"), attached).await;
    world.wait_for("/api/v1/nodes/n2", "the other node to know", has).await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_iscsi_volume_is_attached_to_one_node_at_a_time() {
    const LUN: &str = "kubernetes.io/iscsi/192.0.2.1:iqn.2020-01.com.example:a:1";
    let (world, running) = cluster().await;
    for name in ["n1", "n2"] {
        world.create("/api/v1/nodes", node(name)).await;
        let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        world.patch(&format!("/api/v1/nodes/{name}/status"), ready).await;
    }
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": {
        "accessModes": ["ReadWriteOnce", "ReadOnlyMany"], "capacity": {"storage": "1Gi"}, "storageClassName": "manual",
        "iscsi": {"targetPortal": "192.0.2.1", "iqn": "iqn.2020-01.com.example:a", "lun": 1}}});
    world.create(VOLUMES, volume).await;
    world.create(CLAIMS, claim("c", Some("manual"))).await;
    let source = json!({"name": "data", "persistentVolumeClaim": {"claimName": "c"}});
    let has = |node: &Value| node["status"]["volumesAttached"][0]["name"] == LUN;
    let mounts = |volumes: Value| json!({"status": {"volumesInUse": volumes}});
    world.create(PODS, pod("a", Some("n1"), &source)).await;
    world.wait_for("/api/v1/nodes/n1", "the first node", has).await;
    world.patch("/api/v1/nodes/n1/status", mounts(json!([LUN]))).await;

    world.create(PODS, pod("b", Some("n2"), &source)).await;
    assert!(event(&world, "FailedAttachVolume", "b").await.contains("pod(s) a"));
    delete(&world, &format!("{PODS}/a")).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(!has(&world.get("/api/v1/nodes/n2").await.expect("the node")));
    world.patch("/api/v1/nodes/n1/status", mounts(Value::Null)).await;
    world.wait_for("/api/v1/nodes/n2", "the second node", has).await;
    assert!(!has(&world.get("/api/v1/nodes/n1").await.expect("the node")));

    // The machine of a deleted Node may still write.
    world.create(PODS, pod("c", Some("n1"), &source)).await;
    delete(&world, "/api/v1/nodes/n2").await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(!has(&world.get("/api/v1/nodes/n1").await.expect("the node")));
    // A new leader knows that too.
    running.stop().await;
    world.consensus.set_term(2);
    let running = world.run(2, engenho_volumes::add);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(!has(&world.get("/api/v1/nodes/n1").await.expect("the node")));
    world.clock.0.fetch_add(360_000, Ordering::SeqCst);
    world.wait_for("/api/v1/nodes/n1", "the first node again", has).await;

    world.idle().await;
    let path = format!("{VOLUMES}/v");
    let holder = |volume: &Value| volume["metadata"]["annotations"]["engenho.io/attached-to"].clone();
    let held = holder(&world.get(&path).await.expect("the volume"));
    assert!(held.as_str().is_some_and(|held| held.starts_with("n1/")), "{held}");
    delete(&world, &format!("{PODS}/c")).await;
    world
        .wait_for(&path, "the release", |volume| holder(volume).is_null())
        .await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn hold_on_a_lun_outlasts_its_node_its_volume_and_the_leader() {
    let (world, running) = cluster().await;
    let has_lun = |node: &Value| node["status"]["volumesAttached"][0].is_object();
    let use_lun = async |name: &str| {
        world.create("/api/v1/nodes", node(name)).await;
        let volume = json!({"metadata": {"name": name}, "spec": {
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "storageClassName": name,
            "iscsi": {"targetPortal": "192.0.2.1", "iqn": "iqn.2020-01.com.example:a", "lun": 1}}});
        world.create(VOLUMES, volume).await;
        world.create(CLAIMS, claim(name, Some(name))).await;
        let source = json!({"name": "data", "persistentVolumeClaim": {"claimName": name}});
        world.create(PODS, pod(name, Some(name), &source)).await;
    };
    use_lun("old").await;
    world.wait_for("/api/v1/nodes/old", "the first node", has_lun).await;
    for collection in ["/api/v1/nodes", PODS, CLAIMS] {
        delete(&world, &format!("{collection}/old")).await;
    }
    let old = format!("{VOLUMES}/old");
    assert_eq!(world.send("DELETE", &old, Value::Null).await.0, 200);
    tokio::time::sleep(Duration::from_secs(10)).await;
    running.stop().await;
    // The protection controller does not run here.
    let mut finalizers = world.get(&old).await.expect("the volume")["metadata"]["finalizers"].take();
    let listed = finalizers.as_array_mut().expect("finalizers");
    listed.retain(|finalizer| finalizer != "kubernetes.io/pv-protection");
    world.patch(&old, json!({"metadata": {"finalizers": finalizers}})).await;

    world.consensus.set_term(2);
    let running = world.run(2, engenho_volumes::add);
    use_lun("new").await;
    event(&world, "FailedAttachVolume", "new").await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(!has_lun(&world.get("/api/v1/nodes/new").await.expect("the node")));
    world.clock.0.fetch_add(360_000, Ordering::SeqCst);
    world.wait_for("/api/v1/nodes/new", "the second node", has_lun).await;
    world.idle().await;
    assert!(world.get(&old).await.is_none());

    // Without its annotation, the finalizer would otherwise stay for ever.
    let mut stray = world.get(&format!("{VOLUMES}/new")).await.expect("the volume");
    stray["metadata"] = json!({"name": "stray", "finalizers": ["engenho.io/attached"]});
    stray["spec"]["claimRef"] = Value::Null;
    world.create(VOLUMES, stray).await;
    let is_free = |volume: &Value| !volume["metadata"]["finalizers"].to_string().contains("attached");
    world
        .wait_for(&format!("{VOLUMES}/stray"), "the release", is_free)
        .await;
    running.stop().await;
}
