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
/// How often each load is put on each side, by turns.
const ROUNDS: usize = 3;
/// Before a side has its turn, so that what the other does in the background has ended.
const PAUSE: Duration = Duration::from_millis(500);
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
    /// Seconds for which each load goes on in each of three rounds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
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

    async fn load(&self, name: &str, (kind, clients): (Kind, usize), seconds: u64) -> anyhow::Result<Figures> {
        rustix::fs::sync();
        tokio::time::sleep(PAUSE).await;
        let figures = load::run(self, kind, clients, Duration::from_secs(seconds)).await?;
        say(&format!(
            "{name} x{}, {kind}, {clients} clients: {figures}",
            self.urls.len()
        ));
        Ok(figures)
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

/// By turns: the speed of a shared machine changes by a third within a minute. A row is the median of the rounds' ratios.
async fn compare(binary: &Path, members: usize, seconds: u64) -> anyhow::Result<Vec<Row>> {
    if let Some(reason) = etcd::missing() {
        bail!("there is nothing to compare with: {reason}");
    }
    let (cluster, ours) = Servers::engenho(binary, members, &[]).await?;
    let processes = etcd::start(cluster.root(), members)?;
    let theirs = Servers {
        urls: processes.iter().map(|process| process.url.clone()).collect(),
        pids: processes.iter().filter_map(|process| process.child.id()).collect(),
    };
    ours.answering().await?;
    theirs.answering().await?;

    let mut rows = Vec::new();
    for load @ (kind, clients) in LOADS {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let our = ours.load("engenho", load, seconds).await?;
            rounds.push((our, theirs.load("etcd", load, seconds).await?));
        }
        let ratio = |figure: fn(&Figures) -> f64| {
            let mut ratios: Vec<f64> = rounds.iter().map(|(our, their)| figure(our) / figure(their)).collect();
            ratios.sort_by(f64::total_cmp);
            ratios[ROUNDS / 2]
        };
        let what = |figure| format!("{members}: {kind}, {clients} clients, {figure}");
        let (rate, p99) = (ratio(|figures| figures.per_s), ratio(|figures| figures.p99_ms));
        rows.extend([
            match load {
                (Kind::Put(_), 1_000) => Row::at_least(&what("rate"), rate, "x etcd", 1.5),
                (Kind::Read, 1_000) => Row::at_least(&what("rate"), rate, "x etcd", 2.0),
                _ => Row::figure(&what("rate"), rate, "x etcd", None),
            },
            Row::figure(&what("p50"), ratio(|figures| figures.p50_ms), "x etcd", None),
            Row::figure(&what("p99"), p99, "x etcd", (clients == 100).then_some(1.0)),
            Row::figure(&what("CPU"), ratio(|figures| figures.cpu_us), "x etcd", None),
        ]);
    }
    let memory = ours.memory_mib()? / theirs.memory_mib()?;
    rows.push(Row::figure(
        &format!("{members}: memory at the end"),
        memory,
        "x etcd",
        None,
    ));
    drop(processes);
    cluster.finish().await?;
    Ok(rows)
}
