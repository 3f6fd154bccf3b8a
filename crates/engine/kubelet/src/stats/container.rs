//! Usage of a node that is a container with limits. `/proc` there shows the whole host.

use std::path::Path;

/// Mount point of the cgroups. In a container, the top cgroup is the container's.
pub(super) const ROOT: &str = "/sys/fs/cgroup";

/// The memory of the top cgroup, in bytes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Memory {
    pub limit: u64,
    pub anonymous: u64,
    pub cache: u64,
    pub inactive_cache: u64,
}

/// Returns the memory of the top cgroup, if its limit is below the host's memory.
pub(super) fn memory(root: &Path, host_bytes: u64) -> Option<Memory> {
    let (limit, stat, keys) = match read(root, "memory.max") {
        Some(limit) => (limit, "memory.stat", ["anon", "file", "inactive_file"]),
        None => (
            read(root, "memory/memory.limit_in_bytes")?,
            "memory/memory.stat",
            ["total_rss", "total_cache", "total_inactive_file"],
        ),
    };
    let limit = limit.trim().parse::<u64>().ok().filter(|limit| *limit < host_bytes)?;
    let stat = read(root, stat)?;
    let [anonymous, cache, inactive_cache] = keys.map(|key| keyed(&stat, key).unwrap_or(0));
    Some(Memory {
        limit,
        anonymous,
        cache,
        inactive_cache,
    })
}

/// Returns the CPU time of the top cgroup in nanoseconds, if it has a quota.
pub(super) fn cpu_ns(root: &Path) -> Option<u64> {
    let is_limited = |quota: &str| quota.starts_with(|first: char| first.is_ascii_digit());
    match read(root, "cpu.max") {
        Some(quota) if is_limited(&quota) => keyed(&read(root, "cpu.stat")?, "usage_usec")?.checked_mul(1000),
        None if is_limited(&read(root, "cpu/cpu.cfs_quota_us")?) => {
            read(root, "cpuacct/cpuacct.usage")?.trim().parse().ok()
        }
        _ => None,
    }
}

fn read(root: &Path, file: &str) -> Option<String> {
    foundation::input::read_to_string(root.join(file), foundation::input::MIB).ok()
}

fn keyed(text: &str, key: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok())
}
