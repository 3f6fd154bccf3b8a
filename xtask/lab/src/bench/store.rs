//! Store benchmark through the etcd API, compared with etcd: same disk, same client, every write synced, no TLS.
//!
//! Servers and client share the machine, so throughput reflects both. CPU time is that of the servers only.

mod load;
mod size;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::ValueEnum;
use engenho_harness::{Cluster, POLL_INTERVAL, cpu_time, etcd, eventually_every, rss_bytes};

use self::load::{LoadStats, Operation};
use super::api::progress;
use super::report::{Report, Row};

const MIB: f64 = 1024.0 * 1024.0;
const READY: Duration = Duration::from_secs(120);
/// Number of rounds per load. engenho and etcd alternate in each round.
const ROUNDS: usize = 3;
/// Pause before each load, so that the other server's background work can finish.
const PAUSE: Duration = Duration::from_millis(500);
/// Operations to compare, each with its number of clients.
const LOADS: [(Operation, usize); 10] = [
    (Operation::Put(256), 1),
    (Operation::Put(256), 100),
    (Operation::Put(256), 1_000),
    (Operation::Put(1024), 1_000),
    (Operation::Read, 1),
    (Operation::Read, 100),
    (Operation::Read, 1_000),
    (Operation::StaleRead, 1_000),
    (Operation::Update, 100),
    (Operation::Watched, 10),
];

/// Arguments of `bench store`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run only these benchmarks
    #[arg(long, value_enum, value_delimiter = ',', default_value = "one,three,size")]
    only: Vec<Part>,
    /// Duration of each load in each of the three rounds, in seconds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of 1 KiB keys in the `size` benchmark
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Duration of the `leak` benchmark, in minutes
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(4..=10_000))]
    minutes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Compare a single member with a single etcd server
    One,
    /// Compare three members with a three-member etcd cluster
    Three,
    /// Measure memory and restart time with many keys
    Size,
    /// Measure memory and disk growth under a long mixed load
    Leak,
}

/// The servers under test.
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

    async fn wait_until_serving(&self) -> anyhow::Result<()> {
        for url in &self.urls {
            eventually_every("the server responds", READY, POLL_INTERVAL, async || {
                load::Client::new(etcd::connect(url)?, 0).call(Operation::Read).await
            })
            .await?;
        }
        Ok(())
    }

    fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.pids.iter().map(|pid| cpu_time(*pid)).sum()
    }

    /// Returns the RSS of the largest server, in MiB.
    fn memory_mib(&self) -> anyhow::Result<f64> {
        let all: anyhow::Result<Vec<u64>> = self.pids.iter().map(|pid| rss_bytes(*pid)).collect();
        Ok(all?.into_iter().max().context("no server is running")? as f64 / MIB)
    }

    async fn load(
        &self,
        name: &str,
        (operation, clients): (Operation, usize),
        seconds: u64,
    ) -> anyhow::Result<LoadStats> {
        rustix::fs::sync();
        tokio::time::sleep(PAUSE).await;
        let stats = load::run(self, operation, clients, Duration::from_secs(seconds)).await?;
        progress(&format!(
            "{name} x{}, {operation}, {clients} clients: {stats}",
            self.urls.len()
        ));
        Ok(stats)
    }
}

/// Runs the selected benchmarks.
pub(crate) async fn measure(binary: &Path, args: &Args) -> anyhow::Result<Report> {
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

/// Compares engenho with etcd. The two alternate, because the speed of a shared machine can change by a third within a
/// minute. Each row is the median of the per-round ratios.
async fn compare(binary: &Path, members: usize, seconds: u64) -> anyhow::Result<Vec<Row>> {
    if let Some(reason) = etcd::missing() {
        bail!("cannot compare with etcd: {reason}");
    }
    let (cluster, ours) = Servers::engenho(binary, members, &[]).await?;
    let processes = etcd::start(cluster.root(), members)?;
    let theirs = Servers {
        urls: processes.iter().map(|process| process.url.clone()).collect(),
        pids: processes.iter().filter_map(|process| process.child.id()).collect(),
    };
    ours.wait_until_serving().await?;
    theirs.wait_until_serving().await?;

    let mut rows = Vec::new();
    for load @ (operation, clients) in LOADS {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let our = ours.load("engenho", load, seconds).await?;
            rounds.push((our, theirs.load("etcd", load, seconds).await?));
        }
        let ratio = |metric: fn(&LoadStats) -> f64| {
            let mut ratios: Vec<f64> = rounds.iter().map(|(our, their)| metric(our) / metric(their)).collect();
            ratios.sort_by(f64::total_cmp);
            ratios[ROUNDS / 2]
        };
        let what = |metric| format!("{members}: {operation}, {clients} clients, {metric}");
        let (rate, p99) = (ratio(|stats| stats.per_s), ratio(|stats| stats.p99_ms));
        rows.extend([
            match load {
                (Operation::Put(_), 1_000) => Row::at_least(&what("rate"), rate, "x etcd", 1.5),
                (Operation::Read, 1_000) => Row::at_least(&what("rate"), rate, "x etcd", 2.0),
                _ => Row::single(&what("rate"), rate, "x etcd", None),
            },
            Row::single(&what("p50"), ratio(|stats| stats.p50_ms), "x etcd", None),
            Row::single(&what("p99"), p99, "x etcd", (clients == 100).then_some(1.0)),
            Row::single(&what("CPU"), ratio(|stats| stats.cpu_us), "x etcd", None),
        ]);
    }
    let memory = ours.memory_mib()? / theirs.memory_mib()?;
    rows.push(Row::single(&format!("{members}: final RSS"), memory, "x etcd", None));
    drop(processes);
    cluster.finish().await?;
    Ok(rows)
}
