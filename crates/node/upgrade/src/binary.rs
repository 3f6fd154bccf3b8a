//! Inspection of an engenho binary: hash, architecture and version.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use revoada_core::Hash32;
use revoada_core::format::{self, Levels};
use serde::{Deserialize, Serialize};

/// Path of the running binary, valid even after its file was replaced.
pub(super) const RUNNING: &str = "/proc/self/exe";

/// Deadline for a binary to print its version.
const VERSION_DEADLINE: Duration = Duration::from_secs(30);

/// Maximum size of the version output.
const VERSION_BYTES_MAX: u64 = 4096;

/// The output of `engenho version -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Release {
    /// Version of engenho.
    pub version: String,
    /// Commit that the binary was built from.
    #[serde(default)]
    pub commit: String,
    /// Kubernetes version of a new cluster.
    pub kubernetes: String,
    /// Supported format levels.
    #[serde(default)]
    pub format_levels: Levels,
}

impl Release {
    /// Returns the release of this build. Only the `engenho` crate has `commit`, so that a new commit rebuilds no other
    /// crate.
    pub fn own(commit: &str) -> Self {
        Self {
            version: engenho_host::VERSION.to_owned(),
            commit: commit.to_owned(),
            kubernetes: engenho_member::KUBERNETES_VERSION.to_owned(),
            format_levels: format::SUPPORTED,
        }
    }

    /// Runs the binary at `path` and checks that it supports `level` and Kubernetes 1.`minor`. Errors refer to the
    /// binary as `name`.
    pub(super) async fn check(path: &Path, name: &str, level: u32, minor: u32) -> Result<Self> {
        let printed = tokio::time::timeout(VERSION_DEADLINE, print_version(path)).await;
        let printed = printed.with_context(|| format!("{name} did not print its version: give an engenho binary"))?;
        let printed =
            printed.with_context(|| format!("{name} does not run on this machine: give a binary built for it"))?;
        let Ok(release) = serde_json::from_slice::<Self>(&printed) else {
            bail!("{name} printed invalid output for `version -o json`: give an engenho binary");
        };
        ensure!(
            format::has_base(release.format_levels.max),
            "{name} is engenho {}, and this release runs beside 0.4.0 and later only: give a later one; to upgrade an \
             older cluster, {}",
            release.version,
            format::UPGRADE_PATHS
        );
        ensure!(
            release.format_levels.contains(level),
            "{name} is engenho {} and supports format {}, but this upgrade needs level {level}: use a version that \
             supports it",
            release.version,
            release.format_levels
        );
        ensure!(
            serves(&printed, minor),
            "{name} is engenho {} and does not serve the cluster's Kubernetes 1.{minor}: use a version that does",
            release.version
        );
        Ok(release)
    }
}

/// Returns whether the binary with this version output serves Kubernetes 1.`minor`.
fn serves(printed: &[u8], minor: u32) -> bool {
    let printed: serde_json::Value = serde_json::from_slice(printed).unwrap_or_default();
    let versions = printed["kubernetesVersions"].as_array();
    versions.is_some_and(|versions| versions.contains(&format!("1.{minor}").into()))
}

async fn print_version(path: &Path) -> std::io::Result<Vec<u8>> {
    use tokio::io::AsyncReadExt as _;
    let mut command = tokio::process::Command::new(path);
    command.args(["version", "-o", "json"]).env_clear().kill_on_drop(true);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut child = loop {
        match command.spawn() {
            // ETXTBSY: a process forked while the file was being written briefly keeps it open.
            Err(error) if error.kind() == std::io::ErrorKind::ExecutableFileBusy => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            spawned => break spawned?,
        }
    };
    let mut printed = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(VERSION_BYTES_MAX).read_to_end(&mut printed).await?;
    }
    Ok(printed)
}

/// Returns the BLAKE3 hash of a file.
pub(super) async fn hash(path: &Path) -> Result<Hash32> {
    let path = path.to_owned();
    let hash = move || {
        anyhow::Ok(Hash32(
            blake3::Hasher::new()
                .update_reader(std::fs::File::open(path)?)?
                .finalize()
                .into(),
        ))
    };
    tokio::task::spawn_blocking(hash).await?
}

/// Returns the architecture of an ELF executable, as Kubernetes names it.
pub(super) fn architecture(path: &Path) -> Result<&'static str> {
    let not_binary = || {
        format!(
            "{} is not a Linux executable: give the unpacked engenho binary",
            path.display()
        )
    };
    let metadata = path
        .metadata()
        .with_context(|| format!("failed to open {}: check its path", path.display()))?;
    ensure!(metadata.is_file(), not_binary());
    let mut header = [0; 20];
    std::fs::File::open(path)?
        .read_exact(&mut header)
        .ok()
        .with_context(not_binary)?;
    elf_architecture(&header).with_context(not_binary)
}

fn elf_architecture(header: &[u8; 20]) -> Option<&'static str> {
    let machine = match header.strip_prefix(b"\x7fELF")?[1] {
        2 => u16::from_be_bytes([header[18], header[19]]),
        _ => u16::from_le_bytes([header[18], header[19]]),
    };
    Some(match machine {
        3 => "386",
        21 => "ppc64le",
        22 => "s390x",
        40 => "arm",
        62 => "amd64",
        183 => "arm64",
        243 => "riscv64",
        _ => "an unknown architecture",
    })
}

/// Returns the path that this process was started from. The file there may have been replaced since.
pub fn installed_path() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let replaced = path.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
    Ok(replaced.map_or_else(|| path.clone(), PathBuf::from))
}

/// Returns the path at which an upgrade keeps the binary that it replaces.
pub(super) fn previous_path(installed: &Path) -> PathBuf {
    installed.with_added_extension("previous")
}

/// Returns whether this process may replace its binary.
pub fn is_replaceable() -> bool {
    let is_writable = |dir: &Path| rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok();
    installed_path().is_ok_and(|path| path.parent().is_some_and(is_writable))
}
