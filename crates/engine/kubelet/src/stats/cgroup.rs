//! Statistics that the CRI does not carry, read from a cgroup's files: throttling, cache, swap, OOM kills, I/O, limits.

use engenho_podspec::CgroupVersion;

use super::block_io::IoCounters;
use crate::cgroups::Cgroups;

/// cgroup v1 shows "no limit" as a number above this.
const UNLIMITED_BYTES: f64 = (1_u64 << 62) as f64;

/// The kernel's counters for one cgroup. A missing controller leaves its fields empty.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct CgroupStats {
    pub user_seconds: Option<f64>,
    pub system_seconds: Option<f64>,
    /// These three are only set under a CPU limit.
    pub periods: Option<f64>,
    pub throttled_periods: Option<f64>,
    pub throttled_seconds: Option<f64>,
    pub cpu_quota_us: Option<f64>,
    pub cpu_period_us: Option<f64>,
    pub cache_bytes: Option<f64>,
    pub swap_bytes: Option<f64>,
    pub peak_bytes: Option<f64>,
    /// 0 without a limit.
    pub memory_limit_bytes: Option<f64>,
    pub oom_kills: Option<f64>,
    pub threads: Option<f64>,
    /// 0 without a limit.
    pub threads_max: Option<f64>,
    pub mapped_bytes: Option<f64>,
    pub memory_limit_hits: Option<f64>,
    pub io: IoCounters,
}

impl CgroupStats {
    /// Reads the cgroup `name`.
    pub(crate) fn read(cgroups: &Cgroups, version: CgroupVersion, name: &str) -> Self {
        let file = |file: &str| {
            let controller = file.split('.').next().unwrap_or_default();
            std::fs::read_to_string(cgroups.folder(controller, name).join(file)).unwrap_or_default()
        };
        let mut stats = match version {
            CgroupVersion::V1 => Self::of_v1(file),
            CgroupVersion::V2 => Self::of_v2(file),
        };
        if stats.cpu_quota_us.is_none() {
            (stats.periods, stats.throttled_periods, stats.throttled_seconds) = (None, None, None);
        }
        stats
    }

    fn of_v1(file: impl Fn(&str) -> String) -> Self {
        let (cpu, memory) = (file("cpu.stat"), file("memory.stat"));
        let mut io = IoCounters::new();
        for (name, first) in [("io_service_bytes", 0), ("io_serviced", 2)] {
            for line in file(&format!("blkio.throttle.{name}_recursive")).lines() {
                if let [device, kind @ ("Read" | "Write"), count] = line.split(' ').collect::<Vec<_>>()[..] {
                    io.entry(device.to_owned()).or_default()[first + usize::from(kind == "Write")] =
                        number(count).unwrap_or(0.0);
                }
            }
        }
        Self {
            user_seconds: number(&file("cpuacct.usage_user")).map(|ns| ns / 1e9),
            system_seconds: number(&file("cpuacct.usage_sys")).map(|ns| ns / 1e9),
            periods: keyed(&cpu, "nr_periods"),
            throttled_periods: keyed(&cpu, "nr_throttled"),
            throttled_seconds: keyed(&cpu, "throttled_time").map(|ns| ns / 1e9),
            cpu_quota_us: number(&file("cpu.cfs_quota_us")).filter(|quota| *quota > 0.0),
            cpu_period_us: number(&file("cpu.cfs_period_us")),
            cache_bytes: keyed(&memory, "total_cache"),
            swap_bytes: keyed(&memory, "total_swap"),
            peak_bytes: number(&file("memory.max_usage_in_bytes")),
            memory_limit_bytes: number(&file("memory.limit_in_bytes"))
                .map(|bytes| if bytes > UNLIMITED_BYTES { 0.0 } else { bytes }),
            oom_kills: keyed(&file("memory.oom_control"), "oom_kill"),
            threads: number(&file("pids.current")),
            threads_max: number(&file("pids.max").replace("max", "0")),
            mapped_bytes: keyed(&memory, "total_mapped_file"),
            memory_limit_hits: number(&file("memory.failcnt")),
            io,
        }
    }

    fn of_v2(file: impl Fn(&str) -> String) -> Self {
        let (cpu, limit, max) = (file("cpu.stat"), file("cpu.max"), file("memory.max"));
        let (memory, events) = (file("memory.stat"), file("memory.events"));
        let (quota, period) = limit.split_once(' ').unwrap_or_default();
        let device = |line: &str| {
            let (device, counts) = line.split_once(' ')?;
            let counts = counts.replace(' ', "\n").replace('=', " ");
            Some((
                device.to_owned(),
                ["rbytes", "wbytes", "rios", "wios"].map(|key| keyed(&counts, key).unwrap_or(0.0)),
            ))
        };
        Self {
            user_seconds: keyed(&cpu, "user_usec").map(|us| us / 1e6),
            system_seconds: keyed(&cpu, "system_usec").map(|us| us / 1e6),
            periods: keyed(&cpu, "nr_periods"),
            throttled_periods: keyed(&cpu, "nr_throttled"),
            throttled_seconds: keyed(&cpu, "throttled_usec").map(|us| us / 1e6),
            cpu_quota_us: number(quota),
            cpu_period_us: number(period),
            cache_bytes: keyed(&memory, "file"),
            swap_bytes: number(&file("memory.swap.current")),
            peak_bytes: number(&file("memory.peak")),
            memory_limit_bytes: number(&max.replace("max", "0")),
            oom_kills: keyed(&events, "oom_kill"),
            threads: number(&file("pids.current")),
            threads_max: number(&file("pids.max").replace("max", "0")),
            mapped_bytes: keyed(&memory, "file_mapped"),
            memory_limit_hits: keyed(&events, "max"),
            io: file("io.stat").lines().filter_map(device).collect(),
        }
    }
}

/// Returns the cgroup of a container. With systemd's driver its name has a prefix and a suffix.
pub(crate) fn container_cgroup(cgroups: &Cgroups, group: &str, id: &str) -> String {
    let entries = std::fs::read_dir(cgroups.folder("pids", group))
        .into_iter()
        .flatten()
        .flatten();
    let mut names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let found = names.find(|name| name.contains(id) && !name.contains("conmon"));
    format!("{group}/{}", found.as_deref().unwrap_or(id))
}

fn number(text: &str) -> Option<f64> {
    text.trim().parse().ok()
}

/// Returns the value of the line `KEY VALUE`.
fn keyed(text: &str, key: &str) -> Option<f64> {
    text.lines()
        .find_map(|line| number(line.strip_prefix(key)?.strip_prefix(' ')?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_cgroup_versions_give_the_same_statistics() {
        let v1 = CgroupStats::of_v1(|file| {
            match file {
                "cpu.stat" => "nr_periods 9\nnr_throttled 3\nthrottled_time 1500000000\n",
                "cpu.cfs_quota_us" => "10000\n",
                "cpu.cfs_period_us" => "100000\n",
                "memory.stat" => "cache 1\ntotal_cache 4096\ntotal_mapped_file 1\n",
                "memory.failcnt" => "6\n",
                "memory.limit_in_bytes" => "9223372036854771712\n",
                "memory.oom_control" => "oom_kill_disable 0\noom_kill 2\n",
                "blkio.throttle.io_service_bytes_recursive" => "8:0 Read 10\n8:0 Write 20\n8:0 Sync 7\nTotal 30\n",
                "blkio.throttle.io_serviced_recursive" => "8:0 Read 1\n8:0 Write 2\n",
                _ => "",
            }
            .to_owned()
        });
        let v2 = CgroupStats::of_v2(|file| {
            match file {
                "cpu.stat" => "nr_periods 9\nnr_throttled 3\nthrottled_usec 1500000\n",
                "cpu.max" => "10000 100000\n",
                "memory.stat" => "file_mapped 1\nfile 4096\n",
                "memory.max" => "max\n",
                "memory.events" => "max 6\noom 5\noom_kill 2\n",
                "io.stat" => "8:0 rbytes=10 wbytes=20 rios=1 wios=2 dbytes=0 dios=0\n",
                _ => "",
            }
            .to_owned()
        });
        assert_eq!(v1, v2);
        assert_eq!((v2.throttled_seconds, v2.memory_limit_bytes), (Some(1.5), Some(0.0)));
        assert_eq!(v2.io["8:0"], [10.0, 20.0, 1.0, 2.0]);
    }
}
