//! Upgrades a previous release's cluster, with running pods and under writes, before the suite runs on it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_features::KubernetesVersion;
use engenho_harness::{ApiClient, Load, LoadOptions, MemberProcess, StatusReport, audit, eventually, prepare, run};
use serde_json::{Value, json};

const NAMESPACE: &str = "upgrade";
/// Timeout of an upgrade command.
const COMMAND: Duration = Duration::from_secs(1200);
const SETTLED: Duration = Duration::from_secs(300);
/// Time for which the pods must stay unchanged after a step. Kubelets and controllers act some time after they start.
const OBSERVATION: Duration = Duration::from_secs(30);
const WORKLOADS: [&str; 3] = ["DaemonSet", "Deployment", "StatefulSet"];

/// The identity of each pod and its container, by pod name.
type Pods = BTreeMap<String, Value>;

/// Rolls out `binary` and raises the cluster to `version`. Fails if a write is lost or a container restarts.
pub(crate) async fn perform(
    members: &[MemberProcess],
    binary: &Path,
    version: KubernetesVersion,
    image: &str,
) -> anyhow::Result<()> {
    let first = members.first().context("no members")?;
    settle(first).await?;
    let api = first.api()?;
    prepare(&api, NAMESPACE).await?;
    let pods = start_workloads(&api, members.len(), image).await?;
    // A node has no admin credentials.
    let writers = members.iter().filter(|member| member.kubeconfig().exists());
    let clients = writers.map(MemberProcess::api).collect::<anyhow::Result<Vec<_>>>()?;
    let options = LoadOptions {
        namespace: NAMESPACE.to_owned(),
        interval: Duration::from_millis(50),
        deadline: Duration::from_secs(15),
        first_id: 0,
    };
    let load = Load::start(clients, options);
    load.resumed_after(Instant::now(), SETTLED).await?;

    // The rollout keeps each member's process. Stopping one would end its host's PID namespace, and so its containers.
    command(first, &["upgrade", &binary.to_string_lossy(), "--yes"]).await?;
    let wanted = blake3::hash(&fs::read(binary)?);
    for member in members {
        eventually("the new binary is installed", SETTLED, async || {
            ensure!(
                blake3::hash(&fs::read(&member.binary)?) == wanted,
                "{} has another",
                member.name
            );
            Ok(())
        })
        .await?;
    }
    require_unchanged(&api, &pods)
        .await
        .context("after the binary upgrade")?;

    command(first, &["upgrade", "kubernetes", &version.to_string(), "--yes"]).await?;
    for member in members {
        eventually("the Node has the new version", SETTLED, async || {
            let node = get(&api, &format!("/api/v1/nodes/{}", member.name)).await?;
            let found = node["status"]["nodeInfo"]["kubeletVersion"]
                .as_str()
                .unwrap_or_default();
            ensure!(found.starts_with(version.release()), "{} is at {found}", member.name);
            Ok(())
        })
        .await?;
    }
    require_unchanged(&api, &pods)
        .await
        .context("after the Kubernetes upgrade")?;

    load.resumed_after(Instant::now(), SETTLED).await?;
    let record = load.stop().await?;
    audit(&api, NAMESPACE, &record).await?.require_clean()?;
    println!(
        "upgrade: {} containers kept running; {} writes acknowledged, none lost; unacknowledged: {:?}",
        pods.len(),
        record.acknowledged(),
        record.unclear()
    );
    Ok(())
}

async fn get(api: &ApiClient, path: &str) -> anyhow::Result<Value> {
    Box::pin(api.get(path)).await?.want(200)?.json()
}

async fn settle(member: &MemberProcess) -> anyhow::Result<()> {
    let settled = |status: &StatusReport| status.unsettled().map_or(Ok(()), Err);
    member.until("roles are stable", SETTLED, settled).await.map(drop)
}

async fn command(member: &MemberProcess, args: &[&str]) -> anyhow::Result<()> {
    println!("engenho {}", args.join(" "));
    print!("{}", run(member.command(args), COMMAND).await?.ok()?);
    settle(member).await
}

/// Starts one workload of each kind, with as many pods as there are nodes.
async fn start_workloads(api: &ApiClient, nodes: usize, image: &str) -> anyhow::Result<Pods> {
    for kind in WORKLOADS {
        let name = kind.to_lowercase();
        let resources = json!({"requests": {"cpu": "1m"}, "limits": {"memory": "64Mi"}});
        let container = json!({"name": "c", "image": image, "resources": resources});
        let template = json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}});
        let mut spec = json!({"selector": {"matchLabels": {"app": name}}, "template": template});
        if kind != "DaemonSet" {
            spec["replicas"] = json!(nodes);
        }
        let object = json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        let path = format!("/apis/apps/v1/namespaces/{NAMESPACE}/{name}s");
        api.post(&path, &object).await?.want(201)?;
    }
    eventually("the pods run", SETTLED, async || {
        let pods = list_pods(api).await?;
        let all_run = pods.values().all(|pod| pod["running"] == true);
        ensure!(all_run && pods.len() == nodes * WORKLOADS.len(), "{pods:?}");
        Ok(pods)
    })
    .await
}

async fn list_pods(api: &ApiClient) -> anyhow::Result<Pods> {
    let list = get(api, &format!("/api/v1/namespaces/{NAMESPACE}/pods")).await?;
    let mut pods = Pods::new();
    for pod in list["items"].as_array().context("the list has no items")? {
        let (metadata, container) = (&pod["metadata"], &pod["status"]["containerStatuses"][0]);
        let identity = json!({
            "uid": metadata["uid"],
            "deleted": metadata["deletionTimestamp"],
            "container": container["containerID"],
            "restarts": container["restartCount"],
            "running": container["state"]["running"].is_object(),
        });
        pods.insert(metadata["name"].as_str().unwrap_or_default().to_owned(), identity);
    }
    Ok(pods)
}

async fn require_unchanged(api: &ApiClient, before: &Pods) -> anyhow::Result<()> {
    tokio::time::sleep(OBSERVATION).await;
    let after = eventually("the pods are listed", SETTLED, async || list_pods(api).await).await?;
    ensure!(
        after == *before,
        "pods were restarted or replaced\nbefore: {}\nafter: {}",
        json!(before),
        json!(after)
    );
    Ok(())
}
