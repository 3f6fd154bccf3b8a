//! Machine information for the Node status: memory, OS image and architecture.

use std::path::Path;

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

/// Returns the size of a cache: `full_bytes`, or proportionally less if the machine or this process's cgroup has less
/// than 1 GiB of memory.
pub fn cache_bytes(full_bytes: usize) -> usize {
    let limit = cgroup_memory_bytes(Path::new("/sys/fs/cgroup"), &read_trimmed("/proc/self/cgroup"));
    let known = limit.into_iter().chain([memory_bytes()]).filter(|bytes| *bytes > 0);
    (full_bytes as u64 * known.fold(AMPLE_MEMORY_BYTES, u64::min) / AMPLE_MEMORY_BYTES) as usize
}

/// Returns the lowest memory limit of a process's cgroup and its ancestors. `groups` is its `/proc/PID/cgroup`.
fn cgroup_memory_bytes(root: &Path, groups: &str) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => return None,
        };
        let read =
            |group| input::read_to_string(root.join(controllers).join(group).join(file), input::FILE_BYTES_MAX).ok();
        let texts = Path::new(group).ancestors().filter_map(read);
        texts.filter_map(|text| text.trim().parse::<u64>().ok()).min()
    });
    limits.min()
}

/// Returns the name of the operating system release, for `nodeInfo.osImage`.
pub fn os_image() -> String {
    let release = read_trimmed("/etc/os-release");
    let pretty = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    pretty.map_or_else(|| "Linux".to_owned(), |name| name.trim_matches('"').to_owned())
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
    }
}
