//! Limits on the writers of a Volume.

use engenho_controller_runtime::Client;
use engenho_volume_api::PATH;
use serde_json::json;

use crate::it::world::{Cluster, PVS};

#[tokio::test(start_paused = true)]
async fn node_writes_only_its_own_report_and_no_user_the_record() {
    let cluster = Cluster::new().await;
    let name = cluster.claim("c", "sized", json!({})).await.unwrap();
    // Admission must hold whatever RBAC allows.
    let binding = json!({"metadata": {"name": "all"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "Group", "name": "system:authenticated"}]});
    cluster
        .world
        .create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding)
        .await;
    cluster.settle().await;
    let nodes = |nodes| json!({"status": {"nodes": nodes}});
    for (user, patch, expected) in [
        (
            "node:n1",
            nodes(json!({"n1": {"report": {"problem": "full"}}})),
            "accepted",
        ),
        (
            "node:n1",
            nodes(json!({"n1": {"report": {"problem": "x".repeat(70_000)}}})),
            "too large",
        ),
        ("node:n1", nodes(json!({"n1": {"report": 1}})), "failed to decode"),
        ("node:n1", nodes(json!({"n1": {"inUse": true}})), "not attached"),
        ("node:n2", nodes(json!({"n1": null})), "only its own"),
        ("node:n2", nodes(json!({"n2": {}})), "not placed"),
        ("node:n1", json!({"spec": {"replicas": 2}}), "only its own"),
        (
            "admin",
            json!({"spec": {"record": {"epoch": 99}}}),
            "only the volume controller",
        ),
        ("admin", json!({"spec": {"sizeBytes": 1 << 29}}), "cannot shrink"),
    ] {
        let client = Client::account(cluster.world.api.clone(), 1, "test", &format!("system:{user}"));
        let below = if patch["status"].is_null() { "" } else { "/status" };
        let result = client.merge(&format!("{PATH}/{name}{below}"), &patch).await;
        let outcome = result.map_or_else(|error| error.to_string(), |_| "accepted".to_owned());
        assert!(outcome.contains(expected), "{expected}: {outcome}");
    }
}

#[tokio::test(start_paused = true)]
async fn saved_persistent_volume_of_a_deleted_claim_is_refused() {
    let cluster = Cluster::new().await;
    let name = cluster.claim("c", "sized", json!({})).await.unwrap();
    let spec = cluster.get(PVS, &name).await["spec"].clone();
    for (uid, policy, expected) in [
        (json!("deleted"), "Delete", 403),
        (json!("deleted"), "Retain", 201),
        (json!(null), "Delete", 201),
        (spec["claimRef"]["uid"].clone(), "Delete", 201),
    ] {
        let mut saved = json!({"metadata": {"name": "saved"}, "spec": spec});
        saved["spec"]["claimRef"]["uid"] = uid;
        saved["spec"]["persistentVolumeReclaimPolicy"] = policy.into();
        let (code, answer) = cluster.world.send("POST", &format!("{PVS}?dryRun=All"), saved).await;
        assert_eq!(code, expected, "{answer}");
    }
}
