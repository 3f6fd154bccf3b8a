//! Deleted claims and reverts.

use engenho_controller_runtime::Client;
use engenho_volume_api::local_path::{SHARED, SHARED_NODE};
use engenho_volume_api::{DeletedClaim, NodeStorage, PATH};
use serde_json::{Value, json};

use crate::it::world::{CLAIMS, Cluster, PODS, PVS, size};

const DELETED: &str = "/apis/storage.engenho.io/v1alpha1/deletedclaims";
const REVERTS: &str = "/apis/storage.engenho.io/v1alpha1/namespaces/default/volumereverts";
const SNAPSHOTS: &str = "/apis/snapshot.storage.k8s.io/v1/namespaces/default/volumesnapshots";
const NAMESPACES: &str = "/api/v1/namespaces";

impl Cluster {
    /// Lets some seconds pass, while it plays the protection controllers and the nodes with kept data.
    async fn run(&self) {
        for _ in 0..8 {
            for mut object in [self.list(PVS).await, self.list("/api/v1/persistentvolumeclaims").await].concat() {
                let (name, namespace) = (&object["metadata"]["name"], &object["metadata"]["namespace"]);
                let path = match (namespace.as_str(), name.as_str().unwrap()) {
                    (Some(namespace), name) => format!("{NAMESPACES}/{namespace}/persistentvolumeclaims/{name}"),
                    (None, _) if object["status"]["phase"] == "Bound" => continue,
                    (None, name) => format!("{PVS}/{name}"),
                };
                if !object["metadata"]["deletionTimestamp"].is_null() {
                    let finalizers = object["metadata"]["finalizers"].as_array_mut().unwrap();
                    finalizers.retain(|name| !name.as_str().unwrap().starts_with("kubernetes.io/"));
                    self.world.send("PUT", &path, object).await;
                }
            }
            for deleted in self.deleted().await {
                for node in deleted
                    .spec
                    .nodes
                    .iter()
                    .filter(|node| !deleted.status.nodes.contains_key(*node))
                {
                    let copy = json!({"isPresent": true, "usedBytes": 1 << 30, "isBesideImages": true});
                    self.report(deleted.name(), node, copy).await;
                }
            }
            self.pass(1).await;
        }
    }

    async fn report(&self, name: &str, node: &str, copy: Value) {
        let patch = json!({"status": {"nodes": {node: copy}}});
        let path = format!("{DELETED}/{name}/status");
        let client = Client::control(self.world.api.clone(), 1, "test");
        client.merge(&path, &patch).await.unwrap();
    }

    async fn deleted(&self) -> Vec<DeletedClaim> {
        serde_json::from_value(self.list(DELETED).await.into()).unwrap()
    }

    async fn remove(&self, path: &str, name: &str) {
        self.world.send("DELETE", &format!("{path}/{name}"), Value::Null).await;
        self.run().await;
    }

    async fn restore(&self, name: &str, request: Value) {
        self.patch(DELETED, name, json!({"spec": {"restore": request}})).await;
        self.run().await;
    }

    /// Returns the PersistentVolume of a claim, which must be bound.
    async fn bound(&self, claims: &str, name: &str) -> Value {
        let claim = self.get(claims, name).await;
        assert_eq!(claim["status"]["phase"], "Bound", "{claim} {:?}", self.deleted().await);
        self.get(PVS, claim["spec"]["volumeName"].as_str().unwrap()).await
    }

    async fn snapshot(&self, path: &str, name: &str, claim: &str) {
        let snapshot = json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot",
            "metadata": {"name": name}, "spec": {"source": {"persistentVolumeClaimName": claim}}});
        self.world.create(path, snapshot).await;
        self.run().await;
        assert_eq!(self.get(path, name).await["status"]["readyToUse"], true);
    }

    async fn revert(&self, name: &str, claim: &str) -> Value {
        let request = json!({"apiVersion": "storage.engenho.io/v1alpha1", "kind": "VolumeRevert",
            "metadata": {"name": name}, "spec": {"claimName": claim, "snapshotName": "monday"}});
        self.world.create(REVERTS, request).await;
        self.run().await;
        self.get(REVERTS, name).await["status"].take()
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_claim_replaces_its_namesake_and_the_namesake_expires() {
    let cluster = Cluster::keeping().await;
    let first = cluster.claim("c", "replicated", json!({})).await.unwrap();
    cluster
        .patch(CLAIMS, "c", json!({"metadata": {"labels": {"app": "db"}}}))
        .await;
    cluster.remove(CLAIMS, "c").await;
    assert!(cluster.list(PVS).await.is_empty());
    let kept = cluster.volume(&first).await;
    assert_eq!(kept.status.state, "Kept");
    assert!(!kept.holds_last_good_copy("n1", |_| false));

    let second = cluster.claim("c", "replicated", json!({})).await.unwrap();
    cluster.pod("p", "n1", &["c"], |_| ()).await;
    let mut request = json!({"namespace": "default", "name": "c"});
    cluster.restore(&first, request.clone()).await;
    cluster.assert_event(&first, "has another volume").await;
    request["replaces"] = cluster.get(CLAIMS, "c").await["metadata"]["uid"].take();
    cluster.restore(&first, request.clone()).await;
    cluster.assert_event(&first, "pod p uses").await;
    cluster.remove(PODS, "p?gracePeriodSeconds=0").await;
    cluster.restore(&first, request).await;
    let bound = cluster.bound(CLAIMS, "c").await;
    assert_eq!(bound["spec"]["csi"]["volumeHandle"], first);
    assert_eq!(bound["spec"]["persistentVolumeReclaimPolicy"], "Delete");
    assert_eq!(cluster.get(CLAIMS, "c").await["metadata"]["labels"]["app"], "db");
    assert_eq!(
        Vec::from_iter(cluster.deleted().await.iter().map(DeletedClaim::name)),
        [&second]
    );

    let before = cluster.revision();
    cluster.pass(23 * 3600).await;
    assert_eq!(cluster.revision(), before);
    cluster.pass(3600).await;
    assert!(cluster.deleted().await.is_empty() && cluster.get(PATH, &second).await.is_null());
    assert_eq!(cluster.volume(&first).await.status.state, "Healthy");
}

#[tokio::test(start_paused = true)]
async fn snapshots_of_a_deleted_namespace_return_with_their_claim() {
    let cluster = Cluster::keeping().await;
    let claims = |namespace| format!("{NAMESPACES}/{namespace}/persistentvolumeclaims");
    let snapshots = |namespace| SNAPSHOTS.replace("default", namespace);
    cluster
        .world
        .create(NAMESPACES, json!({"metadata": {"name": "shop"}}))
        .await;
    let claim = json!({"metadata": {"name": "c", "annotations": {"volume.kubernetes.io/selected-node": "n1"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "sized", "resources": size("1Gi")}});
    cluster.world.create(&claims("shop"), claim).await;
    cluster.run().await;
    for name in ["unwanted", "monday"] {
        cluster.snapshot(&snapshots("shop"), name, "c").await;
    }
    cluster.remove(&snapshots("shop"), "unwanted").await;
    cluster.remove(NAMESPACES, "shop").await;
    cluster.remove(&snapshots("shop"), "monday").await;
    cluster.remove(&claims("shop"), "c").await;
    let name = cluster.deleted().await[0].name().to_owned();
    cluster
        .restore(&name, json!({"namespace": "rescue", "name": "d"}))
        .await;
    cluster.bound(&claims("rescue"), "d").await;
    assert_eq!(
        cluster.get(&snapshots("rescue"), "monday").await["status"]["readyToUse"],
        true
    );
    let volume = cluster.volume(&name).await;
    assert!(volume.spec.snapshots.len() == 1 && volume.kept_snapshots().is_empty());
}

#[tokio::test(start_paused = true)]
async fn kept_data_gives_way_oldest_first_but_not_after_a_restore_of_the_cluster() {
    let mut cluster = Cluster::keeping().await;
    let mut names = Vec::new();
    for claim in ["a", "b", "c"] {
        names.push(cluster.claim(claim, "sized", json!({})).await.unwrap());
        cluster.remove(CLAIMS, claim).await;
    }
    cluster
        .claim("large", "sized", json!({"resources": size("8Gi")}))
        .await
        .unwrap();
    cluster.run().await;
    cluster
        .assert_event(&names[0], "claims on node n1 need the space")
        .await;
    assert_eq!(cluster.deleted().await.len(), 2);
    cluster.report(&names[1], "n1", json!({"mustYield": true})).await;
    cluster.run().await;
    cluster.assert_event(&names[1], "disk of node n1").await;
    cluster.restore_without("n3").await;
    cluster.pass(25 * 3600).await;
    let left = cluster.volume(&names[2]).await;
    assert!(cluster.deleted().await.is_empty() && !left.is_kept() && !left.is_deleted());
    assert_eq!(cluster.volumes().await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn replaced_data_does_not_give_way_for_a_day() {
    let cluster = Cluster::keeping().await;
    let first = cluster.claim("c", "sized", json!({})).await.unwrap();
    cluster.snapshot(SNAPSHOTS, "monday", "c").await;
    let week = json!({"metadata": {"annotations": {DeletedClaim::PERIOD_ANNOTATION: "7d"}}});
    cluster.patch(PVS, &first, week).await;
    let stays_on_a_full_disk = async || {
        let name = cluster.deleted().await[0].name().to_owned();
        let full = json!({"isPresent": true, "mustYield": true});
        cluster.report(&name, "n1", full).await;
        cluster.run().await;
        assert_eq!(cluster.deleted().await[0].status.state, "Kept");
        cluster.assert_event(&name, "protected, although the disk").await;
        name
    };
    assert_eq!(cluster.revert("back", "c").await["phase"], "Succeeded");
    assert_eq!(stays_on_a_full_disk().await, first);

    let uid = cluster.get(CLAIMS, "c").await["metadata"]["uid"].take();
    let request = json!({"namespace": "default", "name": "c", "replaces": uid});
    cluster.restore(&first, request).await;
    let bound = cluster.bound(CLAIMS, "c").await;
    assert_eq!(bound["spec"]["csi"]["volumeHandle"], first);
    assert!(bound["metadata"]["annotations"]["storage.engenho.io/protect-kept-data"].is_null());
    assert_ne!(stays_on_a_full_disk().await, first);

    cluster.pass(23 * 3600).await;
    assert_eq!(cluster.deleted().await[0].status.state, "Kept");
    cluster.pass(2 * 3600).await;
    assert!(cluster.deleted().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn reverts_of_a_namespace_keep_at_most_twice_the_size_of_its_claims() {
    let cluster = Cluster::keeping().await;
    let first = cluster.claim("c", "sized", json!({})).await.unwrap();
    cluster.snapshot(SNAPSHOTS, "monday", "c").await;
    for name in ["first", "second"] {
        assert_eq!(cluster.revert(name, "c").await["phase"], "Succeeded");
    }
    assert_eq!(cluster.revert("third", "c").await["phase"], "Failed");
    cluster.assert_event("c", "more than the 1Gi of its claims").await;
    cluster.remove(DELETED, &first).await;
    assert_eq!(cluster.revert("fourth", "c").await["phase"], "Succeeded");
}

#[tokio::test(start_paused = true)]
async fn revert_does_not_take_the_space_of_an_empty_claim() {
    let cluster = Cluster::keeping().await;
    for (claim, requested) in [("c", "4Gi"), ("empty", "5Gi")] {
        let fields = json!({"resources": size(requested)});
        cluster.claim(claim, "sized", fields).await.unwrap();
    }
    cluster.snapshot(SNAPSHOTS, "monday", "c").await;
    for (name, free_gib, phase) in [("full", 6_u64, "Failed"), ("sparse", 9, "Succeeded")] {
        let storage = json!({"capacityBytes": 10_u64 << 30, "freeBytes": free_gib << 30, "key": "n1",
            "address": "192.0.2.1:1"});
        let patch = json!({"metadata": {"annotations": {NodeStorage::ANNOTATION: storage.to_string()}}});
        cluster.patch("/api/v1/nodes", "n1", patch).await;
        assert_eq!(cluster.revert(name, "c").await["phase"], phase);
    }
    cluster.assert_event("c", "the space of other claims").await;
}

#[tokio::test(start_paused = true)]
async fn ephemeral_volume_is_erased_but_that_of_a_scaled_down_pod_is_kept() {
    let cluster = Cluster::keeping().await;
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "db-0", "uid": "u", "controller": true});
    for claim in ["db-0-scratch", "data-db-0"] {
        cluster.claim(claim, "sized", json!({})).await.unwrap();
        cluster
            .patch(CLAIMS, claim, json!({"metadata": {"ownerReferences": [owner]}}))
            .await;
        cluster.remove(CLAIMS, claim).await;
    }
    let kept = Vec::from_iter(cluster.deleted().await.iter().map(DeletedClaim::title));
    assert_eq!(kept, ["default/data-db-0"]);
    assert_eq!(cluster.volumes().await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn directory_is_kept_and_its_erasure_waits_for_the_node() {
    let cluster = Cluster::keeping().await;
    let on_node = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n2"]}]});
    let volume = json!({
        "metadata": {"name": "pvc-1", "annotations": {"pv.kubernetes.io/provisioned-by": "engenho.io/local-path"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "local": {"path": "/v/pvc-1"},
            "storageClassName": "local-path", "persistentVolumeReclaimPolicy": "Delete",
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}}},
    });
    cluster.world.create(PVS, volume).await;
    cluster.claim("c", "local-path", json!({"volumeName": "pvc-1"})).await;
    for is_wanted_back in [true, false] {
        cluster.run().await;
        let bound = cluster.bound(CLAIMS, "c").await;
        assert_eq!(bound["metadata"]["annotations"]["engenho.io/local-path-kept"], "true");
        assert!(cluster.deleted().await.is_empty());
        cluster.remove(PVS, "pvc-1").await;
        cluster.remove(CLAIMS, "c").await;
        if is_wanted_back {
            cluster
                .restore("pvc-1", json!({"namespace": "default", "name": "c"}))
                .await;
        }
    }
    cluster.remove(DELETED, "pvc-1").await;
    assert_eq!(cluster.deleted().await[0].status.message, "waiting for node n2");
    cluster.report("pvc-1", "n2", json!({"isAbsent": true})).await;
    cluster.run().await;
    assert!(cluster.deleted().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn revert_keeps_the_claim_its_snapshots_and_its_former_data() {
    let mut cluster = Cluster::keeping().await;
    let old = cluster.claim("c", "replicated", json!({})).await.unwrap();
    cluster.claim("other", "replicated", json!({})).await.unwrap();
    let uid = cluster.get(CLAIMS, "c").await["metadata"]["uid"].take();
    cluster.snapshot(SNAPSHOTS, "monday", "c").await;
    cluster.pod("p", "n1", &["c"], |_| ()).await;
    for (name, claim, cause) in [("used", "c", "pod p uses"), ("foreign", "other", "is no snapshot of")] {
        assert_eq!(cluster.revert(name, claim).await["phase"], "Failed");
        cluster.assert_event(claim, cause).await;
    }
    cluster.remove(PODS, "p?gracePeriodSeconds=0").await;

    let minute = json!({"metadata": {"annotations": {DeletedClaim::PERIOD_ANNOTATION: "1m"}}});
    cluster.patch(PVS, &old, minute).await;
    // A finalizer holds the switch, during which the request is deleted and the leader changes.
    cluster
        .patch(PVS, &old, json!({"metadata": {"finalizers": ["a.test/hold"]}}))
        .await;
    assert_eq!(cluster.revert("held", "c").await["phase"], "Switching");
    cluster.remove(REVERTS, "held").await;
    cluster.restart().await;
    cluster
        .patch(PVS, &old, json!({"metadata": {"finalizers": null}}))
        .await;
    cluster.run().await;
    let bound = cluster.bound(CLAIMS, "c").await;
    assert_eq!(bound["spec"]["claimRef"]["uid"], uid);
    assert_eq!(bound["spec"]["persistentVolumeReclaimPolicy"], "Delete");
    let new = cluster
        .volume(bound["spec"]["csi"]["volumeHandle"].as_str().unwrap())
        .await;
    assert_eq!(new.spec.source.unwrap().volume.unwrap(), old);
    assert_eq!(new.status.in_sync, "2/2");
    cluster.pass(120).await;
    assert_eq!(cluster.deleted().await[0].name(), old);
    assert_eq!(cluster.deleted().await[0].status.state, "Kept");
    let events = cluster.list("/api/v1/events").await;
    assert!(events.iter().all(|event| event["reason"] != "ClaimLost"), "{events:?}");

    cluster.remove(DELETED, &old).await;
    assert_eq!(cluster.volume(&old).await.status.state, "SnapshotsOnly");
    assert_eq!(cluster.revert("again", "c").await["phase"], "Succeeded");
}

#[tokio::test(start_paused = true)]
async fn revert_and_clone_fail_on_a_block_without_a_good_copy() {
    for class in ["sized", "replicated"] {
        let mut cluster = Cluster::keeping().await;
        let old = cluster.claim("c", class, json!({})).await.unwrap();
        cluster.snapshot(SNAPSHOTS, "monday", "c").await;
        cluster.are_snapshots_damaged = true;
        assert_eq!(cluster.revert("back", "c").await["phase"], "Failed");
        cluster.assert_event("c", "the snapshot monday is damaged").await;
        let source = json!({"dataSource": {"kind": "PersistentVolumeClaim", "name": "c"}});
        assert_eq!(cluster.claim("clone", class, source).await, None);
        cluster.assert_event("clone", "no node has a good copy").await;
        assert_eq!(cluster.bound(CLAIMS, "c").await["spec"]["csi"]["volumeHandle"], old);
    }
}

#[tokio::test(start_paused = true)]
async fn unfinished_copy_is_deleted_with_its_revert_but_not_after_a_restore_of_the_cluster() {
    let mut cluster = Cluster::keeping().await;
    let old = cluster.claim("c", "sized", json!({})).await.unwrap();
    cluster.snapshot(SNAPSHOTS, "monday", "c").await;
    // The node is up, but reports no copy.
    cluster.down = "n1";
    let live = async |cluster: &Cluster| {
        let all = cluster.volumes().await;
        all.iter()
            .filter(|one| one.metadata.deletion_timestamp.is_none())
            .count()
    };
    assert_eq!(cluster.revert("first", "c").await["phase"], "Copying");
    assert_eq!(cluster.revert("second", "c").await["phase"], "Failed");
    cluster.assert_event("c", "another revert").await;
    cluster.remove(REVERTS, "first").await;
    assert_eq!(live(&cluster).await, 1);

    assert_eq!(cluster.revert("third", "c").await["phase"], "Copying");
    cluster.restore_without("n3").await;
    cluster.run().await;
    assert_eq!(cluster.get(REVERTS, "third").await["status"]["phase"], "Failed");
    assert_eq!(cluster.bound(CLAIMS, "c").await["spec"]["csi"]["volumeHandle"], old);
    assert_eq!(live(&cluster).await, 2);
}

#[tokio::test(start_paused = true)]
async fn shared_directory_is_kept_by_the_node_in_charge() {
    let cluster = Cluster::keeping().await;
    let annotations = json!({"pv.kubernetes.io/provisioned-by": "engenho.io/local-path", SHARED: "true"});
    let volume = json!({
        "metadata": {"name": "pvc-1", "annotations": annotations},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/nas/pvc-1"},
            "storageClassName": "local-path", "persistentVolumeReclaimPolicy": "Delete"},
    });
    cluster.world.create(PVS, volume).await;
    cluster.claim("c", "local-path", json!({"volumeName": "pvc-1"})).await;
    let used = json!({"metadata": {"annotations": {SHARED_NODE: "n2"}}});
    cluster.patch(PVS, "pvc-1", used).await;
    cluster.run().await;
    cluster.remove(PVS, "pvc-1").await;
    cluster.remove(CLAIMS, "c").await;
    assert_eq!(Vec::from_iter(&cluster.deleted().await[0].spec.nodes), ["n2"]);
    cluster
        .restore("pvc-1", json!({"namespace": "default", "name": "c"}))
        .await;
    let bound = cluster.bound(CLAIMS, "c").await;
    assert_eq!(bound["spec"]["hostPath"]["path"], "/nas/pvc-1");
}

#[tokio::test(start_paused = true)]
async fn data_that_a_restore_has_replaced_is_protected_for_a_day() {
    let cluster = Cluster::keeping().await;
    let name = cluster.claim("c", "sized", json!({})).await.unwrap();
    let mut former = cluster.bound(CLAIMS, "c").await;
    former["spec"]["csi"].take();
    former["spec"]["hostPath"] = json!({"path": "/v/pvc-former"});
    former["metadata"] = json!({"name": "pvc-former", "annotations": {
        "pv.kubernetes.io/provisioned-by": "engenho.io/local-path", DeletedClaim::PERIOD_ANNOTATION: "1h",
    }});
    let request = json!({"metadata": {"annotations": {engenho_volume_api::REPLACED_DATA: former.to_string()}}});
    cluster.patch(PVS, &name, request).await;
    cluster.run().await;
    cluster.pass(23 * 3600).await;
    let kept = cluster.deleted().await.remove(0);
    assert_eq!((kept.name(), kept.title().as_str()), ("pvc-former", "default/c"));
    assert!(kept.spec.protected && kept.was_replaced() && !kept.is_erasing());
    assert!(!cluster.get(PVS, &name).await.to_string().contains("pvc-former"));
}

#[tokio::test(start_paused = true)]
async fn switch_does_not_report_a_lost_claim() {
    let switches = "/apis/storage.engenho.io/v1alpha1/volumeswitches";
    let cluster = Cluster::keeping().await;
    cluster.claim("c", "sized", json!({})).await.unwrap();
    let claim = cluster.get(CLAIMS, "c").await;
    let name = claim["spec"]["volumeName"].as_str().unwrap();
    let old = cluster.get(PVS, name).await;
    let switch = json!({"apiVersion": "storage.engenho.io/v1alpha1", "kind": "VolumeSwitch",
        "metadata": {"name": name}, "spec": {"replaces": old["metadata"]["uid"]}});
    cluster.world.create(switches, switch).await;
    cluster.pass(2).await;
    let new = json!({"persistentVolume": {"metadata": {"name": name}, "spec": old["spec"]}});
    let commit = json!({"spec": {"commit": {"new": new}}});
    cluster.world.send("PATCH", &format!("{switches}/{name}"), commit).await;
    cluster.pass(10).await;
    assert_eq!(cluster.get(switches, name).await["status"]["phase"], "Succeeded");
    let events = cluster.list("/api/v1/namespaces/default/events").await;
    assert!(events.iter().all(|event| event["reason"] != "ClaimLost"), "{events:?}");
}
