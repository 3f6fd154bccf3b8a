//! Developer commands: `cargo xtask <command>`.

mod addons;
mod bench;
mod chaos;
mod conformance;
mod critest;
mod diff;
mod dist;
mod forge;
mod forge_protobuf;
mod gateway_conformance;
mod golden;
mod host_programs;
mod machine;
mod netns;
mod record;
mod robustness;
mod tidy;
mod upstream;
mod weight;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};

// Load generators share the CPUs with the servers under test, so they use a fast allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Developer commands for this workspace")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Generate the API catalog tables from Kubernetes reference data, or check that they are current
    Forge(forge::Args),
    /// Generate the protobuf message table from the Kubernetes .proto files, or check that it is current
    ForgeProtobuf(forge_protobuf::Args),
    /// Check repository rules that rustc and clippy do not enforce
    Tidy(tidy::Args),
    /// Print the machine code that each crate generates, and fail on growth that is not recorded
    Weight(weight::Args),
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
    /// Replay recorded API requests against a member and count the responses that differ
    Golden(golden::Args),
    /// Send the same requests to engenho and kube-apiserver, and compare the responses
    Diff(diff::Args),
    /// Build, merge or sign a release
    Dist(dist::Args),
    /// Manage a local multi-host cluster in network namespaces, for manual testing
    Netns(netns::Args),
    /// Serve the disk of a machine in `chaos` or `bench faults`
    #[command(hide = true)]
    Device(machine::device::Args),
}

fn main() -> ExitCode {
    let done = match Cli::parse().command {
        Command::Forge(args) => forge::run(args),
        Command::ForgeProtobuf(args) => forge_protobuf::run(args),
        Command::Tidy(args) => tidy::run(args),
        Command::Weight(args) => weight::run(&args),
        Command::Conformance(args) => conformance::run(args),
        Command::GatewayConformance(args) => gateway_conformance::run(&args),
        Command::Addons(args) => addons::run(&args),
        Command::Critest(args) => critest::run(&args),
        Command::Chaos(args) => chaos::run(&args),
        Command::Robustness(args) => robustness::run(&args),
        Command::Bench(args) => bench::run(args),
        Command::Golden(args) => golden::run(args),
        Command::Diff(args) => diff::run(args),
        Command::Dist(args) => dist::run(args),
        Command::Netns(args) => netns::run(args),
        Command::Device(args) => machine::device::serve(&args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the workspace root, independent of the current directory.
fn workspace() -> PathBuf {
    // Prefer the run-time value to the compile-time one, because several checkouts may share a target directory.
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let manifest = Path::new(&manifest);
    manifest.parent().unwrap_or(manifest).to_owned()
}
