//! Local-path provisioning and generic ephemeral volumes.

use serde_json::{Value, json};

use crate::it::{CLAIMS, CLASSES, PODS, VOLUMES, cluster, delete, event, node, pod};

#[tokio::test(start_paused = true)]
async fn ephemeral_volume_is_provisioned_and_deleted_with_its_claim() {
    let (world, running) = cluster().await;
    world
        .wait_for(&format!("{CLASSES}/local-path"), "the first class", |_| true)
        .await;
    world.create("/api/v1/nodes", node("n1")).await;
    let template = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let volume = json!({"name": "data", "ephemeral": {"volumeClaimTemplate": template}});
    world.create(PODS, pod("p", None, &volume)).await;
    let path = format!("{CLAIMS}/p-data");
    let made = world.wait_for(&path, "the Pod's claim", |_| true).await;
    assert_eq!(made["spec"]["storageClassName"], "local-path");
    assert_eq!(made["metadata"]["ownerReferences"][0]["name"], "p");
    let waits = event(&world, "WaitForPodScheduled", "p-data").await;
    assert_eq!(waits, "waiting for pod p to be scheduled");

    let chosen = json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n1"}}});
    world.patch(&path, chosen).await;
    let bound = world
        .wait_for(&path, "the claim to be bound", |claim| {
            claim["status"]["phase"] == "Bound"
        })
        .await;
    let name = format!("pvc-{}", made["metadata"]["uid"].as_str().unwrap());
    assert_eq!(bound["spec"]["volumeName"], name.as_str());
    let volume_path = format!("{VOLUMES}/{name}");
    let volume = world.get(&volume_path).await.expect("the volume");
    assert_eq!(
        volume["spec"]["local"]["path"],
        format!("/var/lib/engenho/volumes/{name}")
    );
    event(&world, "ProvisioningSucceeded", "p-data").await;
    let state = "engenho.io/local-path-directory";
    world.idle().await;
    let volume = world.get(&volume_path).await.expect("the volume");
    assert_eq!(volume["metadata"]["annotations"][state], "pending");

    let mut user = pod(
        "user",
        Some("n1"),
        &json!({"name": "data", "persistentVolumeClaim": {"claimName": "p-data"}}),
    );
    user["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let container = json!({"name": user["spec"]["containers"][0]["name"], "containerID": "engenho://1", "image": "i",
        "imageID": "i", "ready": true, "restartCount": 0, "state": {"running": {}}});
    world.create(PODS, user).await;
    world
        .patch(
            &format!("{PODS}/user/status"),
            json!({"status": {"containerStatuses": [container]}}),
        )
        .await;
    let is_marked = |volume: &Value| volume["metadata"]["annotations"][state] == "created";
    world
        .wait_for(&volume_path, "the volume to be marked as used", is_marked)
        .await;
    let revision = world.idle().await;
    assert_eq!(world.idle().await, revision, "at rest nothing is written");

    delete(&world, &path).await;
    let goes = |volume: &Value| !volume["metadata"]["deletionTimestamp"].is_null();
    world.wait_for(&volume_path, "the volume to go", goes).await;
    running.stop().await;
}

#[tokio::test]
async fn missing_selected_node_triggers_rescheduling() {
    let (world, running) = cluster().await;
    world
        .wait_for(&format!("{CLASSES}/local-path"), "the first class", |_| true)
        .await;
    world.create(CLAIMS, crate::it::claim("c", Some("local-path"))).await;
    event(&world, "WaitForFirstConsumer", "c").await;
    let path = format!("{CLAIMS}/c");
    let key = "volume.kubernetes.io/selected-node";
    world
        .patch(&path, json!({"metadata": {"annotations": {key: "gone"}}}))
        .await;
    let message = event(&world, "ProvisioningFailed", "c").await;
    assert_eq!(
        message,
        "failed to provision volume with StorageClass \"local-path\": node \"gone\" not found"
    );
    let is_free = |claim: &Value| claim["metadata"]["annotations"][key].is_null();
    world.wait_for(&path, "the scheduler to be asked again", is_free).await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn k3s_class_is_served_unless_an_authorized_provisioner_is_installed() {
    let (world, running) = cluster().await;
    world.create("/api/v1/nodes", node("n1")).await;
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "k3s"},
        "provisioner": "rancher.io/local-path", "volumeBindingMode": "WaitForFirstConsumer"});
    world.create(CLASSES, class).await;
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "p"}, "spec": {
        "selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}},
        "spec": {"containers": [{"name": "c", "image": "rancher/local-path-provisioner:v0.0.31"}]}}}});
    world
        .create("/apis/apps/v1/namespaces/default/deployments", deployment)
        .await;
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": "p"}, "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "default"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}});
    world.create(bindings, binding).await;
    let mut claim = crate::it::claim("c", Some("k3s"));
    claim["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "n1"});
    world.create(CLAIMS, claim).await;
    event(&world, "ProvisioningDelegated", "c").await;
    assert!(world.get(VOLUMES).await.unwrap()["items"][0].is_null());

    delete(&world, &format!("{bindings}/p")).await;
    let list = world
        .wait_for(VOLUMES, "a volume", |list| {
            list["items"][0]["status"]["phase"] == "Bound"
        })
        .await;
    let annotations = &list["items"][0]["metadata"]["annotations"];
    assert_eq!(annotations["pv.kubernetes.io/provisioned-by"], "engenho.io/local-path");
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn microk8s_class_binds_immediately_on_a_node_without_taints() {
    let (world, running) = cluster().await;
    for name in ["n1", "n2", "n3"] {
        world.create("/api/v1/nodes", node(name)).await;
        let taints = json!([{"key": "CriticalAddonsOnly", "effect": "NoSchedule"}]);
        let spec = json!({"taints": if name == "n2" { Value::Null } else { taints }});
        world
            .patch(&format!("/api/v1/nodes/{name}"), json!({"spec": spec}))
            .await;
    }
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "ssd"},
        "provisioner": "microk8s.io/hostpath", "parameters": {"pvDir": "/ssd"}});
    world.create(CLASSES, class).await;
    world.idle().await;
    world.create(CLAIMS, crate::it::claim("c", Some("ssd"))).await;
    let is_bound = |list: &Value| list["items"][0]["status"]["phase"] == "Bound";
    let list = world.wait_for(VOLUMES, "a volume", is_bound).await;
    let spec = &list["items"][0]["spec"];
    assert!(spec["hostPath"]["path"].as_str().unwrap().starts_with("/ssd/pvc-"));
    assert!(spec["nodeAffinity"].to_string().contains("n2"));
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn corrected_configuration_provisions_a_waiting_claim() {
    let (world, running) = cluster().await;
    world
        .wait_for(&format!("{CLASSES}/local-path"), "the first class", |_| true)
        .await;
    world.create("/api/v1/nodes", node("n1")).await;
    let maps = "/api/v1/namespaces/kube-system/configmaps";
    let map = |path: &str| {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "local-path-config"},
            "data": {"config.json": json!({"sharedFileSystemPath": path}).to_string()}})
    };
    world.create(maps, map("/etc")).await;
    world.idle().await;
    let mut claim = crate::it::claim("c", Some("local-path"));
    claim["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "n1"});
    world.create(CLAIMS, claim).await;
    assert!(
        event(&world, "ProvisioningFailed", "c")
            .await
            .contains("system directory")
    );
    world.patch(&format!("{maps}/local-path-config"), map("/nas")).await;
    let is_bound = |list: &Value| list["items"][0]["status"]["phase"] == "Bound";
    let list = world.wait_for(VOLUMES, "a volume", is_bound).await;
    let path = list["items"][0]["spec"]["hostPath"]["path"].as_str().unwrap();
    assert!(path.starts_with("/nas/pvc-"));
    running.stop().await;
}
