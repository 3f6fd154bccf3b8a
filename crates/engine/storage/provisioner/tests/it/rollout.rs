//! Rollouts that the node of a volume cannot take.

use serde_json::{Value, json};

use crate::it::world::{Cluster, PODS};

const APPS: &str = "/apis/apps/v1/namespaces/default";

fn owned_by(owner: &Value) -> Value {
    let metadata = &owner["metadata"];
    json!([{"apiVersion": "apps/v1", "kind": owner["kind"], "name": metadata["name"], "uid": metadata["uid"],
        "controller": true}])
}

/// Returns a cluster with the pod `old` of a Deployment on n1, and its unschedulable successor `new`.
async fn rolling() -> Cluster {
    let cluster = Cluster::new().await;
    cluster.claim("c", "replicated", json!({})).await.unwrap();
    let template = json!({"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]}});
    let spec = json!({"selector": {"matchLabels": {"app": "a"}}, "template": template});
    let (deployments, sets) = (format!("{APPS}/deployments"), format!("{APPS}/replicasets"));
    cluster
        .world
        .create(&deployments, json!({"metadata": {"name": "a"}, "spec": spec}))
        .await;
    let deployment = cluster.get(&deployments, "a").await;
    for (name, revision, node, scheduled) in [("old", "1", Some("n1"), "True"), ("new", "2", None, "False")] {
        let metadata = json!({"name": name, "ownerReferences": owned_by(&deployment),
            "annotations": {"deployment.kubernetes.io/revision": revision}});
        cluster
            .world
            .create(&sets, json!({"metadata": metadata, "spec": spec}))
            .await;
        let mut pod = template.clone();
        pod["metadata"]["name"] = name.into();
        pod["metadata"]["ownerReferences"] = owned_by(&cluster.get(&sets, name).await);
        pod["spec"]["nodeName"] = json!(node);
        cluster.world.create(PODS, pod).await;
        let status = json!({"status": {"conditions": [{"type": "PodScheduled", "status": scheduled}]}});
        cluster.patch(PODS, &format!("{name}/status"), status).await;
    }
    cluster
}

async fn is_evicted(cluster: &Cluster) -> bool {
    cluster.pass(30).await;
    let old = cluster.get(PODS, "old").await;
    old.is_null() || old["metadata"]["deletionTimestamp"].is_string()
}

#[tokio::test(start_paused = true)]
async fn old_pod_is_evicted_once_its_node_refuses_the_new_one_and_both_fit_elsewhere() {
    let cluster = rolling().await;
    assert!(!is_evicted(&cluster).await);
    let room = |pods: &str| json!({"status": {"allocatable": {"pods": pods}}});
    for node in ["n2", "n3", "n1"] {
        cluster
            .patch("/api/v1/nodes", &format!("{node}/status"), room("1"))
            .await;
    }
    assert!(!is_evicted(&cluster).await);
    cluster.assert_event("new", "fit on no other node together").await;
    cluster.cordon("n2", true).await;
    cluster.patch("/api/v1/nodes", "n3/status", room("2")).await;
    assert!(is_evicted(&cluster).await);
    cluster.assert_event("new", "all move with their volumes").await;
}

#[tokio::test(start_paused = true)]
async fn old_pod_stays_for_a_budget_or_for_a_pod_of_another_workload() {
    let cluster = rolling().await;
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"app": "a"}}});
    cluster
        .world
        .create(budgets, json!({"metadata": {"name": "b"}, "spec": spec}))
        .await;
    cluster.cordon("n1", true).await;
    assert!(!is_evicted(&cluster).await);
    cluster.assert_event("new", "PodDisruptionBudget b").await;
    cluster.pod("foreign", "n1", &["c"], |_| {}).await;
    cluster.delete(budgets, "b").await;
    assert!(!is_evicted(&cluster).await);
    cluster.delete(PODS, "foreign").await;
    assert!(is_evicted(&cluster).await);
}
