//! Gossip benchmark: the idle cost of a growing cluster, and the time to notice that a worker has gone silent.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{Cluster, MemberProcess, eventually_every};
use rustix::process::Signal;

use super::api::progress;
use super::report::{Report, Row};

/// Limits of the number of members that join at once, and of that number times the cluster's size. Every member
/// verifies every join, and here they all share one machine.
const BATCH_MAX: usize = 10;
const BATCH_WORK_MAX: usize = 250;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const DEADLINE: Duration = Duration::from_secs(120);
/// Time for gossip to slow down after the last change.
const QUIET_AFTER: Duration = Duration::from_secs(10);
const IDLE: Duration = Duration::from_secs(20);

/// Arguments of `bench gossip`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Cluster sizes to measure, in increasing order
    #[arg(long, value_delimiter = ',', default_value = "10,50,200", value_parser = clap::value_parser!(u16).range(8..=250))]
    members: Vec<u16>,
}

/// Grows one cluster to each size in turn.
pub(crate) async fn measure(binary: &Path, args: &Args) -> anyhow::Result<Report> {
    ensure!(args.members.is_sorted(), "--members must be in increasing order");
    let (mut cluster, mut rows) = (Cluster::found(binary).await?, Vec::new());
    for size in args.members.iter().map(|size| usize::from(*size)) {
        while cluster.members.len() < size {
            let batch = (BATCH_WORK_MAX / cluster.members.len()).min(BATCH_MAX);
            let joins = cluster.grow(batch.min(size - cluster.members.len())).await?;
            let (count, longest) = (cluster.members.len(), joins.max().unwrap_or_default());
            progress(&format!("{count} members; the last joins took up to {longest:.1?}"));
        }
        settled(&cluster).await?;
        tokio::time::sleep(QUIET_AFTER).await;
        rows.extend(idle(&cluster).await?);
        let silence = silence(&cluster).await?.as_secs_f64();
        rows.push(Row::single(
            &format!("{size}: silent worker to dead"),
            silence,
            "s",
            None,
        ));
    }
    cluster.finish().await?;
    Ok(Report::new(rows))
}

async fn settled(cluster: &Cluster) -> anyhow::Result<()> {
    eventually_every("the cluster has settled", DEADLINE, POLL_INTERVAL, async || {
        let status = cluster.status().await?;
        ensure!(status.chain.sealed >= status.chain.height, "a block is not sealed");
        status.unsettled().map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason)))
    })
    .await
}

async fn idle(cluster: &Cluster) -> anyhow::Result<Vec<Row>> {
    let cpu_times =
        || -> anyhow::Result<Vec<Duration>> { cluster.members.iter().map(MemberProcess::cpu_time).collect() };
    let (cpu_before, bytes_before) = (cpu_times()?, loopback_bytes()?);
    tokio::time::sleep(IDLE).await;
    let bytes = loopback_bytes()? - bytes_before;
    let percent = |(after, before): (Duration, Duration)| (after - before).div_duration_f64(IDLE) * 100.0;
    let mut cpu: Vec<f64> = cpu_times()?.into_iter().zip(cpu_before).map(percent).collect();
    cpu.sort_by(f64::total_cmp);
    let status = cluster.status().await?;
    let not_alive = status.members.iter().filter(|member| !member.is_alive()).count();
    let size = cluster.members.len();
    let row = |what: &str, value: f64, unit, bound| Row::single(&format!("{size}: {what}"), value, unit, bound);
    let traffic = bytes as f64 / 1000.0 / IDLE.as_secs_f64() / size as f64;
    Ok(vec![
        row("idle CPU, all members", cpu.iter().sum(), "%", None),
        row("idle CPU, median member", cpu[size / 2], "%", None),
        row("idle CPU, busiest member", cpu[size - 1], "%", None),
        row("traffic sent, mean of members", traffic, "kB/s", None),
        row("members that are not alive", not_alive as f64, "members", Some(0.0)),
    ])
}

/// Suspends the last worker, and returns the time until the first member reports it as dead.
async fn silence(cluster: &Cluster) -> anyhow::Result<Duration> {
    let name = cluster
        .status()
        .await?
        .names_of("worker")
        .pop()
        .context("no worker")?
        .to_owned();
    let (worker, started) = (cluster.member(&name)?, Instant::now());
    worker.signal(Signal::STOP)?;
    let noticed = eventually_every("the worker is dead", DEADLINE, POLL_INTERVAL, async || {
        let status = cluster.status().await?;
        ensure!(status.member(&name).is_some_and(|member| member.state == "dead"));
        Ok(started.elapsed())
    });
    let noticed = noticed.await;
    worker.signal(Signal::CONT)?;
    settled(cluster).await?;
    noticed
}

/// Returns the bytes that have crossed the loopback interface. They include those of other programs.
fn loopback_bytes() -> anyhow::Result<u64> {
    let table = std::fs::read_to_string("/proc/net/dev")?;
    let counters = table.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    let received = counters.and_then(|counters| counters.split_whitespace().next());
    Ok(received.context("/proc/net/dev has no loopback interface")?.parse()?)
}
