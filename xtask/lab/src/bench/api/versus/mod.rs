//! `bench api --versus`: the same loads on engenho and on upstream's control plane, by turns.

pub(crate) mod fan_out;
pub(crate) mod loads;
mod meter;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use engenho_harness::{Access, Cluster};
use xtask::upstream::{self, Upstream};

use self::meter::{Figure, Meter, Metric};
use super::progress;
use crate::bench::report::{Report, Row};

/// Time between readiness and the first load, in which controllers finish starting.
const SETTLE: Duration = Duration::from_secs(15);

/// Target ratios of the rates on one member. Every other rate must be at least upstream's.
const TARGETS: [(&str, f64); 11] = [
    ("create ConfigMaps", 6.0),
    ("create pods", 6.0),
    ("create custom resources", 6.0),
    ("patch pods", 8.0),
    ("apply pods", 8.0),
    ("list in protobuf", 5.0),
    ("list as a Table", 5.0),
    ("list by label", 5.0),
    ("list by node", 3.0),
    ("write to 200 watchers", 5.0),
    ("write to 200 protobuf watchers", 5.0),
];

/// Arguments of `bench api --versus`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Compare with upstream's control plane instead of running the other benchmarks
    #[arg(long, requires = "kube_apiserver")]
    pub versus: bool,
    /// kube-apiserver 1.34 binary, with kube-controller-manager and kube-scheduler in its directory
    #[arg(long, value_name = "FILE", env = "ENGENHO_KUBE_APISERVER")]
    kube_apiserver: Option<PathBuf>,
    /// etcd binary for --versus; before 3.5.13, kube-apiserver cannot serve lists from its cache
    #[arg(long, value_name = "FILE", default_value = "etcd")]
    etcd: PathBuf,
    /// Cluster sizes for --versus
    #[arg(long, value_delimiter = ',', default_value = "1,3", value_parser = clap::value_parser!(u8).range(1..=5))]
    members: Vec<u8>,
    /// Runs of each side for --versus; the median is reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Program built from crates/node/tests/clients/go, to also measure a client-go informer
    #[arg(long, value_name = "FILE", requires = "versus")]
    go_clients: Option<PathBuf>,
    /// Directory of YAML or JSON files with one CRD each, to also measure a cluster that has them
    #[arg(long, value_name = "DIR", requires = "versus")]
    crds: Option<PathBuf>,
}

/// Runs both sides and reports how many times better engenho is.
pub(crate) async fn measure(binary: &Path, args: &Args) -> anyhow::Result<Report> {
    let kube_apiserver = args.kube_apiserver.as_deref().context("--kube-apiserver is missing")?;
    let inputs = loads::Inputs::read(args.go_clients.as_deref(), args.crds.as_deref())?;
    for (flag, is_given) in [
        ("--go-clients", args.go_clients.is_some()),
        ("--crds", args.crds.is_some()),
    ] {
        if !is_given {
            progress(&format!("skipping the loads that need {flag}"));
        }
    }
    let mut rows = Vec::new();
    for members in args.members.iter().copied().map(usize::from) {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for round in 1..=args.rounds {
            progress(&format!("round {round}, {members} members: engenho"));
            ours.extend(Box::pin(on_engenho(binary, members, &inputs)).await?);
            progress(&format!("round {round}, {members} members: upstream"));
            theirs.extend(Box::pin(on_upstream(kube_apiserver, &args.etcd, members, &inputs)).await?);
        }
        rows.extend(compare(members, &ours, &theirs));
    }
    Ok(Report::new(rows))
}

async fn on_engenho(binary: &Path, members: usize, inputs: &loads::Inputs) -> anyhow::Result<Vec<Figure>> {
    let mut cluster = Cluster::empty(binary)?;
    let tokens = format!(
        "--token-auth-file={}",
        upstream::write_token_file(cluster.root())?.display()
    );
    let started = Instant::now();
    for _ in 0..members {
        cluster
            .add(&[&tokens, "--no-discovery", "--kubernetes-version=1.34"])
            .await?;
    }
    let ready = started.elapsed();
    cluster.settled(Duration::from_secs(90)).await?;
    let first = &cluster.members[0];
    let client = first.api_as(Access::Token(upstream::TOKEN.to_owned()))?;
    let pids = cluster.members.iter().filter_map(|member| member.pid()).collect();
    let figures = run(Meter::new(client, pids).await?, ready, &first.kubeconfig(), inputs).await?;
    cluster.finish().await?;
    Ok(figures)
}

async fn on_upstream(
    kube_apiserver: &Path,
    etcd: &Path,
    members: usize,
    inputs: &loads::Inputs,
) -> anyhow::Result<Vec<Figure>> {
    let started = Instant::now();
    let mut upstream = Upstream::replicated(kube_apiserver, etcd, members).await?;
    let ready = started.elapsed();
    upstream.start_controllers(kube_apiserver)?;
    let meter = Meter::new(upstream.client.clone(), upstream.pids()).await?;
    let figures = run(meter, ready, &upstream.kubeconfig(), inputs).await?;
    upstream.stop().await?;
    Ok(figures)
}

async fn run(
    mut meter: Meter,
    ready: Duration,
    kubeconfig: &Path,
    inputs: &loads::Inputs,
) -> anyhow::Result<Vec<Figure>> {
    meter.record("start to ready", Metric::Time, ready.as_secs_f64());
    tokio::time::sleep(SETTLE).await;
    Box::pin(loads::run(&mut meter, kubeconfig, inputs)).await?;
    Ok(meter.figures)
}

/// Returns one row per load and metric, in the order of the loads.
fn compare(members: usize, ours: &[Figure], theirs: &[Figure]) -> Vec<Row> {
    let median = |figures: &[Figure], of: &Figure| {
        let same = figures
            .iter()
            .filter(|figure| (figure.load, figure.metric) == (of.load, of.metric));
        let mut values: Vec<f64> = same.map(|figure| figure.value).collect();
        values.sort_by(f64::total_cmp);
        f64::midpoint(values[(values.len() - 1) / 2], values[values.len() / 2])
    };
    let targets = BTreeMap::from(TARGETS);
    let mut seen = Vec::new();
    let mut rows = Vec::new();
    for figure in ours {
        if seen.contains(&(figure.load, figure.metric)) {
            continue;
        }
        seen.push((figure.load, figure.metric));
        let (a, b) = (median(ours, figure), median(theirs, figure));
        let what = format!("{members}: {}, {} {a:.1} / {b:.1}", figure.load, figure.metric.unit());
        let target = targets.get(figure.load).copied().filter(|_| members == 1);
        rows.push(match figure.metric {
            Metric::Rate => Row::at_least(&what, a / b, "x", target.unwrap_or(1.0)),
            _ => Row::single(&what, b / a.max(f64::EPSILON), "x", None),
        });
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_are_compared_so_that_higher_is_better() {
        let figures = |rates: &[f64], p99: f64| -> Vec<Figure> {
            let figure = |metric, value| Figure {
                load: "list by node",
                metric,
                value,
            };
            rates
                .iter()
                .flat_map(|rate| [figure(Metric::Rate, *rate), figure(Metric::P99, p99)])
                .collect()
        };
        let (ours, theirs) = (figures(&[900.0, 20.0, 10.0], 2.0), figures(&[8.0, 12.0], 8.0));
        let summary = |members| Vec::from_iter(compare(members, &ours, &theirs).iter().map(|row| (row.max, row.kept)));
        assert_eq!(summary(1), [(2.0, false), (4.0, true)]);
        assert_eq!(summary(3), [(2.0, true), (4.0, true)]);
    }
}
