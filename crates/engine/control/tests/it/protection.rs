//! Storage object in use protection.

use engenho_control::{Controllers, Settings};
use engenho_features::{Features, KubernetesVersion};
use revoada_core::Role;
use serde_json::{Value, json};

use crate::it::world::{Start, World, condition, member, until};

#[tokio::test(start_paused = true)]
async fn pvc_is_deleted_after_its_last_pod() {
    let world = World::new(vec![member(1, Role::Voter)]);
    let running = world.start(1);
    world.settled(&running).await;
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let claim = json!({"kind": "PersistentVolumeClaim", "apiVersion": "v1", "metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    world.create(claims, claim).await;
    let pods = "/api/v1/namespaces/default/pods";
    let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p"}, "spec": {
        "nodeName": "n1", "terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]}});
    world.create(pods, pod).await;
    let path = format!("{claims}/c");
    assert_eq!(world.send("DELETE", &path, Value::Null).await.0, 200);
    world.settled(&running).await;
    let kept = world.get(&path).await.expect("the claim is in use");
    assert!(!kept["metadata"]["deletionTimestamp"].is_null(), "{kept}");

    assert_eq!(world.send("DELETE", &format!("{pods}/p"), Value::Null).await.0, 200);
    until("the claim goes", || async {
        world.get(&path).await.is_none().then_some(())
    })
    .await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn unbound_pv_is_deleted_immediately() {
    let world = World::new(vec![member(1, Role::Voter)]);
    let running = world.start(1);
    world.settled(&running).await;
    let volume = json!({"kind": "PersistentVolume", "apiVersion": "v1", "metadata": {"name": "v"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/tmp"}}});
    world.create("/api/v1/persistentvolumes", volume).await;
    let path = "/api/v1/persistentvolumes/v";
    assert_eq!(world.send("DELETE", path, Value::Null).await.0, 200);
    until("the volume goes", || async {
        world.get(path).await.is_none().then_some(())
    })
    .await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn bound_pvc_says_since_when_it_is_unused() {
    let world = World::with_features(
        vec![member(1, Role::Voter)],
        Features::for_version(KubernetesVersion::V1_37),
    );
    let running = world.run(1, |manager| drop(Controllers::add(manager, &Settings::default())));
    world.settled(&running).await;
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let path = format!("{claims}/c");
    let size = json!({"storage": "1Gi"});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": size}});
    world
        .create(claims, json!({"metadata": {"name": "c"}, "spec": spec}))
        .await;
    world.idle().await;
    assert_eq!(condition(&world.get(&path).await.unwrap(), "Unused"), Value::Null);

    let becomes = async |status: &str| {
        let has_status = |claim: &Value| condition(claim, "Unused")["status"] == status;
        condition(&world.wait_for(&path, status, has_status).await, "Unused")
    };
    let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": size, "nfs": {"server": "s", "path": "/"}});
    world
        .create(
            "/api/v1/persistentvolumes",
            json!({"metadata": {"name": "v"}, "spec": spec}),
        )
        .await;
    assert_eq!(becomes("True").await["reason"], "NoPodsUsingPVC");
    let pods = "/api/v1/namespaces/default/pods";
    let spec = json!({"containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
    world
        .create(pods, json!({"metadata": {"name": "p"}, "spec": spec}))
        .await;
    assert_eq!(becomes("False").await["reason"], "PodUsingPVC");

    world.clock.0.fetch_add(2000, std::sync::atomic::Ordering::Relaxed);
    world
        .patch(&format!("{pods}/p/status"), json!({"status": {"phase": "Succeeded"}}))
        .await;
    assert_eq!(becomes("True").await["lastTransitionTime"], "2023-11-14T22:13:22Z");
    let revision = world.idle().await;
    assert_eq!(world.idle().await, revision);
    running.stop().await;
}
