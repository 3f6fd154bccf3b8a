//! The engenho binary that a command runs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

/// Returns the absolute path of `given`. Without one, builds the binary with `profile`, such as `dev` or `release`.
pub fn given_or_built(given: Option<&Path>, profile: &str) -> anyhow::Result<PathBuf> {
    match given {
        Some(path) => existing(path),
        None => {
            let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
            build(Command::new(cargo), profile, &[])
        }
    }
}

/// Returns the absolute path of a file that must exist.
pub fn existing(path: &Path) -> anyhow::Result<PathBuf> {
    path.canonicalize()
        .with_context(|| format!("failed to find {}", path.display()))
}

/// Builds the binary with a prepared command and further flags for cargo, and returns its path.
pub fn build(mut cargo: Command, profile: &str, flags: &[String]) -> anyhow::Result<PathBuf> {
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
    let output = cargo
        .args(arguments)
        .args(flags)
        .current_dir(crate::workspace())
        .stderr(std::process::Stdio::inherit())
        .output()
        .context("failed to start cargo")?;
    ensure!(output.status.success(), "failed to build engenho");
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>();
    messages
        .filter_map(Result::ok)
        .filter(|message| message["target"]["name"] == "engenho")
        .filter_map(|message| message["executable"].as_str().map(PathBuf::from))
        .last()
        .context("cargo did not report the path of the engenho binary")
}
