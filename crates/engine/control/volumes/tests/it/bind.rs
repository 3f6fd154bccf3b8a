//! Binding and release of PersistentVolumes.

use serde_json::json;

use crate::it::{CLAIMS, CLASSES, VOLUMES, claim, cluster, delete, event};

fn volume(name: &str, size: &str, policy: &str) -> serde_json::Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}, "storageClassName": "manual",
        "persistentVolumeReclaimPolicy": policy, "nfs": {"server": "s", "path": "/"}}})
}

#[tokio::test(start_paused = true)]
async fn a_claim_gets_the_smallest_volume_and_leaves_it_released() {
    let (world, running) = cluster().await;
    world.create(CLAIMS, claim("c", Some("manual"))).await;
    event(&world, "ProvisioningFailed", "c").await;
    world.create(VOLUMES, volume("large", "20Gi", "Retain")).await;
    let path = format!("{CLAIMS}/c");
    let bound = world
        .wait_for(&path, "the claim to be bound", |claim| {
            claim["status"]["phase"] == "Bound"
        })
        .await;
    assert_eq!(bound["spec"]["volumeName"], "large");
    assert_eq!(bound["status"]["capacity"]["storage"], "20Gi");
    assert_eq!(
        bound["metadata"]["annotations"]["pv.kubernetes.io/bind-completed"],
        "yes"
    );
    let large = world.get(&format!("{VOLUMES}/large")).await.expect("the volume");
    assert_eq!(large["status"]["phase"], "Bound");
    assert_eq!(large["spec"]["claimRef"]["uid"], bound["metadata"]["uid"]);

    world.create(VOLUMES, volume("small", "2Gi", "Delete")).await;
    world.create(VOLUMES, volume("medium", "3Gi", "Retain")).await;
    for name in ["small", "medium"] {
        let path = format!("{VOLUMES}/{name}");
        world
            .wait_for(&path, "a free volume", |volume| {
                volume["status"]["phase"] == "Available"
            })
            .await;
    }
    world.create(CLAIMS, claim("d", Some("manual"))).await;
    let path_d = format!("{CLAIMS}/d");
    let second = world
        .wait_for(&path_d, "the claim to be bound", |claim| {
            claim["status"]["phase"] == "Bound"
        })
        .await;
    assert_eq!(second["spec"]["volumeName"], "small");

    delete(&world, &path).await;
    let released = |volume: &serde_json::Value| volume["status"]["phase"] == "Released";
    world
        .wait_for(&format!("{VOLUMES}/large"), "the volume to be released", released)
        .await;
    delete(&world, &path_d).await;
    let failed = |volume: &serde_json::Value| volume["status"]["phase"] == "Failed";
    world
        .wait_for(
            &format!("{VOLUMES}/small"),
            "the volume to fail for lack of a deleter",
            failed,
        )
        .await;
    // Clearing the `claimRef` makes the volume Available again.
    world
        .patch(&format!("{VOLUMES}/large"), json!({"spec": {"claimRef": null}}))
        .await;
    let free = |volume: &serde_json::Value| volume["status"]["phase"] == "Available";
    world
        .wait_for(&format!("{VOLUMES}/large"), "the volume to be free", free)
        .await;
    let revision = world.idle().await;
    assert_eq!(world.idle().await, revision, "at rest nothing is written");
    running.stop().await;
}

#[tokio::test]
async fn concurrent_claims_bind_distinct_volumes() {
    let (world, running) = cluster().await;
    for n in 0..12 {
        world.create(CLAIMS, claim(&format!("c{n}"), Some("manual"))).await;
        world.create(VOLUMES, volume(&format!("v{n}"), "1Gi", "Retain")).await;
    }
    let mut taken = std::collections::BTreeSet::new();
    for n in 0..12 {
        let path = format!("{CLAIMS}/c{n}");
        let bound = world
            .wait_for(&path, "the claim to be bound", |claim| {
                claim["status"]["phase"] == "Bound"
            })
            .await;
        assert!(
            taken.insert(bound["spec"]["volumeName"].to_string()),
            "two claims have one volume"
        );
    }
    running.stop().await;
}

#[tokio::test]
async fn a_claim_without_a_class_gets_the_default_when_there_is_one() {
    let (world, running) = cluster().await;
    let first = format!("{CLASSES}/local-path");
    world.wait_for(&first, "the first class", |_| true).await;
    // The initial class is not recreated after deletion, so the claim gets no class.
    delete(&world, &first).await;
    world.create(CLAIMS, claim("c", None)).await;
    event(&world, "FailedBinding", "c").await;
    assert!(world.get(&first).await.is_none());
    let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "d.example.com",
        "metadata": {"name": "late", "annotations": annotations}});
    world.create(CLASSES, class).await;
    let asked = |claim: &serde_json::Value| {
        claim["metadata"]["annotations"]["volume.kubernetes.io/storage-provisioner"] == "d.example.com"
    };
    let claim = world
        .wait_for(&format!("{CLAIMS}/c"), "the provisioner to be asked", asked)
        .await;
    assert_eq!(claim["spec"]["storageClassName"], "late");
    running.stop().await;
}
