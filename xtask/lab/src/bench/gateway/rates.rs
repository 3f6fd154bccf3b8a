//! Request rates of the proxies, which take turns.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::{Samples, cpu_time, pss_bytes, run};

use super::{Args, DEADLINE, SITE};
use crate::bench::report::Row;

/// Each load's name, scheme and flags for h2load. Both have 64 requests in flight.
const LOADS: [(&str, &str, &[&str]); 2] = [
    ("HTTP/1.1", "http", &["--h1", "-c64"]),
    ("HTTP/2 with TLS", "https", &["-c8", "-m8"]),
];
/// The least rate of engenho, relative to each peer's.
const TARGETS: [f64; 2] = [0.8, 2.0];

pub(crate) struct Proxy {
    pub name: &'static str,
    /// The port of each load.
    pub ports: [u16; 2],
    pub pids: Vec<u32>,
}

struct Round {
    rate: f64,
    p99_ms: f64,
    cpu_us: f64,
}

/// Compares the first proxy with the others.
pub(crate) async fn compare(
    args: &Args,
    root: &Path,
    host: Ipv4Addr,
    proxies: &[Proxy; 3],
) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (load, (name, ..)) in LOADS.iter().enumerate() {
        let mut rounds: [Vec<Round>; 3] = Default::default();
        for _ in 0..args.rounds {
            for (proxy, rounds) in proxies.iter().zip(&mut rounds) {
                rounds.push(round(args, root, host, proxy, load).await.context(proxy.name)?);
            }
        }
        for (proxy, rounds) in proxies.iter().zip(&rounds) {
            let row = |what: &str, unit, of: fn(&Round) -> f64| {
                Row::single(
                    &format!("{name}, {}: {what}", proxy.name),
                    median(rounds.iter().map(of)),
                    unit,
                    None,
                )
            };
            rows.push(row("rate", "/s", |round| round.rate.round()));
            rows.push(row("p99", "ms", |round| round.p99_ms));
            rows.push(row("CPU time per request", "µs", |round| round.cpu_us));
        }
        for ((peer, theirs), target) in proxies.iter().zip(&rounds).skip(1).zip(TARGETS) {
            let ratio = median(
                rounds[0]
                    .iter()
                    .zip(theirs)
                    .map(|(ours, theirs)| ours.rate / theirs.rate),
            );
            rows.push(Row::at_least(
                &format!("{name}: rate relative to {}", peer.name),
                ratio,
                "x",
                target,
            ));
        }
    }
    for proxy in proxies {
        let bytes = proxy
            .pids
            .iter()
            .map(|pid| pss_bytes(*pid))
            .sum::<anyhow::Result<u64>>()?;
        rows.push(Row::single(
            &format!("{}: PSS after the loads", proxy.name),
            bytes as f64 / 1e6,
            "MB",
            None,
        ));
    }
    Ok(rows)
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

async fn round(args: &Args, root: &Path, host: Ipv4Addr, proxy: &Proxy, load: usize) -> anyhow::Result<Round> {
    let ((_, scheme, flags), log) = (LOADS[load], root.join("requests.log"));
    let cpu = || {
        proxy
            .pids
            .iter()
            .map(|pid| cpu_time(*pid))
            .sum::<anyhow::Result<Duration>>()
    };
    let mut command = tokio::process::Command::new("h2load");
    command
        .args(flags)
        .arg(format!("-D{}", args.seconds))
        .arg(format!("--log-file={}", log.display()));
    command
        .arg(format!("--connect-to={host}:{}", proxy.ports[load]))
        .arg(format!("{scheme}://{SITE}/"));
    let before = cpu()?;
    run(command, DEADLINE + Duration::from_secs(args.seconds))
        .await
        .context("install nghttp2-client")?
        .ok()?;
    let (cpu, lines) = (cpu()? - before, std::fs::read_to_string(&log)?);
    std::fs::remove_file(log)?;
    // Each line has the start, the status and the duration in microseconds.
    let latency = |line: &str| {
        let mut fields = line.split('\t').skip(1);
        ensure!(fields.next() == Some("200"), "a request failed: {line}");
        Ok(Duration::from_micros(fields.next().context("no duration")?.parse()?))
    };
    let latencies: Samples = lines.lines().map(latency).collect::<anyhow::Result<_>>()?;
    let (count, p99) = (
        latencies.count() as f64,
        latencies.percentile(99).context("no request was answered")?,
    );
    Ok(Round {
        rate: count / args.seconds as f64,
        p99_ms: p99.as_secs_f64() * 1e3,
        cpu_us: cpu.as_secs_f64() * 1e6 / count,
    })
}
