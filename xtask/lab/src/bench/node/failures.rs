//! Failure benchmark: time to delete abusive pods, and to move a Service's traffic off a dead host.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use engenho_harness::{ApiClient, eventually};
use serde_json::{Value, json};

use super::services::probe;
use super::{NAMESPACE, Testbed, pods};
use crate::bench::api::progress;
use crate::bench::report::Row;

const DEADLINE: Duration = Duration::from_secs(120);
/// Requests per round. Half of them would fail if the dead pod were still an endpoint.
const REQUESTS: usize = 30;

/// Runs the measurements, and leaves the second host down.
pub(crate) async fn measure(testbed: &mut Testbed, rows: &mut Vec<Row>) -> Result<()> {
    progress("deleting abusive pods");
    deletions(testbed, rows).await?;
    progress("killing a host behind a Service");
    let took_s = dead_host(testbed).await?.as_secs_f64();
    // Twice the node monitor grace period.
    rows.push(Row::single("host failure to traffic moved", took_s, "s", Some(20.0)));
    Ok(())
}

async fn deletions(testbed: &Testbed, rows: &mut Vec<Row>) -> Result<()> {
    let api = testbed.api()?;
    let cgroup = start(testbed, "stubborn", "args", json!(["stubborn"])).await?;
    let limit = fs::read_to_string(cgroup.join("pids.max"))?;
    ensure!(
        limit.trim() != "max",
        "pods have no PID limit, so a fork bomb would take the node down"
    );
    logged(&api, "stubborn", "here to stay").await?;
    let took_s = delete(&api, "stubborn").await?;
    rows.push(Row::single("pod deletion, SIGTERM ignored", took_s, "s", Some(12.0)));

    start(testbed, "forks", "args", json!(["forks"])).await?;
    logged(&api, "forks", "no further process").await?;
    let took_s = delete(&api, "forks").await?;
    rows.push(Row::single("pod deletion, fork bomb", took_s, "s", Some(30.0)));

    // The first sleep leaves time to lower the PID limit.
    let script = json!(["sh", "-c", format!("sleep 5; {FORK_BOMB}")]);
    let cgroup = start(testbed, "shell", "command", script).await?;
    fs::write(cgroup.join("pids.max"), "64")?;
    eventually("the pod nears its PID limit", DEADLINE, async || {
        let count: u32 = fs::read_to_string(cgroup.join("pids.current"))?.trim().parse()?;
        ensure!(count >= 60, "{count} processes");
        Ok(())
    })
    .await?;
    let took_s = delete(&api, "shell").await?;
    rows.push(Row::single(
        "pod deletion, fork bomb of 64 PIDs",
        took_s,
        "s",
        Some(10.0),
    ));
    Ok(())
}

/// A fork bomb that lasts. A shell exits when a fork fails, so the usual `f() { f | f & }; f` dies out at the PID limit.
const FORK_BOMB: &str =
    r#"export BOMB='trap "exec sh -c \"\$BOMB\"" EXIT; while :; do sh -c "$BOMB" & done'; eval "$BOMB""#;

fn pod_path(name: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/pods/{name}")
}

/// Starts a pod whose container has `field` set to `value`, and returns the pod's pids cgroup.
async fn start(testbed: &Testbed, name: &str, field: &str, value: Value) -> Result<PathBuf> {
    let api = testbed.api()?;
    let mut pod = pods::pod(name);
    pod["spec"]["terminationGracePeriodSeconds"] = json!(2);
    pod["spec"]["containers"][0][field] = value;
    pod["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
    pods::start(&api, name, pod).await?;
    let pod = api.get(&pod_path(name)).await?.want(200)?.json()?;
    let cgroup = format!("pod{}", pod["metadata"]["uid"].as_str().context("no uid")?);
    let roots = testbed.ground.host("n1")?.cgroups();
    roots
        .iter()
        .find_map(|root| pids_cgroup(root, &cgroup))
        .context("the pod has no pids cgroup")
}

fn pids_cgroup(dir: &Path, name: &str) -> Option<PathBuf> {
    if dir.ends_with(name) && dir.join("pids.max").exists() {
        return Some(dir.to_owned());
    }
    fs::read_dir(dir)
        .ok()?
        .flatten()
        .find_map(|entry| pids_cgroup(&entry.path(), name))
}

async fn logged(api: &ApiClient, name: &str, line: &str) -> Result<()> {
    let path = format!("{}/log?tailLines=1", pod_path(name));
    eventually(&format!("{name} logs {line:?}"), DEADLINE, async || {
        let log = api.get(&path).await?.text();
        ensure!(log.contains(line), "{log}");
        Ok(())
    })
    .await
}

/// Deletes a pod, and returns the seconds until it is gone.
async fn delete(api: &ApiClient, name: &str) -> Result<f64> {
    let (path, started) = (pod_path(name), Instant::now());
    api.delete(&path).await?.want(200)?;
    eventually("the pod is gone", DEADLINE, async || {
        api.get(&path).await?.want(404).map(drop)
    })
    .await?;
    Ok(started.elapsed().as_secs_f64())
}

/// Returns the time from a host's failure until the first round of requests that all succeed.
async fn dead_host(testbed: &mut Testbed) -> Result<Duration> {
    testbed
        .member()
        .cli(&["formation", "set", "--voters", "1"])
        .await?
        .ok()?;
    testbed.add_host().await?;
    testbed.ready("n2").await?;
    let api = testbed.api()?;
    for node in ["n1", "n2"] {
        let mut pod = pods::pod(node);
        pod["spec"]["nodeName"] = json!(node);
        pods::start(&api, node, pod).await?;
    }
    let spec = json!({"selector": {"app": "server"}, "ports": [{"port": 80}]});
    let service = json!({"metadata": {"name": "server"}, "spec": spec});
    let path = format!("/api/v1/namespaces/{NAMESPACE}/services");
    let service = api.post(&path, &service).await?.want(201)?.json()?;
    let ip = service["spec"]["clusterIP"].as_str().context("no cluster IP")?;
    let target = SocketAddr::new(ip.parse()?, 80);
    let client = testbed.ground.hosts()[0].netns.clone();
    let round = || -> Result<Vec<String>> {
        client.run(|| {
            (0..REQUESTS)
                .map(|_| probe(&target).context("failed to reach the Service"))
                .collect()
        })
    };
    eventually("both pods respond", DEADLINE, async || {
        let names = round()?;
        ensure!(names.iter().any(|name| *name != names[0]), "{names:?}");
        Ok(())
    })
    .await?;
    let died = Instant::now();
    testbed.ground.link("n2", false)?;
    testbed.cluster.member_mut("n2")?.kill().await?;
    eventually("requests leave the dead host", DEADLINE, async || {
        let asked = died.elapsed();
        round()?;
        Ok(asked)
    })
    .await
}
