//! Pod benchmark: sequential and concurrent startup, and the memory and CPU overhead of running pods.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use engenho_harness::images::SERVER;
use engenho_harness::{ApiClient, Samples, pss_bytes, rss_bytes};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::{MIB, NAMESPACE, Testbed, median_ms};
use crate::bench::api::progress;
use crate::bench::report::Row;

const ONE_BY_ONE: usize = 20;
const AT_ONCE: usize = 30;
/// Timeout for starting one pod.
const DEADLINE: Duration = Duration::from_secs(60);
/// Time to wait for the node to go idle, and time for which it is then observed.
const SETTLE: Duration = Duration::from_secs(10);
const IDLE: Duration = Duration::from_secs(30);

/// Targets for the embedded runtime.
const START_MS_MAX: f64 = 400.0;
const AT_ONCE_S_MAX: f64 = 6.0;
const DAEMON_MIB_MAX: f64 = 143.0;
const SHIM_MIB_MAX: f64 = 3.0;
const IDLE_PERCENT_MAX: f64 = 2.0;

/// Results for one container runtime.
pub(crate) struct PodStats {
    /// Time from pod creation until the API reports the pod as running.
    created: Samples,
    /// Time from binding until the API reports the pod as running.
    bound: Samples,
    at_once: Duration,
    daemon_mib: f64,
    /// RSS of the largest shim.
    shim_mib: f64,
    shim_pss_mib: f64,
    idle_percent: f64,
}

/// Starts 50 pods and leaves them running.
pub(crate) async fn measure(testbed: &Testbed) -> anyhow::Result<PodStats> {
    let api = testbed.api()?;
    progress("starting pods one by one");
    let (mut created, mut bound) = (Vec::new(), Vec::new());
    for number in 0..ONE_BY_ONE {
        let name = format!("one-{number}");
        let times = start(&api, &name, pod(&name)).await?;
        created.push(times.0);
        bound.push(times.1);
    }
    progress("starting many pods at once");
    let names: Vec<String> = (0..AT_ONCE).map(|number| format!("all-{number}")).collect();
    let began = Instant::now();
    try_join_all(names.iter().map(|name| start(&api, name, pod(name)))).await?;
    let at_once = began.elapsed();

    progress("measuring idle CPU");
    tokio::time::sleep(SETTLE).await;
    let member = testbed.member();
    let cpu = member.cpu_time()?;
    tokio::time::sleep(IDLE).await;
    let busy = member.cpu_time()?.saturating_sub(cpu);
    Ok(PodStats {
        created: created.into_iter().collect(),
        bound: bound.into_iter().collect(),
        at_once,
        daemon_mib: member.rss_bytes()? as f64 / MIB,
        shim_mib: shims(testbed, rss_bytes)?,
        shim_pss_mib: shims(testbed, pss_bytes)?,
        idle_percent: busy.as_secs_f64() / IDLE.as_secs_f64() * 100.0,
    })
}

pub(crate) fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "server"}},
        "spec": {"containers": [{"name": "main", "image": SERVER}], "terminationGracePeriodSeconds": 1},
    })
}

/// Creates a pod and watches it until it runs. Returns the times since its creation and since its binding.
pub(crate) async fn start(api: &ApiClient, name: &str, pod: Value) -> anyhow::Result<(Duration, Duration)> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods");
    let mut events = api
        .lines(&format!("{path}?watch=true&fieldSelector=metadata.name={name}"))
        .await?;
    let created = Instant::now();
    api.post(&path, &pod).await?.want(201)?;
    let mut bound = None;
    while let Some(event) = events.next(DEADLINE).await? {
        let pod = &event["object"];
        if bound.is_none() && pod["spec"]["nodeName"].is_string() {
            bound = Some(Instant::now());
        }
        if pod["status"]["containerStatuses"][0]["state"]["running"].is_object() {
            return Ok((created.elapsed(), bound.unwrap_or(created).elapsed()));
        }
    }
    bail!("the watch of pod {name} ended before it ran")
}

/// Returns the memory of the largest shim in MiB, as measured by `bytes`.
fn shims(testbed: &Testbed, bytes: fn(u32) -> anyhow::Result<u64>) -> anyhow::Result<f64> {
    let is_shim = |pid: &u32| {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        name.starts_with("shim-") || name.starts_with("containerd-shim")
    };
    let found: Vec<u32> = testbed.ground.hosts()[0]
        .processes()
        .into_iter()
        .filter(is_shim)
        .collect();
    ensure!(found.len() >= ONE_BY_ONE + AT_ONCE, "found only {} shims", found.len());
    let sizes = found.into_iter().map(bytes).collect::<anyhow::Result<Vec<_>>>()?;
    Ok(sizes.into_iter().max().context("no shims")? as f64 / MIB)
}

impl PodStats {
    /// Appends one row per result, with `prefix` before its name and with targets if `has_targets`.
    pub(crate) fn report(&self, prefix: &str, has_targets: bool, rows: &mut Vec<Row>) {
        let bound = |most| has_targets.then_some(most);
        let row = |what: &str, value, unit, most| Row::single(&format!("{prefix}{what}"), value, unit, most);
        rows.extend([
            row("pod created to running, p50", median_ms(&self.created), "ms", None),
            row(
                "pod bound to running, p50",
                median_ms(&self.bound),
                "ms",
                bound(START_MS_MAX),
            ),
            row(
                "30 concurrent pod starts",
                self.at_once.as_secs_f64(),
                "s",
                bound(AT_ONCE_S_MAX),
            ),
            row("daemon RSS with 50 pods", self.daemon_mib, "MiB", bound(DAEMON_MIB_MAX)),
            row("largest shim RSS", self.shim_mib, "MiB", None),
            row("largest shim PSS", self.shim_pss_mib, "MiB", bound(SHIM_MIB_MAX)),
            row(
                "CPU with 50 idle pods, of one core",
                self.idle_percent,
                "%",
                bound(IDLE_PERCENT_MAX),
            ),
        ]);
    }

    /// Returns the ratios of these results to those of another runtime.
    pub(crate) fn ratios_to(&self, other: &Self) -> Vec<Row> {
        let ratio = |what: &str, own: f64, others: f64| {
            Row::single(&format!("ratio to containerd: {what}"), own / others, "x", None)
        };
        vec![
            ratio("pod start, p50", median_ms(&self.bound), median_ms(&other.bound)),
            ratio(
                "30 concurrent pod starts",
                self.at_once.as_secs_f64(),
                other.at_once.as_secs_f64(),
            ),
            ratio("shim RSS", self.shim_mib, other.shim_mib),
        ]
    }
}
