//! `cargo xtask bench`: measurements on real processes, each beside what is promised.

mod api;
mod content;
mod control;
mod failover;
mod node;
mod report;
mod store;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use clap::{Subcommand, ValueEnum};

/// Arguments of `bench`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    what: What,
    /// The binary to measure; without it a release build is made first.
    #[arg(long, global = true, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Form of the result.
    #[arg(short, long, global = true, value_enum, default_value = "table")]
    output: Output,
}

#[derive(Subcommand)]
enum What {
    /// Start, join, loss of the leader, idleness: times, lost or doubled writes, memory, size of the binary.
    Failover(FailoverArgs),
    /// Lists, watches, writes, memory of the API.
    Api(ApiArgs),
    /// Controllers and scheduler: many pods on simulated nodes.
    Control(ControlArgs),
    /// Real pods on one host: start, memory, idleness, Services; beside containerd where that is installed.
    Node(NodeArgs),
    /// Throughput and latency between pods on two hosts, with and without --pod-encryption.
    Encryption,
    /// One image to many hosts over slow links, beside docker-registry.
    Content(content::Args),
    /// The store through etcd's API, beside etcd.
    Store(store::Args),
}

/// Arguments of `bench node`.
#[derive(clap::Args)]
pub struct NodeArgs {
    /// Services of three endpoints each.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(20..=20_000))]
    services: u32,
    /// Do not compare with containerd.
    #[arg(long)]
    no_containerd: bool,
}

/// Arguments of `bench control`.
#[derive(clap::Args)]
pub struct ControlArgs {
    /// Simulated nodes.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    nodes: u32,
    /// Pods.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=200_000))]
    pods: u32,
    /// Deployments that the pods are of.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    deployments: u32,
}

/// Arguments of `bench api`.
#[derive(clap::Args)]
pub struct ApiArgs {
    /// Pods of the measurement of memory.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(10_000..=1_000_000))]
    pods: u32,
    /// Watchers of one resource.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    watchers: u32,
    /// Seconds for which each load goes on.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Measure only these.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<api::Part>,
}

/// Arguments of `bench failover`.
#[derive(clap::Args)]
pub struct FailoverArgs {
    /// How often the leader is killed.
    #[arg(long, default_value_t = 30)]
    trials: usize,
    /// Writes a second while it is.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rate: u64,
    /// Seconds for which an idle cluster is watched.
    #[arg(long, default_value_t = 60)]
    idle_s: u64,
}

/// Form of the result.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    /// For people.
    Table,
    /// For programs.
    Json,
}

/// Measures and prints. Fails if a promise is not kept.
pub fn run(args: Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let binary = release(args.binary.as_deref())?;
    let report = match args.what {
        What::Failover(args) => runtime.block_on(failover::measure(&binary, &args)),
        What::Api(args) => runtime.block_on(api::measure(&binary, &args)),
        What::Control(args) => runtime.block_on(control::measure(&binary, &args)),
        What::Node(args) => node::measure(&binary, &args),
        What::Encryption => node::measure_encryption(&binary),
        What::Content(args) => runtime.block_on(content::measure(&binary, &args)),
        What::Store(args) => runtime.block_on(store::measure(&binary, &args)),
    }?;
    match args.output {
        Output::Table => print!("{report}"),
        Output::Json => println!("{}", serde_json::to_string_pretty(&report)?),
    }
    let missed = report.missed();
    ensure!(missed == 0, "{missed} of {} promises are not kept", report.rows.len());
    Ok(())
}

fn release(binary: Option<&Path>) -> anyhow::Result<PathBuf> {
    match binary {
        Some(path) => path
            .canonicalize()
            .with_context(|| format!("{} is not there", path.display())),
        None => build("release"),
    }
}

/// Builds the binary in a profile (`dev`, `release` or `dist`) and says where it is.
pub fn build(profile: &str) -> anyhow::Result<PathBuf> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let arguments = [
        "build",
        "-p",
        "engenho",
        "--bin",
        "engenho",
        "--profile",
        profile,
        "--message-format=json-render-diagnostics",
    ];
    let output = Command::new(cargo)
        .args(arguments)
        .current_dir(crate::workspace())
        .stderr(std::process::Stdio::inherit())
        .output()
        .context("starting cargo")?;
    ensure!(output.status.success(), "the binary cannot be built");
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>();
    messages
        .filter_map(Result::ok)
        .filter(|message| message["target"]["name"] == "engenho")
        .filter_map(|message| message["executable"].as_str().map(PathBuf::from))
        .last()
        .context("cargo does not say where the binary is")
}
