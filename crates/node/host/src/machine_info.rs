//! Machine information for the Node status: capacity, OS image and architecture.

use std::path::{Path, PathBuf};

use dotenv::{EnvLoader, EnvSequence};
use foundation::input;

/// Caches have their full size from this much memory on.
const AMPLE_MEMORY_BYTES: u64 = 1 << 30;

/// Returns the trimmed content of a file, or an empty string if the file is unreadable.
pub fn read_trimmed(path: &str) -> String {
    input::read_to_string(path, input::FILE_BYTES_MAX)
        .map(|text| text.trim().to_owned())
        .unwrap_or_default()
}

/// Returns the total memory, or 0 if it is unknown.
pub fn memory_bytes() -> u64 {
    let info = read_trimmed("/proc/meminfo");
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    total
        .and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok())
        .unwrap_or(0)
        * 1024
}

/// Returns the memory limit of this process's cgroup, such as a systemd unit's `MemoryMax`, in bytes.
pub fn own_memory_limit() -> Option<u64> {
    cgroup_memory_bytes(Path::new("/sys/fs/cgroup"), &read_trimmed("/proc/self/cgroup"))
}

/// Returns the size of a cache: `full_bytes`, or proportionally less if the machine or this process's cgroup has less
/// than 1 GiB of memory.
pub fn cache_bytes(full_bytes: usize) -> usize {
    let known = own_memory_limit()
        .into_iter()
        .chain([memory_bytes()])
        .filter(|bytes| *bytes > 0);
    (full_bytes as u64 * known.fold(AMPLE_MEMORY_BYTES, u64::min) / AMPLE_MEMORY_BYTES) as usize
}

/// Returns the node's CPU in millicores and its memory in bytes: the machine's, within the limits of its container.
///
/// The top cgroup always counts, because it holds the pods. This process's own cgroup counts if `is_whole_node`.
pub fn capacity(is_whole_node: bool) -> (u64, u64) {
    let root = Path::new("/sys/fs/cgroup");
    let groups = match is_whole_node {
        true => read_trimmed("/proc/self/cgroup"),
        false => "0::/\n1:cpu:/\n2:memory:/".to_owned(),
    };
    // This rounds a quota down to whole cores.
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let cpu_milli = match cgroup_cpu_milli(root, &groups) {
        Some(quota) if quota < (cores + 1) * 1000 => {
            let allowed = rustix::thread::sched_getaffinity(None).map_or(cores, |set| set.count().into());
            quota.min(allowed * 1000)
        }
        _ => cores * 1000,
    };
    let limit = cgroup_memory_bytes(root, &groups).unwrap_or(u64::MAX);
    (cpu_milli, memory_bytes().min(limit))
}

/// Returns the lowest memory limit of a process's cgroup and its ancestors. `groups` is its `/proc/PID/cgroup`.
fn cgroup_memory_bytes(root: &Path, groups: &str) -> Option<u64> {
    let limit = |group: PathBuf| number(&group, "memory.max", 0).or_else(|| number(&group, "memory.limit_in_bytes", 0));
    cgroups(root, groups, "memory").into_iter().filter_map(limit).min()
}

/// Returns their lowest CPU quota, in millicores.
fn cgroup_cpu_milli(root: &Path, groups: &str) -> Option<u64> {
    let limit = |group: PathBuf| {
        let quota = number(&group, "cpu.max", 0).or_else(|| number(&group, "cpu.cfs_quota_us", 0))?;
        let period = number(&group, "cpu.max", 1).or_else(|| number(&group, "cpu.cfs_period_us", 0))?;
        quota.checked_mul(1000)?.checked_div(period)
    };
    cgroups(root, groups, "cpu").into_iter().filter_map(limit).min()
}

/// Returns the directories of a process's cgroup and its ancestors, for one controller. In a container, only the
/// topmost may exist.
fn cgroups(root: &Path, groups: &str, controller: &str) -> Vec<PathBuf> {
    let mut dirs = Vec::new();
    for (controllers, group) in groups
        .lines()
        .filter_map(|line| line.split_once(':')?.1.split_once(":/"))
    {
        let hierarchy = match controllers {
            "" => root.to_owned(),
            _ if controllers.split(',').any(|name| name == controller) => root.join(controller),
            _ => continue,
        };
        dirs.extend(Path::new(group).ancestors().map(|group| hierarchy.join(group)));
    }
    dirs
}

/// Reads one word of a cgroup's file. No limit, which is `max` or -1, gives `None`.
fn number(group: &Path, file: &str, index: usize) -> Option<u64> {
    let text = input::read_to_string(group.join(file), input::KIB).ok()?;
    text.split_whitespace().nth(index)?.parse().ok()
}

/// Returns the name of the operating system release, for `nodeInfo.osImage`.
pub fn os_image() -> String {
    let release = read_trimmed("/etc/os-release");
    let loader = EnvLoader::with_reader(release.as_bytes()).sequence(EnvSequence::InputOnly);
    let pretty = loader.load().ok().and_then(|mut fields| fields.remove("PRETTY_NAME"));
    pretty.unwrap_or_else(|| "Linux".to_owned())
}

/// Returns this machine's architecture as Go and Kubernetes name it.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_limit_is_the_lowest_of_the_ancestors() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("a/memory.max", "200\n"),
            ("a/b/memory.max", "300\n"),
            ("a/b/c/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "100\n"),
            ("a/cpu.max", "150000 100000\n"),
            ("a/b/cpu.max", "max 100000\n"),
            ("cpu/cpu.cfs_quota_us", "25000\n"),
            ("cpu/cpu.cfs_period_us", "50000\n"),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, limit).unwrap();
        }
        for (groups, expected) in [
            ("0::/a/b/c", Some(200)),
            ("0::/other", None),
            ("3:cpu:/a\n2:memory:/docker/1\n0::/", Some(100)),
            ("", None),
        ] {
            assert_eq!(cgroup_memory_bytes(root.path(), groups), expected, "{groups}");
        }
        let quotas = ["0::/a/b/c", "3:cpu,cpuacct:/docker/1", "3:cpuset:/"];
        assert_eq!(
            quotas.map(|groups| cgroup_cpu_milli(root.path(), groups)),
            [Some(1500), Some(500), None]
        );
    }
}
