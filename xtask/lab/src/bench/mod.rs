//! `cargo xtask bench`: benchmarks of real processes, compared with their targets.

mod api;
mod content;
mod control;
mod deadlines;
mod envtest;
mod failover;
mod faults;
mod gateway;
mod gossip;
mod instructions;
mod node;
mod report;
mod store;

use std::path::PathBuf;

use anyhow::ensure;
use clap::{Subcommand, ValueEnum};

/// Arguments of `bench`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    benchmark: Benchmark,
    /// engenho binary to benchmark [default: build with the `release` profile]
    #[arg(long, global = true, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value = "table")]
    output: Output,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Measure startup, join and failover times, lost or duplicated writes, idle memory and binary size
    Failover(FailoverArgs),
    /// Measure how long clients fail and how soon the cluster reacts, for each fault of a machine, disk or network
    Faults(faults::Args),
    /// Measure idle CPU, traffic and failure detection at several cluster sizes
    Gossip(gossip::Args),
    /// Measure API server lists, watches, writes and memory
    Api(ApiArgs),
    /// Count the instructions of the main paths with valgrind; compare with their record
    Instructions(instructions::Args),
    /// Run operators' test programs on `engenho envtest` and on upstream's assets; compare results and times
    Envtest(envtest::Args),
    /// Measure the controllers and scheduler with many pods on fake nodes
    Control(ControlArgs),
    /// Measure pod startup, memory, idle CPU and Services on one host; compare with containerd if installed
    Node(NodeArgs),
    /// Run a member, its gateway and 20 pods in little memory through a failover and an upgrade; measure idle writes
    Small(SmallArgs),
    /// Measure pod-to-pod throughput and latency across two hosts, with and without --pod-encryption
    Encryption,
    /// Measure the time to refuse a start or a write, to stop, to delete abusive pods and to leave a dead host
    Deadlines,
    /// Measure image distribution to many hosts over slow links; compare with docker-registry
    Content(content::Args),
    /// Measure the gateway's throughput, memory and route changes; compare with nginx and Traefik
    Gateway(gateway::Args),
    /// Measure the store through the etcd API; compare with etcd
    Store(store::Args),
    /// Measure fio, pgbench, memory, failover and resync on volumes; compare with a plain directory
    Volumes(VolumesArgs),
    /// Measure volume backups and restores, with a directory and a distant S3 server; compare with restic
    Backups(BackupsArgs),
    /// Measure the time from an empty machine to a wiki with 1 GiB in PostgreSQL, restored from a distant S3 server
    Recovery(RecoveryArgs),
}

/// Arguments of `bench recovery`.
#[derive(clap::Args)]
pub(crate) struct RecoveryArgs {
    /// rclone binary, which is the S3 server
    #[arg(long, value_name = "FILE")]
    rclone: PathBuf,
    #[command(flatten)]
    programs: crate::host_programs::HostPrograms,
}

/// Arguments of `bench backups`.
#[derive(clap::Args)]
pub(crate) struct BackupsArgs {
    /// restic binary to compare with
    #[arg(long, value_name = "FILE")]
    restic: PathBuf,
    /// rclone binary, which is the S3 server
    #[arg(long, value_name = "FILE")]
    rclone: PathBuf,
    /// Number of times that each program makes and restores each backup
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    #[command(flatten)]
    programs: crate::host_programs::HostPrograms,
}

/// Arguments of `bench volumes`.
#[derive(clap::Args)]
pub(crate) struct VolumesArgs {
    /// Duration of pgbench, and time limit of the random reads, in seconds
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// Size of the file of the scattered writes in GiB; the disk must have that much free space
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    scattered_gib: u32,
    /// Number of volumes on one member in the memory measurement
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(2..=100))]
    volumes: u32,
    /// Number of failovers
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    trials: u32,
    #[command(flatten)]
    programs: crate::host_programs::HostPrograms,
}

/// Arguments of `bench small`.
#[derive(clap::Args)]
pub(crate) struct SmallArgs {
    /// Duration without the failover and the upgrade, in seconds; the last quarter is idle
    #[arg(long, default_value_t = 3_600, value_parser = clap::value_parser!(u64).range(4..=604_800))]
    seconds: u64,
    /// Memory limit of the member, its helpers and its pods together, in MB
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(16..=1_000_000))]
    memory_mb: u64,
}

/// Arguments of `bench node`.
#[derive(clap::Args)]
pub(crate) struct NodeArgs {
    /// Number of Services, each with three endpoints
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(20..=20_000))]
    services: u32,
    /// Skip the comparison with containerd
    #[arg(long)]
    no_containerd: bool,
}

/// Arguments of `bench control`.
#[derive(clap::Args)]
pub(crate) struct ControlArgs {
    /// Number of fake nodes
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    nodes: u32,
    /// Total number of pods
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=200_000))]
    pods: u32,
    /// Number of Deployments that the pods are divided among
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    deployments: u32,
}

/// Arguments of `bench api`.
#[derive(clap::Args)]
pub(crate) struct ApiArgs {
    /// Number of pods in the memory measurement
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(10_000..=1_000_000))]
    pods: u32,
    /// Number of watchers of one resource
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    watchers: u32,
    /// Duration of each load, in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Run only these benchmarks
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<api::Part>,
    #[command(flatten)]
    versus: api::versus::Args,
}

/// Arguments of `bench failover`.
#[derive(clap::Args)]
pub(crate) struct FailoverArgs {
    /// Number of times to kill the leader
    #[arg(long, default_value_t = 30)]
    trials: usize,
    /// Writes per second during the trials
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rate: u64,
    /// Time to observe the idle cluster, in seconds
    #[arg(long, default_value_t = 60)]
    idle_s: u64,
    /// Suspend the leader instead of killing it, as if its machine had lost power
    #[arg(long)]
    silent: bool,
}

/// Output format
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Human-readable table
    Table,
    /// Machine-readable JSON
    Json,
}

/// Runs the selected benchmark and prints its report. Fails if a target is missed.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let binary = xtask::binary::given_or_built(args.binary.as_deref(), "release")?;
    let report = match args.benchmark {
        Benchmark::Failover(args) => runtime.block_on(failover::measure(&binary, &args)),
        Benchmark::Faults(faults) => return faults::run(&binary, &faults, args.output),
        Benchmark::Gossip(args) => runtime.block_on(gossip::measure(&binary, &args)),
        Benchmark::Api(args) => runtime.block_on(api::measure(&binary, &args)),
        Benchmark::Instructions(args) => runtime.block_on(instructions::measure(&binary, &args)),
        Benchmark::Envtest(args) => runtime.block_on(envtest::measure(&binary, &args)),
        Benchmark::Control(args) => runtime.block_on(control::measure(&binary, &args)),
        Benchmark::Node(args) => node::measure(&binary, &args),
        Benchmark::Small(args) => node::measure_small(&binary, &args),
        Benchmark::Encryption => node::measure_encryption(&binary),
        Benchmark::Deadlines => deadlines::measure(&runtime, &binary),
        Benchmark::Content(args) => runtime.block_on(content::measure(&binary, &args)),
        Benchmark::Gateway(args) => gateway::measure(&binary, &args),
        Benchmark::Store(args) => runtime.block_on(store::measure(&binary, &args)),
        Benchmark::Volumes(args) => node::measure_volumes(&binary, &args),
        Benchmark::Backups(args) => node::measure_backups(&binary, &args),
        Benchmark::Recovery(args) => node::measure_recovery(&binary, &args),
    }?;
    match args.output {
        Output::Table => print!("{report}"),
        Output::Json => println!("{}", serde_json::to_string_pretty(&report)?),
    }
    let missed = report.missed();
    ensure!(
        missed == 0,
        "{missed} of {} benchmark results missed their target",
        report.rows.len()
    );
    Ok(())
}
