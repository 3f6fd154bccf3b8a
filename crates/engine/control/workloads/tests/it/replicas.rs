//! Adoption, release and replacement of Pods by ReplicaSets and ReplicationControllers.

use engenho_controller_testing::until;
use engenho_features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::it::{PODS, events, name, pods, template, wait_with_kubelet, world, world_with};

fn owner(pod: &Value) -> &Value {
    &pod["metadata"]["ownerReferences"][0]["name"]
}

#[tokio::test]
async fn a_replicaset_adopts_releases_and_shrinks() {
    let (world, term) = world().await;
    let mut stray = template("web:1");
    stray["metadata"]["name"] = json!("stray");
    world.create(PODS, stray).await;
    let selector = json!({"matchLabels": {"app": "web"}});
    let spec = json!({"replicas": 2, "selector": selector, "template": template("web:1")});
    let sets = "/apis/apps/v1/namespaces/ns/replicasets";
    world
        .create(sets, json!({"metadata": {"name": "web"}, "spec": spec}))
        .await;
    let two = |all: &[Value]| all.len() == 2 && all.iter().all(|pod| owner(pod) == "web");
    pods(&world, "one Pod to be adopted and one created", two).await;

    // A reference to the same owner is replaced, not repeated.
    let path = format!("{PODS}/stray");
    let owners = world.get(&path).await.expect("the Pod")["metadata"]["ownerReferences"].take();
    let mut weak = owners.clone();
    weak[0]["controller"] = json!(false);
    world.patch(&path, json!({"metadata": {"ownerReferences": weak}})).await;
    let restored = |all: &[Value]| all.iter().all(|pod| pod["metadata"]["ownerReferences"] == owners);
    pods(&world, "one owner reference", restored).await;

    world
        .patch(
            &format!("{PODS}/stray"),
            json!({"metadata": {"labels": {"app": "other"}}}),
        )
        .await;
    let three = |all: &[Value]| {
        let stray = all.iter().find(|pod| name(pod) == "stray");
        all.len() == 3 && stray.is_some_and(|stray| owner(stray).is_null())
    };
    pods(&world, "a Pod to be released and replaced", three).await;

    let path = format!("{sets}/web");
    let set = wait_with_kubelet(&world, &path, "two available Pods", |set| {
        set["status"]["availableReplicas"] == 2
    })
    .await;
    assert_eq!(set["status"]["fullyLabeledReplicas"], 2);
    assert!(set["status"]["terminatingReplicas"].is_null());
    world.patch(&path, json!({"spec": {"replicas": 0}})).await;
    wait_with_kubelet(&world, &path, "no Pods", |set| set["status"]["replicas"] == 0).await;
    until("the Event", || async { events(&world, "SuccessfulDelete").await.pop() }).await;
    term.stop().await;
}

#[tokio::test]
async fn a_replicationcontroller_keeps_its_pods() {
    let (world, term) = world().await;
    let controllers = "/api/v1/namespaces/ns/replicationcontrollers";
    let spec = json!({"replicas": 2, "selector": {"app": "web"}, "template": template("web:1")});
    world
        .create(controllers, json!({"metadata": {"name": "web"}, "spec": spec}))
        .await;
    let path = format!("{controllers}/web");
    wait_with_kubelet(&world, &path, "two ready Pods", |web| {
        web["status"]["readyReplicas"] == 2
    })
    .await;
    let first = world.list(PODS).await[0].clone();
    world
        .send("DELETE", &format!("{PODS}/{}", name(&first)), json!({}))
        .await;
    wait_with_kubelet(&world, &path, "another Pod", |web| web["status"]["readyReplicas"] == 2).await;
    let again = |all: &[Value]| all.len() == 2 && all.iter().all(|pod| name(pod) != name(&first));
    pods(&world, "the first Pod to be replaced", again).await;
    term.stop().await;
}

#[tokio::test]
async fn terminating_pods_are_reported_until_they_finish_or_go() {
    let (world, term) = world_with(Features::for_version(KubernetesVersion::V1_36)).await;
    let mut bound = template("web:1");
    bound["spec"]["nodeName"] = json!("n1");
    let spec = json!({"replicas": 2, "selector": {"matchLabels": {"app": "web"}}, "template": bound});
    let sets = "/apis/apps/v1/namespaces/ns/replicasets";
    world
        .create(sets, json!({"metadata": {"name": "web"}, "spec": spec}))
        .await;
    let (world, path) = (&world, &format!("{sets}/web"));
    let counts = |active: i32, terminating: i32| {
        until("the replica counts", move || async move {
            let set = world.get(path).await?;
            (set["status"]["replicas"] == active && set["status"]["terminatingReplicas"] == terminating).then_some(())
        })
    };
    counts(2, 0).await;
    world.patch(path, json!({"spec": {"replicas": 0}})).await;
    counts(0, 2).await;
    let all = world.list(PODS).await;
    let failed = json!({"status": {"phase": "Failed"}});
    world.patch(&format!("{PODS}/{}/status", name(&all[0])), failed).await;
    counts(0, 1).await;
    pods(world, "the Pods to go", <[Value]>::is_empty).await;
    counts(0, 0).await;
    term.stop().await;
}
