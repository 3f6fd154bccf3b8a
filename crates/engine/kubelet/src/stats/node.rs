//! Node-level stats from procfs: CPU, memory, network, file systems and PIDs.

use std::path::Path;

use engenho_podspec::NodeSettings;
use foundation::ordered::Order;
use procfs::{Current, CurrentSI, KernelStats, LoadAverage, Meminfo, net};

use super::container;
use super::provider::CpuRates;
use super::{CpuStats, FsStats, InterfaceStats, MemoryStats, NetworkStats, NodeStats, RlimitStats, SwapStats};
use crate::clock;
use crate::disk;

/// Key of the node's samples in [`CpuRates`].
const NODE_KEY: &str = "/";

/// Returns the stats of the file system that contains `path`. `used` overrides the used bytes and inodes.
pub(super) fn fs(path: &Path, used: Option<(u64, u64)>) -> Option<FsStats> {
    let space = disk::space(path).ok()?;
    let (bytes, inodes) = used.unwrap_or((space.used(), space.inodes.saturating_sub(space.inodes_free)));
    Some(FsStats {
        time: clock::time(clock::now_ms()),
        available_bytes: Some(space.available),
        capacity_bytes: Some(space.capacity),
        used_bytes: Some(bytes),
        inodes_free: Some(space.inodes_free),
        inodes: Some(space.inodes),
        inodes_used: Some(inodes),
    })
}

/// Returns the stats that eviction signals need: memory, disk and PIDs.
pub(super) fn brief(settings: &NodeSettings, dir: &Path) -> NodeStats {
    let now_ms = clock::now_ms();
    let host = Meminfo::current().ok();
    NodeStats {
        node_name: settings.name.clone(),
        start_time: clock::time(now_ms),
        cpu: None,
        swap: host.as_ref().map(|host| SwapStats {
            time: clock::time(now_ms),
            swap_available_bytes: Some(host.swap_free),
            swap_usage_bytes: host.swap_total.saturating_sub(host.swap_free),
        }),
        memory: host.map(|host| {
            container::memory(Path::new(container::ROOT), host.mem_total).map_or_else(|| memory(&host), limited_memory)
        }),
        network: None,
        fs: fs(dir, None),
        runtime: None,
        rlimit: rlimit(now_ms),
    }
}

/// Returns all node stats except the runtime's file systems.
pub(super) fn node(settings: &NodeSettings, dir: &Path, cores: &mut CpuRates) -> NodeStats {
    let now_ms = clock::now_ms();
    let kernel = KernelStats::current().ok();
    let busy_ns = kernel.as_ref().map(|stats| {
        let all = &stats.total;
        let busy_ms = [
            Some(all.user_ms()),
            Some(all.nice_ms()),
            Some(all.system_ms()),
            all.irq_ms(),
            all.softirq_ms(),
            all.steal_ms(),
        ];
        busy_ms.into_iter().flatten().sum::<u64>().saturating_mul(1_000_000)
    });
    let busy_ns = container::cpu_ns(Path::new(container::ROOT)).or(busy_ns);
    let cpu = busy_ns.map(|busy| CpuStats {
        time: clock::time(now_ms),
        usage_nano_cores: cores.rate(NODE_KEY, now_ms.saturating_mul(1_000_000), busy),
        usage_core_nano_seconds: Some(busy),
    });
    let mut stats = brief(settings, dir);
    if let (Some(memory), Ok(events)) = (&mut stats.memory, procfs::vmstat()) {
        let count = |name: &str| events.get(name).map(|count| count.unsigned_abs());
        (memory.page_faults, memory.major_page_faults) = (count("pgfault"), count("pgmajfault"));
    }
    NodeStats {
        start_time: clock::time(kernel.map_or(0, |stats| stats.btime.saturating_mul(1000))),
        cpu,
        network: network(now_ms),
        ..stats
    }
}

/// Returns the node's memory stats.
///
/// Upstream takes the usage of the root cgroup, which is anonymous memory plus the page cache: `memory.usage_in_bytes`
/// in cgroup v1, and `anon` plus `file` in v2. `/proc/meminfo` has the same sums, also without the memory controller.
/// The kernel's own memory, such as slab caches and the ARC of ZFS, is not part of them. The working set excludes the
/// inactive page cache.
fn memory(info: &Meminfo) -> MemoryStats {
    let usage = info.anon_pages.unwrap_or(0) + info.cached + info.buffers + info.swap_cached;
    let working_set = usage.saturating_sub(info.inactive_file.unwrap_or(0));
    // Reserved huge pages are in no sum, and ordinary allocations cannot use them.
    let capacity = info.mem_total.saturating_sub(info.hugetlb.unwrap_or(0));
    MemoryStats {
        time: clock::time(clock::now_ms()),
        available_bytes: Some(capacity.saturating_sub(working_set)),
        usage_bytes: Some(usage),
        working_set_bytes: Some(working_set),
        rss_bytes: info.anon_pages,
        page_faults: None,
        major_page_faults: None,
    }
}

/// Returns the same stats for a node in a container, so that pods are evicted before its limit is reached.
fn limited_memory(group: container::Memory) -> MemoryStats {
    let usage = group.anonymous.saturating_add(group.cache);
    let working_set = usage.saturating_sub(group.inactive_cache);
    MemoryStats {
        time: clock::time(clock::now_ms()),
        available_bytes: Some(group.limit.saturating_sub(working_set)),
        usage_bytes: Some(usage),
        working_set_bytes: Some(working_set),
        rss_bytes: Some(group.anonymous),
        page_faults: None,
        major_page_faults: None,
    }
}

fn network(now_ms: u64) -> Option<NetworkStats> {
    let mut devices: Vec<InterfaceStats> = net::dev_status()
        .ok()?
        .into_values()
        .filter(|device| device.name != "lo")
        .map(|device| InterfaceStats {
            name: device.name,
            rx_bytes: Some(device.recv_bytes),
            rx_errors: Some(device.recv_errs),
            tx_bytes: Some(device.sent_bytes),
            tx_errors: Some(device.sent_errs),
        })
        .collect();
    devices.order_by(|one, other| one.name.cmp(&other.name));
    let routes = net::route().unwrap_or_default();
    let outward = routes.iter().find(|route| route.destination.is_unspecified());
    let is_outward = |device: &&InterfaceStats| outward.is_some_and(|route| route.iface == device.name);
    let default = devices.iter().find(is_outward).or(devices.first())?.clone();
    Some(NetworkStats {
        time: clock::time(now_ms),
        default,
        interfaces: devices,
    })
}

fn rlimit(now_ms: u64) -> Option<RlimitStats> {
    let number = |path: &str| -> Option<i64> { std::fs::read_to_string(path).ok()?.trim().parse().ok() };
    let limits = [
        number("/proc/sys/kernel/pid_max"),
        number("/proc/sys/kernel/threads-max"),
    ];
    Some(RlimitStats {
        time: clock::time(now_ms),
        max_pid: limits.into_iter().flatten().min(),
        running: LoadAverage::current().ok().map(|load| i64::from(load.max)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_memory_excludes_kernel_caches() {
        let mut info = Meminfo::current().unwrap();
        info.hugetlb = None;
        // The kernel holds the other 700 bytes.
        (info.mem_total, info.mem_free, info.anon_pages) = (1000, 5, Some(200));
        (info.cached, info.buffers, info.swap_cached, info.inactive_file) = (80, 10, 5, Some(45));
        let stats = memory(&info);
        assert_eq!(
            (stats.usage_bytes, stats.working_set_bytes, stats.available_bytes),
            (Some(295), Some(250), Some(750))
        );
        info.anon_pages = Some(900);
        assert_eq!(memory(&info).available_bytes, Some(50));
        info.hugetlb = Some(30);
        assert_eq!(memory(&info).available_bytes, Some(20));
    }

    #[test]
    fn available_memory_of_a_container_follows_its_limit() {
        for (limit, stat, text) in [
            (
                "memory.max",
                "memory.stat",
                "anon 200\nfile_mapped 9\nfile 100\ninactive_file 50\n",
            ),
            (
                "memory/memory.limit_in_bytes",
                "memory/memory.stat",
                "total_cache 100\ntotal_rss 200\ntotal_inactive_file 50\n",
            ),
        ] {
            let root = tempfile::tempdir().unwrap();
            std::fs::create_dir(root.path().join("memory")).unwrap();
            std::fs::write(root.path().join(limit), "1000\n").unwrap();
            std::fs::write(root.path().join(stat), text).unwrap();
            let group = container::memory(root.path(), 4000).unwrap();
            assert_eq!(limited_memory(group).available_bytes, Some(750));
            assert_eq!(container::memory(root.path(), 900), None);
        }
    }

    #[test]
    fn node_stats_of_this_host_are_plausible() {
        let mut cores = CpuRates::default();
        let stats = node(
            &NodeSettings::new(engenho_features::Features::V1_34),
            Path::new("/"),
            &mut cores,
        );
        let memory = stats.memory.unwrap();
        assert!(memory.working_set_bytes <= memory.usage_bytes && memory.available_bytes > Some(0));
        assert!(stats.fs.unwrap().capacity_bytes > Some(0));
        let rlimit = stats.rlimit.unwrap();
        assert!(rlimit.running > Some(0) && rlimit.max_pid > rlimit.running);
    }
}
