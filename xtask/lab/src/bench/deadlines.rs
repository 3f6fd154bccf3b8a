//! Deadline benchmark: time to refuse, to stop, to delete abusive pods and to leave a dead host.
//!
//! Timers decide these durations, so the `dev` build meets the targets on a quiet machine.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{Cluster, Samples, eventually, prepare, run_cli};
use serde_json::json;
use tokio::runtime::Runtime;

use super::api::progress;
use super::node;
use super::report::{Report, Row};

const NAMESPACE: &str = "bench";
const SETTLED: Duration = Duration::from_secs(120);

/// Runs the benchmark.
pub(crate) fn measure(runtime: &Runtime, binary: &Path) -> anyhow::Result<Report> {
    let mut rows = node::measure_failures(binary)?;
    progress("refusing starts, and stopping a member");
    rows.extend(runtime.block_on(exits(binary))?);
    progress("writing without a quorum");
    rows.push(runtime.block_on(refusals_without_quorum(binary))?);
    Ok(Report::new(rows))
}

/// Measures the time to exit after a start with an unusable data directory or port, and after SIGTERM.
async fn exits(binary: &Path) -> anyhow::Result<[Row; 2]> {
    let mut cluster = Cluster::found(binary).await?;
    let (first, late) = (&cluster.members[0], cluster.next_member());
    prepare(&first.api()?, NAMESPACE).await?;
    let (used, free) = (&first.addresses, &late.addresses);
    let below_file = first.log().join("data");
    let (mut refused, mut stopped) = (Samples::default(), Samples::default());
    for (dir, api, mesh) in [
        (first.data_dir(), free.api, free.mesh),
        (late.data_dir(), used.api, free.mesh),
        (late.data_dir(), free.api, used.mesh),
        (below_file.as_path(), free.api, free.mesh),
    ] {
        let line = format!("up --name late --runtime none --metrics off --api {api} --mesh {mesh} --data-dir");
        let mut args: Vec<&str> = line.split(' ').collect();
        args.push(dir.to_str().context("the data directory is not UTF-8")?);
        let started = Instant::now();
        let output = run_cli(binary, &args).await?;
        refused.add(started.elapsed());
        ensure!(output.code.is_some_and(|code| code != 0), "{output:?}");
    }
    stopped.add(cluster.members[0].stop(SETTLED).await?);
    cluster.finish().await?;
    Ok([
        Row::times("refused start to exit", &refused, Some(Duration::from_secs(15))),
        Row::times("SIGTERM to exit", &stopped, Some(Duration::from_secs(10))),
    ])
}

/// Kills three of five voters, and measures the time to refuse a write once a survivor has detected that.
async fn refusals_without_quorum(binary: &Path) -> anyhow::Result<Row> {
    let mut cluster = Cluster::start(binary, 5).await?;
    let lost = ["n1", "n2", "n3"];
    for name in lost {
        cluster.member_mut(name)?.kill().await?;
    }
    let api = cluster.running()?.api()?;
    let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "refused"}});
    let path = "/api/v1/namespaces/default/configmaps";
    eventually("a refusal that names the missing voters", SETTLED, async || {
        let text = api.post(path, &body).await?.want(503)?.text();
        ensure!(lost.iter().all(|name| text.contains(*name)), "{text}");
        Ok(())
    })
    .await?;
    let mut samples = Samples::default();
    for _ in 0..3 {
        let asked = Instant::now();
        api.post(path, &body).await?.want(503)?;
        samples.add(asked.elapsed());
    }
    cluster.finish().await?;
    Ok(Row::times(
        "write without a quorum to 503",
        &samples,
        Some(Duration::from_secs(3)),
    ))
}
