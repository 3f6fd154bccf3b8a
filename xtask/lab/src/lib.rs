//! The commands of `cargo xtask` that run clusters or build releases: benchmarks, chaos and other projects' suites.
//!
//! Without the feature `program`, this library exports nothing. A build of the workspace then checks and lints it, but
//! generates no code for it.

mod addons;
mod bench;
mod chaos;
mod conformance;
mod critest;
mod dist;
mod gateway_conformance;
mod host_programs;
mod machine;
mod netns;
mod robustness;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(bin_name = "cargo xtask", about = "Developer commands for this workspace")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Check(xtask::Command),
    /// Run the upstream Kubernetes e2e suite against three members in Linux namespaces
    Conformance(conformance::Args),
    /// Run Gateway API's conformance suite against three members in Linux namespaces
    GatewayConformance(gateway_conformance::Args),
    /// Install real add-ons on three members, check that they work across a failover, and judge the logs
    Addons(addons::Args),
    /// Run critest against the embedded runtime and containerd, and compare the results
    Critest(critest::Args),
    /// Run seeded operator actions, tenant actions and faults against members with pods and data
    Chaos(chaos::Args),
    /// Run etcd's robustness checker against three members while their leaders are killed and partitioned
    Robustness(robustness::Args),
    /// Benchmark real processes and compare the results with their targets
    Bench(bench::Args),
    /// Build, merge or sign a release
    Dist(dist::Args),
    /// Manage a local multi-host cluster in network namespaces, for manual testing
    Netns(netns::Args),
    /// Serve the disk of a machine in `chaos` or `bench faults`
    #[command(hide = true)]
    Device(machine::device::Args),
}

/// Runs the command on the command line.
#[cfg(feature = "program")]
pub fn main() -> std::process::ExitCode {
    xtask::exit_code(run())
}

#[cfg_attr(not(feature = "program"), allow(dead_code))]
fn run() -> anyhow::Result<()> {
    match Cli::parse().command {
        Command::Check(command) => xtask::run(command),
        Command::Conformance(args) => conformance::run(args),
        Command::GatewayConformance(args) => gateway_conformance::run(&args),
        Command::Addons(args) => addons::run(&args),
        Command::Critest(args) => critest::run(&args),
        Command::Chaos(args) => chaos::run(&args),
        Command::Robustness(args) => robustness::run(&args),
        Command::Bench(args) => bench::run(args),
        Command::Dist(args) => dist::run(args),
        Command::Netns(args) => netns::run(args),
        Command::Device(args) => machine::device::serve(&args),
    }
}
