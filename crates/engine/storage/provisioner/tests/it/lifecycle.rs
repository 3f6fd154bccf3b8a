//! Installation, provisioning, expansion and deletion.

use engenho_volume_api::{DRIVER, NodeStorage, PATH, Source, Volume, VolumeSpec};
use serde_json::json;

use crate::it::world::{CLAIMS, CLASSES, Cluster, PVS, size};

const NODES: &str = "/api/v1/nodes";
const CAPACITIES: &str = "/apis/storage.k8s.io/v1/csistoragecapacities";

#[tokio::test(start_paused = true)]
async fn classes_are_created_once_and_never_overwrite() {
    let mut cluster = Cluster::stopped().await;
    cluster
        .world
        .create(
            CLASSES,
            json!({"metadata": {"name": "sized"}, "provisioner": "example.com/own"}),
        )
        .await;
    cluster.restart().await;
    assert_eq!(cluster.get(CLASSES, "sized").await["provisioner"], "example.com/own");
    assert_eq!(cluster.get(CLASSES, "replicated").await["parameters"]["replicas"], "2");
    assert!(cluster.list(CAPACITIES).await.is_empty());
    cluster.delete(CLASSES, "replicated").await;
    cluster.restart().await;
    assert!(cluster.get(CLASSES, "replicated").await.is_null());
}

#[tokio::test(start_paused = true)]
async fn provisioned_volume_takes_capacity_and_then_writes_nothing() {
    let mut cluster = Cluster::new().await;
    let name = cluster.claim("c", "replicated", json!({})).await.unwrap();
    let status = cluster.volume(&name).await.status;
    assert_eq!([status.state, status.in_sync, status.size], ["Healthy", "2/2", "1Gi"]);
    assert_eq!(
        cluster.get(PVS, &name).await["metadata"]["labels"]["replica.storage.engenho.io/n1"],
        ""
    );
    assert_eq!(
        cluster
            .list(CAPACITIES)
            .await
            .iter()
            .filter(|found| found["capacity"] == "9Gi")
            .count(),
        2
    );
    let before = cluster.revision();
    cluster.restart().await;
    cluster.pass(4000).await;
    assert_eq!(cluster.revision(), before);
}

#[tokio::test(start_paused = true)]
async fn immediate_class_stays_within_its_topologies() {
    let cluster = Cluster::new().await;
    let term = json!({"matchLabelExpressions": [{"key": "kubernetes.io/hostname", "values": ["n2"]}]});
    let class = json!({"metadata": {"name": "immediate"}, "provisioner": DRIVER,
        "parameters": {"replicas": "2"}, "allowedTopologies": [term]});
    cluster.world.create(CLASSES, class).await;
    let name = cluster.claim("c", "immediate", json!({})).await.unwrap();
    assert_eq!(cluster.volume(&name).await.replica_nodes(), ["n2"]);
    cluster.assert_event("c", "1/2 replicas").await;
}

#[tokio::test(start_paused = true)]
async fn unsupported_claims_get_an_event_and_no_volume() {
    let cluster = Cluster::new().await;
    cluster
        .claim("raw", "sized", json!({"volumeMode": "Block"}))
        .await
        .unwrap();
    let raw = json!({"kind": "PersistentVolumeClaim", "name": "raw"});
    for (name, fields, text) in [
        (
            "many",
            json!({"accessModes": ["ReadWriteMany"], "volumeMode": "Block"}),
            "for a block volume",
        ),
        ("huge", json!({"resources": size("1e30")}), "at most 8Ti"),
        ("large", json!({"resources": size("10Gi")}), "n1 does not have 10Gi"),
        ("converted", json!({"dataSource": raw}), "cannot be converted"),
        (
            "small",
            json!({"dataSource": raw, "volumeMode": "Block", "resources": size("1Mi")}),
            "at least 1Gi",
        ),
        (
            "populated",
            json!({"dataSourceRef": {"apiGroup": "a.test", "kind": "A", "name": "a"}}),
            "populator",
        ),
    ] {
        assert_eq!(cluster.claim(name, "sized", fields).await, None);
        cluster.assert_event(name, text).await;
    }
    assert_eq!(cluster.volumes().await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn clone_is_never_formatted_and_needs_a_bound_source() {
    let cluster = Cluster::new().await;
    let source = cluster.claim("c", "sized", json!({})).await.unwrap();
    cluster
        .patch(
            PATH,
            &format!("{source}/status"),
            json!({"status": {"nodes": {"n1": {"formatted": true}}}}),
        )
        .await;
    let from = |claim| json!({"dataSource": {"kind": "PersistentVolumeClaim", "name": claim}});
    let clone = cluster
        .volume(&cluster.claim("clone", "replicated", from("c")).await.unwrap())
        .await;
    assert!(!clone.may_format());
    assert_eq!(clone.spec.source.unwrap().volume.unwrap(), source);
    assert!(cluster.volume(&source).await.spec.record.unwrap().snapshots.is_empty());
    cluster.claim("unbound", "sized", json!({"volumeName": source})).await;
    assert_eq!(cluster.claim("second", "sized", from("unbound")).await, None);
}

#[tokio::test(start_paused = true)]
async fn snapshot_outlives_its_volume_and_serves_only_its_owner() {
    const SNAPSHOTS: &str = "/apis/snapshot.storage.k8s.io/v1alpha1/namespaces/default/volumesnapshots";
    const CONTENTS: &str = "/apis/snapshot.storage.k8s.io/v1alpha1/volumesnapshotcontents";
    let cluster = Cluster::new().await;
    let name = cluster.claim("c", "sized", json!({})).await.unwrap();
    cluster
        .patch(PATH, &name, json!({"spec": {"snapshots": {"one": {}}}}))
        .await;
    cluster.delete(CLAIMS, "c").await;
    cluster.delete(PVS, &name).await;
    assert_eq!(cluster.volume(&name).await.status.state, "SnapshotsOnly");
    let object = |kind, spec| json!({"apiVersion": "snapshot.storage.k8s.io/v1alpha1", "kind": kind, "metadata": {"name": "s"}, "spec": spec});
    let snapshot = cluster
        .world
        .create(SNAPSHOTS, object("VolumeSnapshot", json!({})))
        .await;
    cluster
        .world
        .create(CONTENTS, object("VolumeSnapshotContent", json!({"driver": DRIVER})))
        .await;
    cluster
        .patch(
            SNAPSHOTS,
            "s/status",
            json!({"status": {"boundVolumeSnapshotContentName": "s"}}),
        )
        .await;
    cluster
        .patch(
            CONTENTS,
            "s/status",
            json!({"status": {"snapshotHandle": format!("{name}/one")}}),
        )
        .await;
    let source = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"});
    assert_eq!(cluster.claim("new", "sized", json!({"dataSource": source})).await, None);
    cluster
        .patch(
            CONTENTS,
            "s",
            json!({"spec": {"volumeSnapshotRef": snapshot["metadata"]}}),
        )
        .await;
    assert_eq!(cluster.get(CLAIMS, "new").await["status"]["phase"], "Bound");
    cluster.patch(PATH, &name, json!({"spec": {"snapshots": null}})).await;
    assert!(cluster.get(PATH, &name).await.is_null());
}

#[tokio::test(start_paused = true)]
async fn expansion_recovers_from_a_request_that_is_too_large() {
    let cluster = Cluster::new().await;
    let name = cluster.claim("c", "replicated", json!({})).await.unwrap();
    for (asked, step, capacity) in [
        ("99Gi", "ControllerResizeInfeasible", "1Gi"),
        ("50Gi", "ControllerResizeInfeasible", "1Gi"),
        ("2Gi", "NodeResizePending", "2Gi"),
    ] {
        cluster
            .patch(CLAIMS, "c", json!({"spec": {"resources": size(asked)}}))
            .await;
        assert_eq!(
            cluster.get(CLAIMS, "c").await["status"]["allocatedResourceStatuses"]["storage"],
            step
        );
        assert_eq!(cluster.get(PVS, &name).await["spec"]["capacity"]["storage"], capacity);
    }
    cluster.assert_event("c", "another 49Gi").await;
}

#[tokio::test(start_paused = true)]
async fn refused_expansion_names_snapshots_only_if_the_node_has_some() {
    let cluster = Cluster::new().await;
    let name = cluster.claim("c", "sized", json!({})).await.unwrap();
    let request = |asked| json!({"spec": {"resources": size(asked)}});
    cluster.patch(CLAIMS, "c", request("99Gi")).await;
    cluster.assert_event("c", "98Gi available; free space there").await;
    cluster
        .patch(PATH, &name, json!({"spec": {"snapshots": {"one": {}}}}))
        .await;
    cluster.patch(CLAIMS, "c", request("50Gi")).await;
    cluster.assert_event("c", "49Gi available; it holds snapshots").await;
}

#[tokio::test(start_paused = true)]
async fn reclaim_policy_applies_in_any_order_of_deletion() {
    let cluster = Cluster::new().await;
    for (policy, is_claim_first) in [("Delete", true), ("Delete", false), ("Retain", true), ("Retain", false)] {
        let name = cluster.claim("c", "replicated", json!({})).await.unwrap();
        cluster
            .patch(PVS, &name, json!({"spec": {"persistentVolumeReclaimPolicy": policy}}))
            .await;
        if !is_claim_first {
            cluster.delete(PVS, &name).await;
            assert!(cluster.volume(&name).await.metadata.deletion_timestamp.is_none());
        }
        cluster.delete(CLAIMS, "c").await;
        let is_deleting = cluster.get(PVS, &name).await["metadata"]["deletionTimestamp"].is_string();
        assert_eq!(is_deleting, policy == "Delete" && is_claim_first);
        cluster.delete(PVS, &name).await;
        assert!(cluster.get(PVS, &name).await.is_null());
        assert_eq!(
            cluster.get(PATH, &name).await["status"]["state"],
            json!((policy == "Retain").then_some("Healthy"))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn retained_volume_is_bound_again_and_protected_by_its_persistent_volume() {
    let cluster = Cluster::new().await;
    let name = cluster.claim("c", "sized", json!({})).await.unwrap();
    cluster
        .patch(PVS, &name, json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}))
        .await;
    cluster.delete(CLAIMS, "c").await;
    cluster.delete(PATH, &name).await;
    cluster.patch(PVS, &name, json!({"spec": {"claimRef": null}})).await;
    cluster
        .claim("again", "sized", json!({"volumeName": name}))
        .await
        .unwrap();
    cluster.pod("p", "n1", &["again"], |_| {}).await;
    let volume = cluster.volume(&name).await;
    assert_eq!(volume.in_sync_nodes(), ["n1"]);
    assert_eq!(
        [volume.spec.claim.unwrap().name, volume.spec.attached_node.unwrap()],
        ["again", "n1"]
    );
}

#[tokio::test(start_paused = true)]
async fn imported_volume_is_kept_without_a_persistent_volume() {
    let cluster = Cluster::new().await;
    let source = Some(Source {
        volume: None,
        snapshot: "restored".to_owned(),
    });
    let spec = VolumeSpec {
        size_bytes: 1 << 30,
        replicas: 2,
        first_node: "n3".to_owned(),
        source,
        ..VolumeSpec::default()
    };
    cluster.world.create(PATH, json!(Volume::new("v", spec))).await;
    cluster.pass(600).await;
    let volume = cluster.volume("v").await;
    assert!(volume.is_populated() && volume.in_sync_nodes().contains(&"n3"));
}

async fn create_immediate_class(cluster: &Cluster) {
    cluster
        .world
        .create(
            CLASSES,
            json!({"metadata": {"name": "immediate"}, "provisioner": DRIVER}),
        )
        .await;
}

async fn fill_disk(cluster: &Cluster, node: &str) {
    let storage = json!({"capacityBytes": 10u64 << 30, "freeBytes": 0, "key": node, "address": "192.0.2.1:1"});
    let annotations = json!({NodeStorage::ANNOTATION: storage.to_string()});
    cluster
        .patch(NODES, node, json!({"metadata": {"annotations": annotations}}))
        .await;
}

#[tokio::test(start_paused = true)]
async fn full_disk_is_reported_on_the_claim() {
    let cluster = Cluster::new().await;
    cluster.claim("c", "sized", json!({})).await.unwrap();
    fill_disk(&cluster, "n1").await;
    cluster.assert_event("c", "the disk of node n1 is full").await;
}

#[tokio::test(start_paused = true)]
async fn clone_without_room_takes_no_snapshot() {
    let cluster = Cluster::new().await;
    create_immediate_class(&cluster).await;
    let name = cluster.claim("c", "sized", json!({})).await.unwrap();
    let source = json!({"kind": "PersistentVolumeClaim", "name": "c"});
    cluster
        .claim(
            "large",
            "sized",
            json!({"dataSource": source, "resources": size("99Gi")}),
        )
        .await;
    fill_disk(&cluster, "n1").await;
    cluster
        .claim("elsewhere", "immediate", json!({"dataSource": source}))
        .await;
    cluster.assert_event("elsewhere", "n1 is too full").await;
    assert!(cluster.volume(&name).await.spec.snapshots.is_empty());
}

#[tokio::test(start_paused = true)]
async fn clone_holds_its_nodes_space_while_it_is_seeded_on_another() {
    let mut cluster = Cluster::new().await;
    let name = cluster.claim("c", "sized", json!({})).await.unwrap();
    cluster
        .patch(PATH, &name, json!({"spec": {"snapshots": {"one": {}}}}))
        .await;
    // The member is up, but does not report on the seed.
    cluster.stop("n1", false).await;
    cluster
        .world
        .members
        .change(|all| all.iter_mut().for_each(|member| member.is_alive = true));
    let source = json!({"volume": name, "snapshot": "one"});
    let spec = json!({"sizeBytes": 6u64 << 30, "replicas": 1, "firstNode": "n2", "source": source});
    let clone = Volume::new("clone", serde_json::from_value(spec).unwrap());
    cluster.world.create(PATH, json!(clone)).await;
    cluster.settle().await;
    assert_eq!(cluster.volume("clone").await.replica_nodes(), ["n1"]);
    assert!(
        cluster
            .list(CAPACITIES)
            .await
            .iter()
            .any(|found| found["capacity"] == "4Gi")
    );
}

#[tokio::test(start_paused = true)]
async fn pending_claim_names_the_cause_on_each_node() {
    let mut cluster = Cluster::new().await;
    create_immediate_class(&cluster).await;
    cluster.stop("n1", true).await;
    cluster
        .patch(NODES, "n2", json!({"spec": {"unschedulable": true}}))
        .await;
    fill_disk(&cluster, "n3").await;
    assert_eq!(cluster.claim("c", "immediate", json!({})).await, None);
    cluster
        .assert_event("c", "node n1 is down; node n2 is cordoned; node n3 does not have 1Gi")
        .await;
}
