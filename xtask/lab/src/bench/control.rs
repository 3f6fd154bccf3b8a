//! Controller and scheduler benchmark: many pods on fake nodes, against a real process.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{ApiClient, Cluster, MemberProcess, eventually_every, prepare};
use serde_json::{Value, json};

use super::ControlArgs;
use super::report::{Report, Row};

const NAMESPACE: &str = "bench";
const MIB: f64 = 1024.0 * 1024.0;
/// Time for a pod to become Ready on a fake node, in milliseconds.
const READY_AFTER_MS: &str = "100";
/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout per thousand pods.
const DEADLINE_PER_THOUSAND: Duration = Duration::from_secs(30);
/// Time for which the idle cluster is observed.
const IDLE: Duration = Duration::from_secs(30);

/// Creates Deployments and waits until all their pods are ready.
pub(crate) async fn measure(binary: &Path, args: &ControlArgs) -> anyhow::Result<Report> {
    let mut cluster = Cluster::empty(binary)?;
    let mut member = cluster.next_member();
    let nodes = args.nodes.to_string();
    member
        .flags
        .extend(["--fake-nodes", &nodes, "--fake-ready-after-ms", READY_AFTER_MS].map(str::to_owned));
    // The default pod CIDR has room for only 256 nodes.
    member.flags.extend(["--pod-cidr", "100.64.0.0/10"].map(str::to_owned));
    member.up()?;
    member.ready(Duration::from_secs(60)).await?;
    let client = member.api()?;
    prepare(&client, NAMESPACE).await?;
    let deadline = Duration::from_secs(60) + DEADLINE_PER_THOUSAND * args.pods.div_ceil(1000);
    eventually_every("all fake nodes are registered", deadline, POLL_INTERVAL, async || {
        let there = nodes_with_addresses(&client).await?;
        ensure!(there > args.nodes as usize, "{there} nodes");
        Ok(())
    })
    .await?;
    let rows = rollout(&member, &client, args, deadline).await?;
    cluster.members.push(member);
    cluster.finish().await?;
    Ok(Report::new(rows))
}

async fn rollout(
    member: &MemberProcess,
    client: &ApiClient,
    args: &ControlArgs,
    deadline: Duration,
) -> anyhow::Result<Vec<Row>> {
    let path = format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments");
    let each = args.pods / args.deployments;
    let pods = each * args.deployments;
    let (started, cpu) = (Instant::now(), member.cpu_time()?);
    for number in 0..args.deployments {
        client.post(&path, &deployment(number, each)).await?.want(201)?;
    }
    super::api::progress(&format!(
        "{pods} pods of {} deployments on {} nodes",
        args.deployments, args.nodes
    ));
    // Use the scheduler's own counter, because listing pods would add load to the server under test.
    let mut scheduled = None;
    eventually_every("all pods are ready", deadline, POLL_INTERVAL, async || {
        if scheduled.is_none() && scheduled_pods(member).await? >= u64::from(pods) {
            scheduled = Some(started.elapsed());
        }
        let deployments = client.get(&path).await?.want(200)?.json()?;
        let ready: i64 = items(&deployments)
            .filter_map(|one| one["status"]["readyReplicas"].as_i64())
            .sum();
        ensure!(ready >= i64::from(pods), "{ready} of {pods} are ready");
        Ok(())
    })
    .await?;
    let all_ready = started.elapsed();
    let busy = member.cpu_time()?.saturating_sub(cpu);
    let scheduled = scheduled.unwrap_or(all_ready);
    let rss = member.rss_bytes()? as f64 / MIB;

    super::api::progress("measuring idle CPU");
    tokio::time::sleep(Duration::from_secs(5)).await;
    let cpu = member.cpu_time()?;
    tokio::time::sleep(IDLE).await;
    let idle = member.cpu_time()?.saturating_sub(cpu).as_secs_f64() / IDLE.as_secs_f64() * 100.0;

    let rate = f64::from(pods) / scheduled.as_secs_f64();
    Ok(vec![
        Row::at_least("pods created and scheduled", rate, "/s", 1000.0),
        Row::single("first Deployment to all pods ready", all_ready.as_secs_f64(), "s", None),
        Row::single("CPU time until all pods are ready", busy.as_secs_f64(), "s", None),
        Row::single("RSS with all pods", rss, "MiB", None),
        Row::single("idle CPU, of one core", idle, "%", Some(2.0)),
    ])
}

/// Returns the number of pods that the scheduler has bound, from `engenho status`.
async fn scheduled_pods(member: &MemberProcess) -> anyhow::Result<u64> {
    let status = member.cli(&["status", "-o", "json"]).await?.ok()?;
    let status: Value = serde_json::from_str(&status)?;
    let controllers = status["controllers"]
        .as_array()
        .context("the status lists no controllers")?;
    let scheduler = controllers.iter().find(|one| one["name"] == "default-scheduler");
    Ok(scheduler.and_then(|one| one["succeeded"].as_u64()).unwrap_or(0))
}

async fn nodes_with_addresses(client: &ApiClient) -> anyhow::Result<usize> {
    let list = client.get("/api/v1/nodes").await?.want(200)?.json()?;
    Ok(items(&list).filter(|node| node["spec"]["podCIDR"].is_string()).count())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list["items"].as_array().into_iter().flatten()
}

pub(crate) fn deployment(number: u32, replicas: u32) -> Value {
    let labels = json!({"app": format!("d{number}")});
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": format!("d{number}")},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {
                    "nodeSelector": {"engenho.io/fake": "true"},
                    "containers": [{
                        "name": "main",
                        "image": "registry.example/app:1",
                        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}},
                    }],
                },
            },
        },
    })
}
