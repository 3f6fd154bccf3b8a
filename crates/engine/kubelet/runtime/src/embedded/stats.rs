//! CRI container and sandbox stats: CPU, memory, writable layer and network usage.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_cri::{RuntimeError, v1};
use foundation::tree;
use parking_lot::Mutex;

use super::state::{self, Container, Sandbox, pod_cgroup};
use super::{Embedded, blocking};
use crate::cgroup::stats::{self, Memory, Usage};
use crate::namespaces;

/// Minimum interval over which CPU usage is averaged.
const CPU_PERIOD_MIN: Duration = Duration::from_secs(1);

/// A disk usage scan is repeated only after this multiple of its duration, so that scanning takes at most 2 % of the
/// time.
const COUNT_REST: u32 = 50;

/// A pod's default network interface.
const MAIN_INTERFACE: &str = "eth0";

/// Previous samples, used to compute rates and to cache disk usage.
#[derive(Default)]
pub(super) struct Samples {
    cpu: Mutex<CpuSamples>,
    written: Mutex<DiskUsage>,
}

#[derive(Clone, Copy, Default)]
struct CpuSamples {
    last: Option<(Instant, u64)>,
    /// Last computed rate, in nanocores.
    rate: Option<u64>,
}

/// Disk usage of a container's writable layer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DiskUsage {
    pub(super) bytes: u64,
    pub(super) inodes: u64,
    /// Earliest time of the next scan.
    next: Option<Instant>,
}

impl Samples {
    /// Returns the CPU rate in nanocores since the last sample that is old enough.
    fn rate(&self, nanos: u64) -> Option<u64> {
        let mut samples = self.cpu.lock();
        *samples = samples.add(Instant::now(), nanos);
        samples.rate
    }

    fn written(&self, dir: &Path) -> DiskUsage {
        let mut written = self.written.lock();
        if written.next.is_none_or(|next| next <= Instant::now()) {
            let began = Instant::now();
            let tree::Usage { bytes, inodes } = tree::estimate(dir, &mut || true);
            let next = Some(Instant::now() + began.elapsed() * COUNT_REST);
            *written = DiskUsage { bytes, inodes, next };
        }
        *written
    }
}

impl CpuSamples {
    fn add(self, now: Instant, nanos: u64) -> CpuSamples {
        let last = Some((now, nanos));
        match self.last {
            Some((before, _)) if now.duration_since(before) < CPU_PERIOD_MIN => self,
            Some((before, used)) => {
                let period = now.duration_since(before).as_nanos();
                let rate = u128::from(nanos.saturating_sub(used)) * 1_000_000_000 / period;
                CpuSamples {
                    last,
                    rate: u64::try_from(rate).ok(),
                }
            }
            None => CpuSamples { last, rate: None },
        }
    }
}

fn value(value: u64) -> Option<v1::UInt64Value> {
    Some(v1::UInt64Value { value })
}

fn cpu(usage: &Usage, rate: Option<u64>) -> Option<v1::CpuUsage> {
    Some(v1::CpuUsage {
        timestamp: state::now(),
        usage_core_nano_seconds: value(usage.cpu_nanos?),
        usage_nano_cores: rate.and_then(value),
        psi: usage.cpu_pressure,
    })
}

fn memory(usage: &Usage) -> Option<v1::MemoryUsage> {
    let memory = usage.memory.as_ref()?;
    Some(v1::MemoryUsage {
        timestamp: state::now(),
        working_set_bytes: value(memory.working_set),
        available_bytes: memory.available.and_then(value),
        usage_bytes: value(memory.usage),
        rss_bytes: value(memory.rss),
        page_faults: value(memory.page_faults),
        major_page_faults: value(memory.major_page_faults),
        psi: usage.memory_pressure,
    })
}

fn swap(memory: &Memory) -> Option<v1::SwapUsage> {
    Some(v1::SwapUsage {
        timestamp: state::now(),
        swap_available_bytes: memory.swap_available.and_then(value),
        swap_usage_bytes: value(memory.swap?),
    })
}

fn io_pressure(usage: &Usage) -> Option<v1::IoUsage> {
    let psi = usage.io_pressure?;
    Some(v1::IoUsage {
        timestamp: state::now(),
        psi: Some(psi),
    })
}

impl Embedded {
    fn usage(&self, container: &Container) -> v1::ContainerStats {
        let record = container.record.lock().clone();
        let status = record.status.unwrap_or_default();
        let usage = match container.pid() {
            Some(_) => stats::read(&self.0.cgroups, &record.group),
            None => Usage::default(),
        };
        let written = container.samples.written(&container.dirs.upper());
        v1::ContainerStats {
            attributes: Some(v1::ContainerAttributes {
                id: container.id.clone(),
                metadata: status.metadata,
                labels: status.labels,
                annotations: status.annotations,
            }),
            cpu: cpu(&usage, usage.cpu_nanos.and_then(|nanos| container.samples.rate(nanos))),
            memory: memory(&usage),
            writable_layer: Some(v1::FilesystemUsage {
                timestamp: state::now(),
                fs_id: Some(v1::FilesystemIdentifier {
                    mountpoint: self.0.layout.containers().to_string_lossy().into_owned(),
                }),
                used_bytes: value(written.bytes),
                inodes_used: value(written.inodes),
            }),
            swap: usage.memory.as_ref().and_then(swap),
            io: io_pressure(&usage),
        }
    }

    pub(super) async fn usage_of_containers(
        &self,
        containers: Vec<Arc<Container>>,
    ) -> Result<Vec<v1::ContainerStats>, RuntimeError> {
        let runtime = self.clone();
        blocking(move || Ok(containers.iter().map(|container| runtime.usage(container)).collect())).await
    }

    pub(super) async fn usage_of_sandboxes(
        &self,
        sandboxes: Vec<Arc<Sandbox>>,
    ) -> Result<Vec<v1::PodSandboxStats>, RuntimeError> {
        let runtime = self.clone();
        blocking(move || Ok(sandboxes.iter().map(|sandbox| runtime.usage_of_pod(sandbox)).collect())).await
    }

    /// Returns the writable layer usage of containers.
    pub(super) async fn written_by(&self, containers: Vec<Arc<Container>>) -> Result<Vec<DiskUsage>, RuntimeError> {
        let count = |container: &Arc<Container>| container.samples.written(&container.dirs.upper());
        blocking(move || Ok(containers.iter().map(count).collect())).await
    }

    fn usage_of_pod(&self, sandbox: &Sandbox) -> v1::PodSandboxStats {
        let config = sandbox.config();
        // Pods without a `cgroup_parent` share one cgroup, so they have no per-pod usage.
        let own = config
            .linux
            .as_ref()
            .is_some_and(|linux| !linux.cgroup_parent.is_empty());
        let usage = match own {
            true => stats::read(&self.0.cgroups, &pod_cgroup(&config, &self.0.options.cgroup)),
            false => Usage::default(),
        };
        v1::PodSandboxStats {
            attributes: Some(v1::PodSandboxAttributes {
                id: sandbox.id.clone(),
                metadata: config.metadata,
                labels: config.labels,
                annotations: config.annotations,
            }),
            linux: Some(v1::LinuxPodSandboxStats {
                cpu: cpu(&usage, usage.cpu_nanos.and_then(|nanos| sandbox.samples.rate(nanos))),
                memory: memory(&usage),
                network: network(&sandbox.dirs.namespace("network")),
                process: usage.processes.map(|count| v1::ProcessUsage {
                    timestamp: state::now(),
                    process_count: value(count),
                }),
                // Container stats are omitted because each reads several files; use ListContainerStats.
                containers: Vec::new(),
                io: io_pressure(&usage),
            }),
            windows: None,
        }
    }
}

/// Returns the interface counters of a pod with its own network namespace.
fn network(namespace: &Path) -> Option<v1::NetworkUsage> {
    if !namespace.exists() {
        return None;
    }
    let files: [PathBuf; 1] = [namespace.to_owned()];
    let table = namespaces::enter(&files, || fs::read_to_string("/proc/thread-self/net/dev")).ok()?;
    let mut interfaces = interfaces(&table);
    let main = interfaces.iter().position(|interface| interface.name == MAIN_INTERFACE);
    Some(v1::NetworkUsage {
        timestamp: state::now(),
        default_interface: main.map(|main| interfaces.remove(main)),
        interfaces,
    })
}

/// Parses `/proc/net/dev`, skipping loopback.
fn interfaces(table: &str) -> Vec<v1::NetworkInterfaceUsage> {
    let lines = table.lines().filter_map(|line| line.split_once(':'));
    let read = |(name, counters): (&str, &str)| {
        let counters: Vec<u64> = counters
            .split_whitespace()
            .filter_map(|counter| counter.parse().ok())
            .collect();
        let at = |column: usize| counters.get(column).copied().and_then(value);
        Some(v1::NetworkInterfaceUsage {
            name: name.trim().to_owned(),
            rx_bytes: Some(at(0)?),
            rx_errors: at(2),
            tx_bytes: Some(at(8)?),
            tx_errors: at(10),
        })
    };
    lines
        .filter_map(read)
        .filter(|interface| interface.name != "lo")
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_net_dev_is_parsed() {
        let table = "\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:     100       1    0    0    0     0          0         0      100       1    0    0    0     0       0          0
  eth0: 1500000     900    2    0    0     0          0         0    70000     400    1    0    0     0       0          0
";
        let found = interfaces(table);
        assert_eq!(found.len(), 1);
        let number = |value: &Option<v1::UInt64Value>| value.as_ref().map(|value| value.value);
        assert_eq!(
            (number(&found[0].rx_bytes), number(&found[0].rx_errors)),
            (Some(1_500_000), Some(2))
        );
        assert_eq!(
            (number(&found[0].tx_bytes), number(&found[0].tx_errors)),
            (Some(70_000), Some(1))
        );
    }

    #[test]
    fn cpu_rate_needs_a_minimum_interval() {
        let began = Instant::now();
        let first = CpuSamples::default().add(began, 1_000);
        assert_eq!(first.rate, None);
        let soon = first.add(began + Duration::from_millis(10), 9_000_000);
        assert_eq!(soon.rate, None);
        let later = soon.add(began + Duration::from_secs(2), 1_000_001_000);
        assert_eq!(later.rate, Some(500_000_000));
    }
}
