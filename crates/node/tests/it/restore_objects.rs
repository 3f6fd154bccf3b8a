//! `engenho restore` of a namespace and of single objects, from the history and from a recovery point.

use std::time::Duration;

use anyhow::{Result, ensure};
use engenho_harness::{ApiClient, Cluster, eventually, run_cli};
use serde_json::{Value, json};

use crate::support::binary;

const SOON: Duration = Duration::from_secs(60);
const SHOP: &str = "/api/v1/namespaces/shop";
const JOBS: &str = "/apis/batch/v1/namespaces/shop/jobs";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings";

async fn get(api: &ApiClient, path: &str) -> Result<Value> {
    api.get(path).await?.want(200)?.json()
}

async fn create(api: &ApiClient, path: &str, name: &str, mut object: Value) -> Result<Value> {
    object["metadata"]["name"] = name.into();
    api.post(path, &object).await?.want(201)?.json()
}

/// Fills the namespace, and returns its Service.
async fn fill(api: &ApiClient) -> Result<Value> {
    create(api, "/api/v1/namespaces", "shop", json!({})).await?;
    let spec = json!({"type": "NodePort", "ports": [{"port": 80}]});
    let service = create(api, &format!("{SHOP}/services"), "web", json!({"spec": spec})).await?;
    let owner = json!({"apiVersion": "v1", "kind": "Service", "name": "web", "uid": service["metadata"]["uid"]});
    let secret = json!({"metadata": {"ownerReferences": [owner]}, "stringData": {"password": "one"}});
    create(api, &format!("{SHOP}/secrets"), "login", secret).await?;
    let pod = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": "x"}]}});
    create(api, JOBS, "migrate", json!({"spec": {"template": pod}})).await?;
    let binding =
        json!({"roleRef": {"kind": "ClusterRole", "name": "edit"}, "subjects": [{"kind": "User", "name": "alice"}]});
    create(api, BINDINGS, "alice", binding).await?;
    Ok(service)
}

#[tokio::test]
async fn namespace_returns_from_the_history_and_a_tenant_restores_from_a_point() -> Result<()> {
    let cluster = Cluster::found(binary()).await?;
    let member = cluster.running()?;
    let api = member.api()?;
    let service = fill(&api).await?;
    let refusal = member
        .cli(&["restore", "namespace", "shop", "--yes"])
        .await?
        .refused(4)?;
    ensure!(
        refusal.contains("engenho history") && refusal.contains("--at"),
        "{refusal}"
    );

    api.delete(SHOP).await?.want(200)?;
    member.cli(&["restore", "ns/shop", "--yes"]).await?.ok()?;
    let restored = get(&api, &format!("{SHOP}/services/web")).await?;
    assert_eq!(restored["spec"], service["spec"]);
    let login = format!("{SHOP}/secrets/login");
    let secret = get(&api, &login).await?;
    assert_eq!(
        secret["metadata"]["ownerReferences"][0]["uid"],
        restored["metadata"]["uid"]
    );
    assert_eq!(get(&api, &format!("{JOBS}/migrate")).await?["spec"]["suspend"], true);

    let backups = cluster.root().join("backups");
    std::fs::create_dir(&backups)?;
    member
        .cli(&["config", "set", "backup", &backups.to_string_lossy()])
        .await?
        .ok()?;
    eventually("a recovery point", SOON, async || {
        member.cli(&["backup", "now"]).await?.ok()
    })
    .await?;
    let changed = json!({"stringData": {"password": "two"}, "immutable": true});
    let changed = api.merge_patch(&login, &changed).await?.want(200)?.json()?;

    let file = cluster.root().join("alice").display().to_string();
    member
        .cli(&["kubeconfig", "--user", "alice", "--out", &file])
        .await?
        .ok()?;
    let as_alice = async |line: &str| {
        let words = line.split(' ').chain(["--kubeconfig", &file, "--yes"]);
        run_cli(binary(), &Vec::from_iter(words)).await
    };
    as_alice("restore namespace default").await?.refused(4)?;
    let output = as_alice("restore secret/login -n shop -o json").await?.ok()?;
    let report: Value = serde_json::from_str(&output)?;
    assert_eq!(report["source"]["type"], "recoveryPoint");
    assert_eq!(report["objects"][0]["action"], "recreate");
    assert_eq!(get(&api, &login).await?["data"], secret["data"]);

    let undo = report["undo"]
        .as_str()
        .unwrap_or_default()
        .trim_start_matches("engenho ");
    as_alice(undo.split(" --kubeconfig").next().unwrap_or_default())
        .await?
        .ok()?;
    assert_eq!(get(&api, &login).await?["data"], changed["data"]);
    cluster.finish().await
}
