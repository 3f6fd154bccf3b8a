//! An import from one member into another, with its refusals, an interruption and the cut-over.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::ensure;
use engenho_harness::{ApiClient, Cluster, MemberProcess, eventually};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{contains, import, pass, proxy};
use crate::support::{HANG, binary, config_map, config_maps, create, side_by_side};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const SERVICES: &str = "/api/v1/namespaces/default/services";

#[test]
fn interrupted_import_resumes_and_starts_workloads_at_the_finish() {
    side_by_side(async || {
        let (mut source, target) = tokio::try_join!(Cluster::found(binary()), Cluster::found(binary()))?;
        let (member, from) = (&target.members[0], source.root().join("proxy.kubeconfig"));
        let (old, new) = (source.members[0].api()?, member.api()?);
        let service = fill(&old).await?;
        // The number of lists of Jobs that succeed. A run makes one for the permissions, the report and the copy.
        let allowed = Arc::new(Mutex::new(usize::MAX));
        let left = Arc::clone(&allowed);
        let forbid = move |uri: &http::Uri| {
            let mut left = (uri.path() == "/apis/batch/v1/jobs").then(|| left.lock())?;
            let is_forbidden = *left == 0;
            *left = left.saturating_sub(1);
            is_forbidden.then(|| (403, String::new()))
        };
        proxy::start(old.clone(), &from, Arc::new(forbid)).await?;

        contains(
            import(&target.next_member(), &from, "--dry-run --report /dev/stdout")
                .await?
                .ok()?,
            "deployments.apps",
        )?;
        contains(
            import(&source.members[0], &from, "--yes").await?.refused(4)?,
            "same cluster",
        )?;
        contains(
            import(&source.members[0], &member.kubeconfig(), "--yes")
                .await?
                .refused(4)?,
            "default/web",
        )?;
        contains(import(member, &from, "").await?.refused(2)?, "--yes")?;
        *allowed.lock() = 0;
        contains(import(member, &from, "--yes").await?.refused(4)?, "jobs.batch")?;
        contains(
            member.cli(&["import", "finish", "--yes"]).await?.refused(4)?,
            "no import",
        )?;

        *allowed.lock() = 2;
        import(member, &from, "--yes").await?.refused(4)?;
        new.get(&config_maps("deleted")).await?.want(200)?;
        contains(
            member.cli(&["import", "finish", "--yes"]).await?.refused(4)?,
            "not complete",
        )?;

        *allowed.lock() = usize::MAX;
        old.delete(&config_maps("deleted")).await?.want(200)?;
        old.merge_patch(&format!("{DEPLOYMENTS}/web"), &json!({"spec": {"replicas": 0}}))
            .await?
            .want(200)?;
        let report = pass(member, &from).await?;
        ensure!(
            report["pass"]["number"] == 2 && report["pass"]["removed"] == 1,
            "{report}"
        );
        new.get(&config_maps("deleted")).await?.want(404)?;
        require_pods(&new, 0).await?;

        source.kill_all().await?;
        member.cli(&["import", "finish", "--yes"]).await?.ok()?;
        eventually("the pods are created", HANG, async || require_pods(&new, 2).await).await?;
        let imported = new.get(&format!("{SERVICES}/web")).await?.want(200)?.json()?;
        ensure!(imported["spec"] == service["spec"] && imported["metadata"]["uid"] == service["metadata"]["uid"]);
        member.cli(&["import", "finish"]).await?.ok()?;
        export(member, &target.root().join("export")).await?;
        source.finish().await?;
        target.finish().await
    });
}

/// Creates the source's objects, and returns its Service.
async fn fill(api: &ApiClient) -> anyhow::Result<Value> {
    create(api, "deleted").await?;
    let labels = json!({"app": "web"});
    let pod =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "localhost/web"}]}});
    let web = |spec| json!({"metadata": {"name": "web"}, "spec": spec});
    let deployment = web(json!({"replicas": 2, "selector": {"matchLabels": labels}, "template": pod}));
    api.post(DEPLOYMENTS, &deployment).await?.want(201)?;
    api.post(&config_maps(""), &config_map("kept", "no")).await?.want(201)?;
    eventually("the source has pods", HANG, async || require_pods(api, 2).await).await?;
    let service = web(json!({"type": "NodePort", "selector": labels, "ports": [{"port": 80}]}));
    api.post(SERVICES, &service).await?.want(201)?.json()
}

async fn require_pods(api: &ApiClient, count: usize) -> anyhow::Result<()> {
    let pods = api.get("/api/v1/pods").await?.want(200)?.json()?;
    ensure!(pods["items"].as_array().map(Vec::len) == Some(count), "{pods}");
    Ok(())
}

async fn export(member: &MemberProcess, out: &Path) -> anyhow::Result<()> {
    let command = ["export", "--out", &out.to_string_lossy()];
    member.cli(&command).await?.ok()?;
    contains(member.cli(&command).await?.refused(4)?, "not empty")?;
    let mut manifests = String::new();
    for entry in std::fs::read_dir(out)? {
        let path = entry?.path();
        ensure!(path.metadata()?.permissions().mode() & 0o777 == 0o600, "{path:?}");
        manifests += &std::fs::read_to_string(path)?;
    }
    ensure!(out.metadata()?.permissions().mode() & 0o077 == 0);
    ensure!(!manifests.contains("uid:"), "{manifests}");
    contains(manifests, "value: \"no\"")
}
