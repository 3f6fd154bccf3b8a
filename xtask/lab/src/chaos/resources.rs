//! The members' memory, descriptors, mounts and temporary files.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};

use super::world::{World, until};

const MIB: u64 = 1 << 20;
/// Highest resident set of a member at any time. An unoptimised build needs about 250 MiB when idle.
const PEAK_BYTES_MAX: u64 = 700 * MIB;
/// Allowed growth of a member's anonymous memory. Caches, the store's history and the allocator keep some.
const GROWTH_BYTES_MAX: u64 = 150 * MIB;
/// Allowed growth of a member's descriptors. Their number depends on its role, its pods and its store's files.
const GROWTH_DESCRIPTORS_MAX: usize = 40;
const TEMPORARY_EXTENSIONS: [&str; 5] = ["tmp", "part", "partial", "new", "temp"];

/// The use of resources. Roles and pods move, so it has the maximum or the sum over all machines.
pub(crate) struct Usage {
    anonymous_bytes: u64,
    descriptors: usize,
    mounts: Vec<String>,
    temporary_files: Vec<PathBuf>,
}

impl Usage {
    /// Measures the running members.
    pub(crate) fn of(world: &World) -> anyhow::Result<Self> {
        let mut usage = Self {
            anonymous_bytes: 0,
            descriptors: 0,
            mounts: Vec::new(),
            temporary_files: Vec::new(),
        };
        for machine in &world.machines {
            let pid = machine.member.pid().context("a member is not running")?;
            let anonymous = engenho_harness::status_bytes(pid, "status", "RssAnon:")?;
            usage.anonymous_bytes = usage.anonymous_bytes.max(anonymous);
            usage.descriptors = usage.descriptors.max(fs::read_dir(format!("/proc/{pid}/fd"))?.count());
            usage.mounts.extend(machine.mounts()?);
            let is_temporary = |path: &PathBuf| {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let mut parts = name.split('.').skip(1);
                path.starts_with(machine.member.data_dir())
                    && (name.starts_with(".tmp") || parts.any(|part| TEMPORARY_EXTENSIONS.contains(&part)))
            };
            usage
                .temporary_files
                .extend(machine.disk.files().into_iter().filter(is_temporary));
        }
        Ok(usage)
    }
}

/// Fails if a member's memory has ever been over the limit since it started.
pub(crate) fn peaks_are_bounded(world: &World) -> anyhow::Result<()> {
    for (_, machine) in world.healthy() {
        let pid = machine.member.pid().context("a member is not running")?;
        let peak = engenho_harness::status_bytes(pid, "status", "VmHWM:")?;
        ensure!(
            peak <= PEAK_BYTES_MAX,
            "memory is not bounded: {} used {} MiB",
            machine.name(),
            peak / MIB
        );
    }
    Ok(())
}

/// Waits until the usage is back at the level that the same workloads had before the first step.
pub(crate) async fn return_to(world: &World, baseline: &Usage) -> anyhow::Result<()> {
    until("resources return to their level", async || {
        let now = Usage::of(world)?;
        let (memory, before) = (now.anonymous_bytes, baseline.anonymous_bytes);
        ensure!(
            memory <= before + GROWTH_BYTES_MAX,
            "memory grew from {} to {} MiB",
            before / MIB,
            memory / MIB
        );
        let (descriptors, before) = (now.descriptors, baseline.descriptors);
        ensure!(
            descriptors <= before + GROWTH_DESCRIPTORS_MAX,
            "descriptors grew from {before} to {descriptors}"
        );
        let before = baseline.mounts.len();
        ensure!(
            now.mounts.len() <= before,
            "there were {before} mounts, and now these: {:#?}",
            now.mounts
        );
        ensure!(
            now.temporary_files.is_empty(),
            "temporary files are left: {:?}",
            now.temporary_files
        );
        Ok(())
    })
    .await
}
