//! The generators and checks among the commands of `cargo xtask`. `xtask-lab` adds the commands that CI only lints.

pub mod binary;
pub mod diff;
mod forge;
mod golden;
pub mod record;
mod tidy;
pub mod upstream;
mod weight;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Developer commands for this workspace
#[derive(clap::Parser)]
pub enum Command {
    /// Generate the API catalog tables from Kubernetes reference data, or check that they are current
    Forge(forge::Args),
    /// Check repository rules that rustc and clippy do not enforce
    Tidy(tidy::Args),
    /// Print the machine code that each crate generates, and fail on growth that is not recorded
    Weight(weight::Args),
    /// Replay recorded API requests against a member and count the responses that differ
    Golden(golden::Args),
    /// Send the same requests to engenho and kube-apiserver, and compare the responses
    Diff(diff::Args),
}

/// Runs a command.
pub fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Forge(args) => forge::run(args),
        Command::Tidy(args) => tidy::run(args),
        Command::Weight(args) => weight::run(&args),
        Command::Golden(args) => golden::run(args),
        Command::Diff(args) => diff::run(args),
    }
}

/// Prints the error of a failed command, and returns the program's exit code.
pub fn exit_code(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the workspace root, independent of the current directory.
pub fn workspace() -> PathBuf {
    // Prefer the run-time value to the compile-time one, because several checkouts may share a target directory.
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let manifest = Path::new(&manifest);
    let root = manifest.ancestors().find(|folder| folder.join("Cargo.lock").exists());
    root.unwrap_or(manifest).to_owned()
}
