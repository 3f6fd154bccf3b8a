//! Pods one after another and all at once, and what they leave to carry for the machine.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use engenho_harness::images::SERVER;
use engenho_harness::{ApiClient, Samples, pss_bytes, rss_bytes};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::{MIB, NAMESPACE, Site, median_ms};
use crate::bench::api::say;
use crate::bench::report::Row;

const ONE_BY_ONE: usize = 20;
const AT_ONCE: usize = 30;
/// How long one pod may take.
const DEADLINE: Duration = Duration::from_secs(60);
/// How long is waited until nothing is left to do, and how long idleness is watched then.
const SETTLE: Duration = Duration::from_secs(10);
const IDLE: Duration = Duration::from_secs(30);

/// Promises of the embedded runtime.
const START_MS_MAX: f64 = 400.0;
const AT_ONCE_S_MAX: f64 = 6.0;
const DAEMON_MIB_MAX: f64 = 143.0;
const SHIM_MIB_MAX: f64 = 3.0;
const IDLE_PERCENT_MAX: f64 = 2.0;

/// What was measured with one runtime.
pub struct Figures {
    /// From a pod's creation until the API says that it runs.
    created: Samples,
    /// The same from its binding on.
    bound: Samples,
    at_once: Duration,
    daemon_mib: f64,
    /// Of the largest process that stands beside a pod.
    shim_mib: f64,
    shim_pss_mib: f64,
    idle_percent: f64,
}

/// Starts 50 pods that stay.
pub async fn measure(site: &Site) -> anyhow::Result<Figures> {
    let api = site.api()?;
    say("starting pods one by one");
    let (mut created, mut bound) = (Vec::new(), Vec::new());
    for number in 0..ONE_BY_ONE {
        let times = start(&api, &format!("one-{number}")).await?;
        created.push(times.0);
        bound.push(times.1);
    }
    say("starting many pods at once");
    let names: Vec<String> = (0..AT_ONCE).map(|number| format!("all-{number}")).collect();
    let began = Instant::now();
    try_join_all(names.iter().map(|name| start(&api, name))).await?;
    let at_once = began.elapsed();

    say("nothing is left to do");
    tokio::time::sleep(SETTLE).await;
    let member = site.member();
    let cpu = member.cpu_time()?;
    tokio::time::sleep(IDLE).await;
    let busy = member.cpu_time()?.saturating_sub(cpu);
    Ok(Figures {
        created: created.into_iter().collect(),
        bound: bound.into_iter().collect(),
        at_once,
        daemon_mib: member.rss_bytes()? as f64 / MIB,
        shim_mib: shims(site, rss_bytes)?,
        shim_pss_mib: shims(site, pss_bytes)?,
        idle_percent: busy.as_secs_f64() / IDLE.as_secs_f64() * 100.0,
    })
}

pub fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "server"}},
        "spec": {"containers": [{"name": "main", "image": SERVER}], "terminationGracePeriodSeconds": 1},
    })
}

/// Creates a pod and follows it until it runs. Gives the time from its creation, and from its binding to a node.
async fn start(api: &ApiClient, name: &str) -> anyhow::Result<(Duration, Duration)> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods");
    let mut events = api
        .lines(&format!("{path}?watch=true&fieldSelector=metadata.name={name}"))
        .await?;
    let created = Instant::now();
    api.post(&path, &pod(name)).await?.want(201)?;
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

/// Memory of the largest process beside a pod, MiB.
fn shims(site: &Site, bytes: fn(u32) -> anyhow::Result<u64>) -> anyhow::Result<f64> {
    let is_shim = |pid: &u32| {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        name.starts_with("shim-") || name.starts_with("containerd-shim")
    };
    let found: Vec<u32> = site.ground.hosts()[0].processes().into_iter().filter(is_shim).collect();
    ensure!(found.len() >= ONE_BY_ONE + AT_ONCE, "{} shims", found.len());
    let sizes = found.into_iter().map(bytes).collect::<anyhow::Result<Vec<_>>>()?;
    Ok(sizes.into_iter().max().context("no shims")? as f64 / MIB)
}

impl Figures {
    /// A row for each, with what is promised if something is.
    pub fn report(&self, before: &str, promised: bool, rows: &mut Vec<Row>) {
        let bound = |most| promised.then_some(most);
        let figure = |what: &str, value, unit, most| Row::figure(&format!("{before}{what}"), value, unit, most);
        rows.extend([
            figure("pod created until it runs, p50", median_ms(&self.created), "ms", None),
            figure(
                "pod bound until it runs, p50",
                median_ms(&self.bound),
                "ms",
                bound(START_MS_MAX),
            ),
            figure("30 pods at once", self.at_once.as_secs_f64(), "s", bound(AT_ONCE_S_MAX)),
            figure(
                "memory of the daemon with 50 pods",
                self.daemon_mib,
                "MiB",
                bound(DAEMON_MIB_MAX),
            ),
            figure("RSS of the largest shim", self.shim_mib, "MiB", None),
            figure("its share of that (PSS)", self.shim_pss_mib, "MiB", bound(SHIM_MIB_MAX)),
            figure(
                "one core with 50 idle pods",
                self.idle_percent,
                "%",
                bound(IDLE_PERCENT_MAX),
            ),
        ]);
    }

    /// These as parts of another runtime's.
    pub fn beside(&self, other: &Self) -> Vec<Row> {
        let ratio = |what: &str, own: f64, others: f64| {
            Row::figure(&format!("ratio to containerd: {what}"), own / others, "x", None)
        };
        vec![
            ratio("start of a pod, p50", median_ms(&self.bound), median_ms(&other.bound)),
            ratio(
                "30 pods at once",
                self.at_once.as_secs_f64(),
                other.at_once.as_secs_f64(),
            ),
            ratio("memory of a shim", self.shim_mib, other.shim_mib),
        ]
    }
}
