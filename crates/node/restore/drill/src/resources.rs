//! The memory and disk space that a drill may take without harm to production.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use foundation::failure::refused;
use foundation::human::bytes;
use foundation::input;
use serde_json::json;

use crate::plan::Plan;

/// Production keeps this much of the available memory, or a twentieth of all if that is more.
const MEMORY_RESERVE_BYTES: u64 = 256 << 20;
/// The free space that any disk keeps.
const DISK_RESERVE_BYTES: u64 = 1 << 30;
/// The share that production's disk keeps in addition, below which its kubelet removes images and evicts pods.
const EVICTION_PERCENT: u64 = 15;

/// The host's resources at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Resources {
    memory_total: u64,
    memory_available: u64,
    disk_available: u64,
    disk_reserve: u64,
}

fn meminfo_bytes(meminfo: &str, key: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(key))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

impl Resources {
    /// Measures the memory, and the disk of `scratch`. `data_dir` is that of this machine's member, if it has one.
    pub fn measure(scratch: &Path, data_dir: &Path) -> Result<Self> {
        let meminfo = input::read_to_string("/proc/meminfo", input::MIB)?;
        let memory = |key| meminfo_bytes(&meminfo, key).context("failed to parse /proc/meminfo");
        let disk = rustix::fs::statvfs(scratch);
        let disk = disk.with_context(|| format!("failed to use {}: set TMPDIR to a directory", scratch.display()))?;
        let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
        let paths = foundation::paths::Paths::new(data_dir);
        let is_shared = [&paths.images, &paths.kubelet]
            .iter()
            .any(|path| device(path) == device(scratch));
        let percent = if is_shared { EVICTION_PERCENT } else { 0 };
        Ok(Self {
            memory_total: memory("MemTotal:")?,
            memory_available: memory("MemAvailable:")?,
            disk_available: disk.f_bavail.saturating_mul(disk.f_frsize),
            disk_reserve: DISK_RESERVE_BYTES + disk.f_blocks.saturating_mul(disk.f_frsize) / 100 * percent,
        })
    }

    fn memory_reserve(&self) -> u64 {
        MEMORY_RESERVE_BYTES.max(self.memory_total / 20)
    }

    fn spare_memory(&self) -> u64 {
        self.memory_available.saturating_sub(self.memory_reserve())
    }

    /// Fails unless the plan fits.
    pub fn admit(&self, plan: &Plan) -> Result<()> {
        let spare_disk = self.disk_available.saturating_sub(self.disk_reserve);
        if plan.memory_bytes > self.spare_memory() {
            return Err(refused(format!(
                "the drill needs {} of memory, and this machine can spare {}: run it on a larger one, with --kit",
                bytes(plan.memory_bytes),
                bytes(self.spare_memory())
            )));
        }
        if plan.disk_bytes > spare_disk {
            return Err(refused(format!(
                "the drill needs {} of disk space, and only {} are free beyond a reserve of {}: set TMPDIR to a \
                 directory on another disk",
                bytes(plan.disk_bytes),
                bytes(spare_disk),
                bytes(self.disk_reserve)
            )));
        }
        Ok(())
    }

    /// Fails if a running drill must end, because it has reached production's reserves.
    pub fn check_reserves(&self) -> Result<()> {
        if self.disk_available < self.disk_reserve {
            return Err(refused(
                "stopped the drill, because its disk is getting full: set TMPDIR to a directory on another disk",
            ));
        }
        if self.memory_available < self.memory_reserve() / 2 {
            return Err(refused(
                "stopped the drill, because this machine is short of memory: run it on a larger one, with --kit",
            ));
        }
        Ok(())
    }

    /// Returns the drill's KubeletConfiguration. It limits the cgroup of all pods to the spare memory, so that the OOM
    /// killer stays within it. The disk is watched from outside.
    pub fn kubelet_config(&self) -> String {
        let reserved = self.memory_total.saturating_sub(self.spare_memory());
        let config = json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "systemReserved": {"memory": reserved.to_string()},
            "maxPods": 250,
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "1Mi", "nodefs.available": "256Mi", "imagefs.available": "256Mi"},
        });
        config.to_string()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::testing::{plan, pod};

    const GIB: u64 = 1 << 30;

    #[test]
    fn drill_leaves_the_reserves_to_production() {
        let host = Resources {
            memory_total: 20 * GIB,
            memory_available: 4 * GIB,
            disk_available: 30 * GIB,
            disk_reserve: 16 * GIB,
        };
        let requesting = |memory: &str| {
            let container = json!({"name": "a", "image": "nginx", "resources": {"requests": {"memory": memory}}});
            plan(&[pod("StatefulSet", "db", json!({"containers": [container]}))])
        };
        host.admit(&requesting("2Gi")).unwrap();
        assert!(host.admit(&requesting("3Gi")).is_err());
        let with_disk = |disk_available| Resources { disk_available, ..host };
        assert!(with_disk(17 * GIB).admit(&requesting("1Gi")).is_err());
        assert!(with_disk(17 * GIB).check_reserves().is_ok() && with_disk(15 * GIB).check_reserves().is_err());
        let config: Value = serde_json::from_str(&host.kubelet_config()).unwrap();
        assert_eq!(config["systemReserved"]["memory"], (17 * GIB).to_string());
    }
}
