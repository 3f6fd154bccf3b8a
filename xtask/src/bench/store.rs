//! The store through etcd's API, beside etcd: same disk, same client, every write synced, no TLS.
//!
//! Servers and client share the machine, so rates are of all together; processor time is of the servers alone.

mod load;
mod size;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::ValueEnum;
use engenho_harness::{Cluster, cpu_time, etcd, eventually, rss_bytes};

use self::load::{Figures, Kind};
use super::api::say;
use super::report::{Report, Row};

const MIB: f64 = 1024.0 * 1024.0;
const READY: Duration = Duration::from_secs(120);
/// What is compared, and with how many clients.
const LOADS: [(Kind, usize); 10] = [
    (Kind::Put(256), 1),
    (Kind::Put(256), 100),
    (Kind::Put(256), 1_000),
    (Kind::Put(1024), 1_000),
    (Kind::Read, 1),
    (Kind::Read, 100),
    (Kind::Read, 1_000),
    (Kind::StaleRead, 1_000),
    (Kind::Update, 100),
    (Kind::Watched, 10),
];

/// Arguments of `bench store`.
#[derive(clap::Args)]
pub struct Args {
    /// What is measured.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "one,three,size")]
    only: Vec<Part>,
    /// Seconds for which each load goes on.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Keys of 1 KiB of `size`.
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Minutes of `leak`.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(4..=10_000))]
    minutes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// One member beside one of etcd.
    One,
    /// Three beside three.
    Three,
    /// Memory and restart with many keys.
    Size,
    /// Memory and disk under a long mixed load.
    Leak,
}

/// Servers that are measured.
struct Servers {
    urls: Vec<String>,
    pids: Vec<u32>,
}

impl Servers {
    async fn engenho(binary: &Path, members: usize, flags: &[&str]) -> anyhow::Result<(Cluster, Self)> {
        let (mut cluster, mut urls) = (Cluster::empty(binary)?, Vec::new());
        for _ in 0..members {
            let address = etcd::free_address();
            cluster
                .add(&[&["--etcd", &address, "--etcd-insecure"], flags].concat())
                .await?;
            urls.push(format!("http://{address}"));
        }
        cluster.settled(READY).await?;
        let pids = cluster.members.iter().filter_map(|member| member.pid()).collect();
        Ok((cluster, Self { urls, pids }))
    }

    async fn answering(&self) -> anyhow::Result<()> {
        for url in &self.urls {
            eventually("a server answers", READY, async || {
                load::Client::new(etcd::connect(url)?, 0).call(Kind::Read).await
            })
            .await?;
        }
        Ok(())
    }

    fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.pids.iter().map(|pid| cpu_time(*pid)).sum()
    }

    /// Of the largest.
    fn memory_mib(&self) -> anyhow::Result<f64> {
        let all: anyhow::Result<Vec<u64>> = self.pids.iter().map(|pid| rss_bytes(*pid)).collect();
        Ok(all?.into_iter().max().context("no server runs")? as f64 / MIB)
    }

    async fn all_loads(&self, name: &str, seconds: u64) -> anyhow::Result<(Vec<Figures>, f64)> {
        self.answering().await?;
        let mut all = Vec::new();
        for (kind, clients) in LOADS {
            let figures = load::run(self, kind, clients, Duration::from_secs(seconds)).await?;
            say(&format!(
                "{name} x{}, {kind}, {clients} clients: {figures}",
                self.urls.len()
            ));
            all.push(figures);
        }
        Ok((all, self.memory_mib()?))
    }
}

/// Measures what was asked for.
pub async fn measure(binary: &Path, args: &Args) -> anyhow::Result<Report> {
    let mut rows = Vec::new();
    for part in &args.only {
        rows.extend(match part {
            Part::One => compare(binary, 1, args.seconds).await?,
            Part::Three => compare(binary, 3, args.seconds).await?,
            Part::Size => size::many_keys(binary, args.keys).await?,
            Part::Leak => size::long_load(binary, args.minutes).await?,
        });
    }
    Ok(Report::new(rows))
}

/// One after the other, so that what one does in the background does not hold up the other.
async fn compare(binary: &Path, members: usize, seconds: u64) -> anyhow::Result<Vec<Row>> {
    if let Some(reason) = etcd::missing() {
        bail!("there is nothing to compare with: {reason}");
    }
    let (mut cluster, servers) = Servers::engenho(binary, members, &[]).await?;
    let (ours, our_memory) = servers.all_loads("engenho", seconds).await?;
    cluster.kill_all().await?;
    rustix::fs::sync();
    let processes = etcd::start(cluster.root(), members)?;
    let servers = Servers {
        urls: processes.iter().map(|process| process.url.clone()).collect(),
        pids: processes.iter().filter_map(|process| process.child.id()).collect(),
    };
    let (theirs, their_memory) = servers.all_loads("etcd", seconds).await?;
    drop(processes);
    cluster.finish().await?;

    let mut rows = Vec::new();
    for (((kind, clients), ours), theirs) in LOADS.into_iter().zip(ours).zip(theirs) {
        let what = |figure| format!("{members}: {kind}, {clients} clients, {figure}");
        let rate = ours.per_s / theirs.per_s;
        rows.extend([
            match (kind, clients) {
                (Kind::Put(_), 1_000) => Row::at_least(&what("rate"), rate, "x etcd", 1.5),
                (Kind::Read, 1_000) => Row::at_least(&what("rate"), rate, "x etcd", 2.0),
                _ => Row::figure(&what("rate"), rate, "x etcd", None),
            },
            Row::figure(&what("p50"), ours.p50_ms / theirs.p50_ms, "x etcd", None),
            Row::figure(
                &what("p99"),
                ours.p99_ms / theirs.p99_ms,
                "x etcd",
                (clients == 100).then_some(1.0),
            ),
            Row::figure(&what("CPU"), ours.cpu_us / theirs.cpu_us, "x etcd", None),
        ]);
    }
    rows.push(Row::figure(
        &format!("{members}: memory at the end"),
        our_memory / their_memory,
        "x etcd",
        None,
    ));
    Ok(rows)
}
