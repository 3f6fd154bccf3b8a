//! Volume plugins: VolumeBinding, NodeVolumeLimits, VolumeZone and VolumeRestrictions.

use engenho_features::{Feature, Features};
use engenho_scheduler::{Decision, PvInfo, PvcInfo, StorageClassInfo, Volumes};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::it::world::{World, node, numbers, over, pod, texts};

impl World {
    fn claim(mut self, name: &str, other: Value) -> Self {
        let mut claim = json!({
            "metadata": {"name": name, "namespace": "default", "uid": format!("uid-{name}")},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "wait",
                "resources": {"requests": {"storage": "1Gi"}}},
        });
        over(&mut claim, &other);
        let row = PvcInfo::new(&serde_json::from_value(claim).unwrap());
        self.cluster.storage.claims.insert(format!("default/{name}"), row);
        self
    }

    fn volume(mut self, name: &str, node: &str, other: Value) -> Self {
        let hosts = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
        let mut volume = json!({
            "metadata": {"name": name},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "wait", "capacity": {"storage": "1Gi"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [hosts]}]}}},
            "status": {"phase": "Available"},
        });
        over(&mut volume, &other);
        let row = PvInfo::new(&serde_json::from_value(volume).unwrap());
        self.cluster.storage.volumes.insert(name.to_owned(), row);
        self
    }

    fn gate(mut self, feature: Feature) -> Self {
        self.cluster = self.cluster.with_features(Features::V1_34.with(feature, true));
        self
    }

    fn class(mut self, name: &str, provisioner: &str, mode: &str) -> Self {
        let class = json!({"metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": mode});
        let row = StorageClassInfo::new(&serde_json::from_value(class).unwrap());
        self.cluster.storage.classes.insert(name.to_owned(), row);
        self
    }
}

fn using(name: &str, claims: &[&str]) -> Pod {
    let volume = |claim: &&str| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
    pod(name, json!({"volumes": claims.iter().map(volume).collect::<Vec<_>>()}))
}

fn bound(volume: &str) -> Value {
    json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": {"volumeName": volume}})
}

fn world() -> World {
    World::new([node("a", json!({})), node("b", json!({}))])
        .class("wait", "kubernetes.io/no-provisioner", "WaitForFirstConsumer")
        .class("made", "csi.example.com", "WaitForFirstConsumer")
        .class("now", "csi.example.com", "Immediate")
}

fn volumes(world: &mut World, pod: &Pod) -> (String, Volumes) {
    match world.decide(pod) {
        Decision::Placed(placement) => (placement.node, placement.volumes),
        Decision::Unschedulable(refusal) => panic!("{}", refusal.message),
    }
}

#[test]
fn claim_errors_are_reported() {
    let mut world = world()
        .claim("now", json!({"spec": {"storageClassName": "now"}}))
        .claim(
            "gone",
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
        )
        .claim(
            "lost",
            json!({"spec": {"volumeName": "v"}, "status": {"phase": "Lost"}}),
        );
    let table = [
        ("now", "pod has unbound immediate PersistentVolumeClaims"),
        ("none", "persistentvolumeclaim \"none\" not found"),
        ("gone", "persistentvolumeclaim \"gone\" is being deleted"),
        (
            "lost",
            "persistentvolumeclaim \"lost\" bound to non-existent persistentvolume \"v\"",
        ),
    ];
    for (claim, reason) in table {
        // "not found" is upstream's PostFilter message of DynamicResources when its PreFilter has not run.
        let expected = format!("0/2 nodes are available: {reason}. not found");
        assert_eq!(world.node_or_message(&using("p", &[claim])), expected);
    }
    let ephemeral = json!({"volumes": [{"name": "tmp", "ephemeral": {}}]});
    let expected = "0/2 nodes are available: waiting for ephemeral volume controller to create the \
                    persistentvolumeclaim \"p-tmp\". not found";
    assert_eq!(world.node_or_message(&pod("p", ephemeral)), expected);
}

#[test]
fn bound_volume_restricts_nodes_by_affinity() {
    let mut world = world().volume("v", "b", json!({})).claim("data", bound("v"));
    let no = "VolumeBinding: node(s) didn't match PersistentVolume's node affinity";
    assert_eq!(world.verdicts(&using("p", &["data"])), texts([("a", no), ("b", "ok")]));
}

#[test]
fn volumes_are_bound_with_the_decision() {
    let mut world = world()
        .volume("large", "a", json!({"spec": {"capacity": {"storage": "5Gi"}}}))
        .volume("small", "a", json!({}))
        .volume("other", "b", json!({}))
        .claim("one", json!({}))
        .claim("two", json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}))
        .claim("three", json!({}));
    let bind = |pairs: [(&str, &str); 2]| {
        pairs
            .map(|(volume, claim)| (volume.to_owned(), claim.to_owned()))
            .to_vec()
    };
    let both = using("p", &["two", "one"]);
    let (node, decided) = volumes(&mut world, &both);
    assert_eq!(
        (node.as_str(), &decided.bind),
        ("a", &bind([("small", "one"), ("large", "two")]))
    );
    world.cluster.assume(&both, &node, &decided);
    let no = "VolumeBinding: node(s) didn't find available persistent volumes to bind";
    assert_eq!(world.verdicts(&using("q", &["three"])), texts([("a", no), ("b", "ok")]));
    world.cluster.forget(&both, &decided);
    assert_eq!(world.verdicts(&both), texts([("a", "ok"), ("b", no)]));
}

#[test]
fn provisioning_requires_storage_capacity() {
    let mut world = world().claim("new", json!({"spec": {"storageClassName": "made"}}));
    let pod = using("p", &["new"]);
    assert_eq!(volumes(&mut world, &pod).1.provision, ["new"]);
    let driver = json!({"metadata": {"name": "csi.example.com"}, "spec": {"storageCapacity": true}});
    world
        .cluster
        .storage
        .upsert_csi_driver(&serde_json::from_value(driver).unwrap());
    let capacity = json!({"metadata": {"name": "c"}, "storageClassName": "made", "capacity": "10Gi",
        "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": "b"}}});
    world
        .cluster
        .storage
        .upsert_capacity("x/c".to_owned(), &serde_json::from_value(capacity).unwrap());
    let no = "VolumeBinding: node(s) did not have enough free storage";
    assert_eq!(world.verdicts(&pod), texts([("a", no), ("b", "ok")]));
}

#[test]
fn built_in_provisioner_needs_the_capacity_of_its_driver() {
    let mut storage = engenho_scheduler::Storage::default();
    storage.measured.insert("volume.engenho.io".to_owned());
    assert!(!storage.has_room("sized", "engenho.io/volume", 1, &Default::default()));
}

#[test]
fn node_with_a_replica_is_preferred() {
    for holder in ["a", "b"] {
        let mut world = world().volume("v", "a", json!({})).claim("c", bound("v"));
        let volume = world.cluster.storage.volumes.get_mut("v").unwrap();
        volume.nodes = None;
        volume.labels = [(format!("replica.storage.engenho.io/{holder}"), String::new())].into();
        assert_eq!(volumes(&mut world, &using("p", &["c"])).0, holder);
    }
}

#[test]
fn csi_attach_limit_is_enforced() {
    let csi = |handle: &str| json!({"spec": {"csi": {"driver": "csi.example.com", "volumeHandle": handle}}});
    let mut world = world()
        .volume("v1", "a", csi("1"))
        .volume("v2", "a", csi("2"))
        .claim("one", bound("v1"))
        .claim("two", bound("v2"));
    let drivers = json!([{"name": "csi.example.com", "nodeID": "a", "allocatable": {"count": 1}}]);
    let node = json!({"metadata": {"name": "a"}, "spec": {"drivers": drivers}});
    world
        .cluster
        .storage
        .upsert_csi_node(&serde_json::from_value(node).unwrap());
    let mut world = world.run("a", using("first", &["one"]));
    assert_eq!(
        world.verdicts(&using("p", &["one"]))["a"],
        "ok",
        "a volume that is attached counts once"
    );
    let no = "NodeVolumeLimits: node(s) exceed max volume count";
    let mut other = using("p", &["two"]);
    assert_eq!(world.verdicts(&other)["a"], no);
    other.spec.as_mut().unwrap().priority = Some(1);
    other.spec.as_mut().unwrap().node_selector = Some([("kubernetes.io/hostname".to_owned(), "a".to_owned())].into());
    let expected = "0/2 nodes are available: 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) exceed max \
                    volume count.";
    assert_eq!(world.node_or_message(&other), expected, "another pod can leave");
}

#[test]
fn volume_zones_and_read_write_once_pod_are_enforced() {
    let once = json!({"spec": {"accessModes": ["ReadWriteOncePod"], "volumeName": "v"},
        "metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}});
    let zone = |zone: &str| json!({"metadata": {"labels": {"topology.kubernetes.io/zone": zone}}});
    let mut volume = zone("1__2");
    over(&mut volume, &json!({"spec": {"nodeAffinity": null}}));
    let mut world = World::new([node("a", zone("1")), node("b", zone("3")), node("c", json!({}))])
        .volume("v", "a", volume)
        .claim("alone", once);
    let pod = using("p", &["alone"]);
    let no = "VolumeZone: node(s) had no available volume zone";
    assert_eq!(world.verdicts(&pod), texts([("a", "ok"), ("b", no), ("c", "ok")]));
    let mut world = world.run("a", using("first", &["alone"]));
    let used = "VolumeRestrictions: node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod \
                access mode";
    assert_eq!(world.verdicts(&pod), texts([("a", used), ("b", used), ("c", used)]));
}

#[test]
fn nodes_are_scored_by_the_share_of_storage_that_a_claim_takes() {
    let mut world = world()
        .claim("new", json!({"spec": {"storageClassName": "made"}}))
        .claim("old", json!({}))
        .volume("tight", "a", json!({}))
        .volume("wide", "b", json!({"spec": {"capacity": {"storage": "4Gi"}}}));
    let storage = &mut world.cluster.storage;
    let driver = json!({"metadata": {"name": "csi.example.com"}, "spec": {"storageCapacity": true}});
    storage.upsert_csi_driver(&serde_json::from_value(driver).unwrap());
    for (node, free) in [("a", "10Gi"), ("b", "2Gi")] {
        let capacity = json!({"metadata": {}, "storageClassName": "made", "capacity": free, "maximumVolumeSize": "1Gi",
            "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": node}}});
        storage.upsert_capacity(format!("x/{node}"), &serde_json::from_value(capacity).unwrap());
    }
    let scores = |world: &mut World, claims: &[&str]| world.scores("VolumeBinding", &using("p", claims));
    assert_eq!(scores(&mut world, &["new"]), numbers([]));
    let mut world = world.gate(Feature::StorageCapacityScoring);
    assert_eq!(scores(&mut world, &["new"]), numbers([("a", 90), ("b", 50)]));
    assert_eq!(scores(&mut world, &["new", "old"]), numbers([("a", 0), ("b", 75)]));
    let packing = json!([{"utilization": 0, "score": 0}, {"utilization": 100, "score": 10}]);
    let mut world = world.with_args("VolumeBinding", json!({"shape": packing}));
    assert_eq!(scores(&mut world, &["new"]), numbers([("a", 10), ("b", 50)]));
}

#[test]
fn driver_can_keep_pods_off_nodes_that_lack_it() {
    let mut world = world().claim("c", json!({"spec": {"storageClassName": "made"}}));
    let storage = &mut world.cluster.storage;
    let driver = json!({"metadata": {"name": "csi.example.com"}, "spec": {"preventPodSchedulingIfMissing": true}});
    storage.upsert_csi_driver(&serde_json::from_value(driver).unwrap());
    let installed =
        json!({"metadata": {"name": "b"}, "spec": {"drivers": [{"name": "csi.example.com", "nodeID": "b"}]}});
    storage.upsert_csi_node(&serde_json::from_value(installed).unwrap());
    let pod = using("p", &["c"]);
    assert_eq!(world.verdicts(&pod), texts([("a", "ok"), ("b", "ok")]));
    let mut world = world.gate(Feature::VolumeLimitScaling);
    let no = "NodeVolumeLimits: csi.example.com CSI driver is not installed on the node";
    assert_eq!(world.verdicts(&pod), texts([("a", no), ("b", "ok")]));
    world.cluster.storage.remove_csi_driver("csi.example.com");
    assert_eq!(world.verdicts(&pod), texts([("a", "ok"), ("b", "ok")]));
}
