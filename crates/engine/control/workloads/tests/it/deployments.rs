//! Deployment rollouts, scaling and rollbacks.

use engenho_controller_testing::{condition, until};
use serde_json::json;

use crate::it::{events, kubelet, name, template, wait_with_kubelet, world};

const PATH: &str = "/apis/apps/v1/namespaces/ns/deployments/web";
const SETS: &str = "/apis/apps/v1/namespaces/ns/replicasets";

fn deployment(replicas: i32) -> serde_json::Value {
    let selector = json!({"matchLabels": {"app": "web"}});
    let spec = json!({"replicas": replicas, "selector": selector, "template": template("web:1")});
    json!({"metadata": {"name": "web"}, "spec": spec})
}

fn is_done(deployment: &serde_json::Value, replicas: i32) -> bool {
    let status = &deployment["status"];
    let counts = ["replicas", "updatedReplicas", "availableReplicas"];
    status["observedGeneration"] == deployment["metadata"]["generation"]
        && counts.iter().all(|count| status[count] == replicas)
        && condition(deployment, "Progressing")["reason"] == "NewReplicaSetAvailable"
}

#[tokio::test(start_paused = true)]
async fn a_deployment_rolls_out_scales_and_rolls_back() {
    let (world, term) = world().await;
    world
        .create("/apis/apps/v1/namespaces/ns/deployments", deployment(3))
        .await;
    let first = wait_with_kubelet(&world, PATH, "the first rollout", |web| is_done(web, 3)).await;
    assert_eq!(
        first["metadata"]["annotations"]["deployment.kubernetes.io/revision"],
        "1"
    );
    assert_eq!(condition(&first, "Available")["reason"], "MinimumReplicasAvailable");

    world
        .patch(PATH, json!({"spec": {"template": template("web:2")}}))
        .await;
    let second = wait_with_kubelet(&world, PATH, "the second rollout", |web| is_done(web, 3)).await;
    assert_eq!(
        second["metadata"]["annotations"]["deployment.kubernetes.io/revision"],
        "2"
    );
    let sets = world.list(SETS).await;
    let mut sizes: Vec<_> = sets
        .iter()
        .map(|set| set["spec"]["replicas"].as_i64().unwrap())
        .collect();
    sizes.sort_unstable();
    assert_eq!(sizes, [0, 3]);

    world.patch(PATH, json!({"spec": {"replicas": 5}})).await;
    wait_with_kubelet(&world, PATH, "five Pods", |web| is_done(web, 5)).await;

    world
        .patch(PATH, json!({"spec": {"template": template("web:1")}}))
        .await;
    let third = wait_with_kubelet(&world, PATH, "the way back", |web| is_done(web, 5)).await;
    assert_eq!(
        third["metadata"]["annotations"]["deployment.kubernetes.io/revision"],
        "3"
    );
    assert_eq!(world.list(SETS).await.len(), 2, "the first ReplicaSet is used again");

    until("all old Pods to be gone", || async {
        kubelet(&world).await;
        (world.list(crate::it::PODS).await.len() == 5).then_some(())
    })
    .await;
    let at = world.idle().await;
    assert_eq!(world.idle().await, at, "a Deployment that is done writes nothing");
    let scaled = events(&world, "ScalingReplicaSet").await;
    assert!(
        scaled.iter().any(|message| message.ends_with("from 0 to 3")),
        "{scaled:?}"
    );
    term.stop().await;
}

#[tokio::test]
async fn pod_creation_failure_sets_replica_failure() {
    let (world, term) = world().await;
    let mut web = deployment(1);
    web["spec"]["template"]["spec"]["serviceAccountName"] = json!("nobody");
    world.create("/apis/apps/v1/namespaces/ns/deployments", web).await;
    let web = wait_with_kubelet(&world, PATH, "a failure", |web| {
        condition(web, "ReplicaFailure")["status"] == "True"
    })
    .await;
    let failure = condition(&web, "ReplicaFailure");
    assert_eq!(failure["reason"], "FailedCreate");
    assert!(failure["message"].as_str().unwrap().contains("nobody"), "{failure}");

    world
        .create(
            "/api/v1/namespaces/ns/serviceaccounts",
            json!({"metadata": {"name": "nobody"}}),
        )
        .await;
    let web = wait_with_kubelet(&world, PATH, "a recovery", |web| is_done(web, 1)).await;
    assert!(condition(&web, "ReplicaFailure").is_null());
    term.stop().await;
}

#[tokio::test]
async fn a_paused_deployment_waits() {
    let (world, term) = world().await;
    let mut web = deployment(1);
    web["spec"]["paused"] = json!(true);
    world.create("/apis/apps/v1/namespaces/ns/deployments", web).await;
    wait_with_kubelet(&world, PATH, "the pause", |web| {
        condition(web, "Progressing")["reason"] == "DeploymentPaused"
    })
    .await;
    assert!(world.list(SETS).await.is_empty());
    world.patch(PATH, json!({"spec": {"paused": false}})).await;
    wait_with_kubelet(&world, PATH, "the rollout", |web| is_done(web, 1)).await;
    let sets = world.list(SETS).await;
    assert!(name(&sets[0]).starts_with("web-"));
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_large_deployment_costs_few_writes() {
    const PODS: i32 = 200;
    let (world, term) = world().await;
    world.idle().await;
    let before = world.store.store.revision();
    world
        .create("/apis/apps/v1/namespaces/ns/deployments", deployment(PODS))
        .await;
    until("all Pods to be created", || async {
        (world.list(crate::it::PODS).await.len() == PODS as usize).then_some(())
    })
    .await;
    wait_with_kubelet(&world, PATH, "all Pods to be available", |web| is_done(web, PODS)).await;
    // Two writes per Pod: creation and readiness. The rest are status updates and rate-limited Events.
    let writes = world.idle().await - before;
    let others = writes - 2 * u64::from(PODS.unsigned_abs());
    assert!(others < 150, "{others} writes besides those for Pods");
    term.stop().await;
}
