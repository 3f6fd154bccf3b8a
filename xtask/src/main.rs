//! Developer commands: `cargo xtask <command>`.

mod bench;
mod conformance;
mod diff;
mod dist;
mod forge;
mod forge_protobuf;
mod golden;
mod netns;
mod tidy;
mod upstream;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};

// What the loads of benchmarks cost is taken from the servers that they measure.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Developer commands of this workspace")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Generate the tables of the catalog from Kubernetes reference data, or check that they are current.
    Forge(forge::Args),
    /// Generate the table of protobuf messages from Kubernetes' definitions, or check that it is current.
    ForgeProtobuf(forge_protobuf::Args),
    /// Check the rules of the tree that compiler and clippy don't know.
    Tidy(tidy::Args),
    /// Run upstream's e2e suite against three members in namespaces.
    Conformance(conformance::Args),
    /// Measure real processes and compare with what is promised.
    Bench(bench::Args),
    /// Replay recorded API requests against a member and count the answers that differ.
    Golden(golden::Args),
    /// Send the same requests to engenho and to kube-apiserver, and compare the responses.
    Diff(diff::Args),
    /// Build a tarball and a Debian package.
    Dist(dist::Args),
    /// Hosts in network namespaces, with a member and pods on each: to try things by hand.
    Netns(netns::Args),
}

fn main() -> ExitCode {
    let done = match Cli::parse().command {
        Command::Forge(args) => forge::run(args),
        Command::ForgeProtobuf(args) => forge_protobuf::run(args),
        Command::Tidy(args) => tidy::run(args),
        Command::Conformance(args) => conformance::run(args),
        Command::Bench(args) => bench::run(args),
        Command::Golden(args) => golden::run(args),
        Command::Diff(args) => diff::run(args),
        Command::Dist(args) => dist::run(args),
        Command::Netns(args) => netns::run(args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Root of the workspace, wherever the command is started.
fn workspace() -> PathBuf {
    // As cargo says now, not as it was when this was compiled: several checkouts may share one target directory.
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let manifest = Path::new(&manifest);
    manifest.parent().unwrap_or(manifest).to_owned()
}
