//! Container resource limits as writes to cgroup v1 or v2 files.

use std::fs;
use std::io;
use std::path::PathBuf;

use engenho_cri::v1;

use super::Hierarchies;

/// The fix for a host without the memory controller.
pub(crate) const ENABLE_MEMORY: &str = "add `cgroup_enable=memory cgroup_memory=1` to the kernel command line \
                                        (/boot/firmware/cmdline.txt on a Raspberry Pi) and reboot";

/// A value to write to a cgroup file.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct CgroupWrite {
    /// Path of the file.
    #[prost(string, tag = "1")]
    pub(crate) path: String,
    /// Value to write.
    #[prost(string, tag = "2")]
    pub(crate) value: String,
    /// True if a missing file is ignored, because containers also run on kernels without the feature.
    #[prost(bool, tag = "3")]
    pub(crate) optional: bool,
}

/// Returns the writes that apply `limits` to a cgroup. Unset limits leave their files unchanged.
pub(crate) fn settings(cgroups: &Hierarchies, group: &str, limits: &v1::LinuxContainerResources) -> Vec<CgroupWrite> {
    let mut plan = SettingsBuilder {
        cgroups,
        group,
        settings: Vec::new(),
    };
    match cgroups.unified() {
        true => plan.unified(limits),
        false => plan.legacy(limits),
    }
    plan.settings
}

struct SettingsBuilder<'a> {
    cgroups: &'a Hierarchies,
    group: &'a str,
    settings: Vec<CgroupWrite>,
}

impl SettingsBuilder<'_> {
    fn set(&mut self, controller: &str, file: &str, value: impl ToString, optional: bool) {
        // Build a path even if the controller is missing, so that the error names the file.
        let dir = self.cgroups.dir(controller, self.group);
        let dir = dir.unwrap_or_else(|| PathBuf::from(super::ROOT).join(controller));
        self.settings.push(CgroupWrite {
            path: dir.join(file).to_string_lossy().into_owned(),
            value: value.to_string(),
            optional,
        });
    }

    fn legacy(&mut self, limits: &v1::LinuxContainerResources) {
        if limits.cpu_shares > 0 {
            self.set("cpu", "cpu.shares", limits.cpu_shares, true);
        }
        if limits.cpu_period > 0 {
            self.set("cpu", "cpu.cfs_period_us", limits.cpu_period, true);
        }
        if limits.cpu_quota != 0 {
            self.set("cpu", "cpu.cfs_quota_us", limits.cpu_quota, true);
        }
        for (file, value) in [
            ("cpuset.cpus", &limits.cpuset_cpus),
            ("cpuset.mems", &limits.cpuset_mems),
        ] {
            if !value.is_empty() {
                self.set("cpuset", file, value, false);
            }
        }
        if limits.memory_limit_in_bytes != 0 {
            self.set("memory", "memory.limit_in_bytes", limits.memory_limit_in_bytes, false);
        }
        let swap = memory_and_swap(limits);
        if swap != 0 {
            // The file exists only if swap accounting is enabled.
            self.set("memory", "memory.memsw.limit_in_bytes", swap, true);
        }
        for page in &limits.hugepage_limits {
            let limit = |kind: &str| format!("hugetlb.{}.{kind}limit_in_bytes", page.page_size);
            // Kubernetes sets a limit of 0 for every page size of the node, even without the hugetlb controller.
            self.set("hugetlb", &limit(""), page.limit, true);
            self.set("hugetlb", &limit("rsvd."), page.limit, true);
        }
    }

    fn unified(&mut self, limits: &v1::LinuxContainerResources) {
        if limits.cpu_shares > 0 {
            self.set("cpu", "cpu.weight", cpu_weight(limits.cpu_shares), true);
        }
        if limits.cpu_quota != 0 || limits.cpu_period > 0 {
            let period = if limits.cpu_period > 0 {
                limits.cpu_period
            } else {
                100_000
            };
            let max = match limits.cpu_quota {
                quota if quota > 0 => format!("{quota} {period}"),
                _ => format!("max {period}"),
            };
            self.set("cpu", "cpu.max", max, true);
        }
        for (file, value) in [
            ("cpuset.cpus", &limits.cpuset_cpus),
            ("cpuset.mems", &limits.cpuset_mems),
        ] {
            if !value.is_empty() {
                self.set("cpuset", file, value, false);
            }
        }
        let bytes = |value: i64| if value < 0 { "max".to_owned() } else { value.to_string() };
        let memory = limits.memory_limit_in_bytes;
        if memory != 0 {
            self.set("memory", "memory.max", bytes(memory), false);
        }
        match memory_and_swap(limits) {
            0 => {}
            // The CRI limit covers memory plus swap, but the file covers swap alone.
            both if both > 0 && memory > 0 => {
                self.set("memory", "memory.swap.max", (both - memory).max(0), true);
            }
            both if both < 0 => self.set("memory", "memory.swap.max", "max", true),
            _ => {}
        }
        for page in &limits.hugepage_limits {
            let limit = |kind: &str| format!("hugetlb.{}.{kind}max", page.page_size);
            self.set("hugetlb", &limit(""), page.limit, true);
            self.set("hugetlb", &limit("rsvd."), page.limit, true);
        }
        for (file, value) in &limits.unified {
            // Accept only plain file names, which cannot escape the cgroup.
            if !file.contains('/') {
                // The kubelet sets these for every container, also on hosts without the memory controller.
                let optional = matches!(
                    file.strip_prefix("memory."),
                    Some("swap.max" | "oom.group" | "min" | "low" | "high")
                );
                self.set("unified", file, value, optional);
            }
        }
    }
}

/// Returns the limit of memory plus swap. As with containerd, a memory limit alone allows no swap.
fn memory_and_swap(limits: &v1::LinuxContainerResources) -> i64 {
    match limits.memory_swap_limit_in_bytes {
        0 => limits.memory_limit_in_bytes,
        both => both,
    }
}

/// Converts v1 CPU shares (2 to 262144, default 1024) to a v2 weight (1 to 10000, default 100). The curve maps both
/// ends and the default exactly, and is the one that other runtimes now use.
fn cpu_weight(shares: i64) -> u64 {
    const SHARES_MIN: i64 = 2;
    const SHARES_MAX: i64 = 262_144;
    if shares <= SHARES_MIN {
        return 1;
    }
    if shares >= SHARES_MAX {
        return 10_000;
    }
    let log = (shares as f64).log2();
    let exponent = (log * log + 125.0 * log) / 612.0 - 7.0 / 34.0;
    (10f64.powf(exponent).ceil() as u64).clamp(1, 10_000)
}

/// Applies all writes. One can depend on another (the memory limit must stay below the memory+swap limit), so failed
/// writes are retried once after the rest.
pub(crate) fn apply(settings: &[CgroupWrite]) -> io::Result<()> {
    let write = |setting: &&CgroupWrite| {
        // Never create the file: outside cgroupfs that would succeed and limit nothing.
        let opened = fs::OpenOptions::new().write(true).open(&setting.path);
        let written = opened.and_then(|mut file| io::Write::write_all(&mut file, setting.value.as_bytes()));
        match written {
            Err(error) if setting.optional && error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    };
    let failed: Vec<&CgroupWrite> = settings.iter().filter(|setting| write(setting).is_err()).collect();
    for setting in failed {
        let written = match write(&setting) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput && exceeds_ancestor_quota(setting) => {
                fs::write(&setting.path, "-1")
            }
            written => written,
        };
        written.map_err(|error| {
            let mut what = format!("failed to write {:?} to {}: {error}", setting.value, setting.path);
            if error.kind() == io::ErrorKind::NotFound && setting.path.contains("/memory.") {
                what = format!("{what}: the memory cgroup controller is disabled; {ENABLE_MEMORY}");
            }
            io::Error::new(error.kind(), what)
        })?;
    }
    Ok(())
}

/// Returns whether this is a CPU quota above that of an ancestor, such as the node's container. cgroup v1 refuses it,
/// although the ancestor's is the tighter limit.
fn exceeds_ancestor_quota(setting: &CgroupWrite) -> bool {
    const QUOTA: &str = "cpu.cfs_quota_us";
    let path = std::path::Path::new(&setting.path);
    let number = |file: PathBuf| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    let share =
        |group: &std::path::Path, quota: u64| Some(quota as f64 / number(group.join("cpu.cfs_period_us"))? as f64);
    let mut groups = path.ancestors().skip(1);
    let wanted = groups.next().and_then(|own| share(own, setting.value.parse().ok()?));
    let mut above = groups.filter_map(|group| share(group, number(group.join(QUOTA))?));
    path.ends_with(QUOTA) && above.any(|limit| wanted > Some(limit))
}

#[cfg(test)]
mod tests {
    use super::super::Hierarchy;
    use super::*;

    fn limits() -> v1::LinuxContainerResources {
        v1::LinuxContainerResources {
            cpu_period: 100_000,
            cpu_quota: 50_000,
            cpu_shares: 1024,
            memory_limit_in_bytes: 1 << 20,
            memory_swap_limit_in_bytes: 1 << 20,
            cpuset_cpus: "0-1".to_owned(),
            hugepage_limits: vec![v1::HugepageLimit {
                page_size: "2MB".to_owned(),
                limit: 0,
            }],
            unified: [("memory.oom.group".to_owned(), "1".to_owned())].into(),
            ..Default::default()
        }
    }

    fn written(cgroups: &Hierarchies) -> Vec<String> {
        let all = settings(cgroups, "/pod/one", &limits());
        all.iter()
            .map(|setting| {
                format!(
                    "{}={}{}",
                    setting.path,
                    setting.value,
                    if setting.optional { "?" } else { "" }
                )
            })
            .collect()
    }

    #[test]
    fn limits_map_to_v2_files() {
        assert_eq!(
            written(&Hierarchies::Unified("/c".into())),
            [
                "/c/pod/one/cpu.weight=100?",
                "/c/pod/one/cpu.max=50000 100000?",
                "/c/pod/one/cpuset.cpus=0-1",
                "/c/pod/one/memory.max=1048576",
                "/c/pod/one/memory.swap.max=0?",
                "/c/pod/one/hugetlb.2MB.max=0?",
                "/c/pod/one/hugetlb.2MB.rsvd.max=0?",
                "/c/pod/one/memory.oom.group=1?",
            ]
        );
    }

    #[test]
    fn limits_map_to_v1_files() {
        let tree = |name: &str| Hierarchy {
            controllers: vec![name.to_owned()],
            mount: format!("/c/{name}").into(),
        };
        let cgroups = Hierarchies::Legacy(vec![tree("cpu"), tree("cpuset"), tree("memory")]);
        assert_eq!(
            written(&cgroups),
            [
                "/c/cpu/pod/one/cpu.shares=1024?",
                "/c/cpu/pod/one/cpu.cfs_period_us=100000?",
                "/c/cpu/pod/one/cpu.cfs_quota_us=50000?",
                "/c/cpuset/pod/one/cpuset.cpus=0-1",
                "/c/memory/pod/one/memory.limit_in_bytes=1048576",
                "/c/memory/pod/one/memory.memsw.limit_in_bytes=1048576?",
                "/sys/fs/cgroup/hugetlb/hugetlb.2MB.limit_in_bytes=0?",
                "/sys/fs/cgroup/hugetlb/hugetlb.2MB.rsvd.limit_in_bytes=0?",
            ]
        );
    }

    #[test]
    fn cpu_weight_maps_minimum_default_and_maximum() {
        assert_eq!(
            [0, 2, 1024, 262_144, 1 << 40].map(cpu_weight),
            [1, 1, 100, 10_000, 10_000]
        );
        assert!(
            (2..262_144)
                .step_by(997)
                .all(|shares| cpu_weight(shares) <= cpu_weight(shares + 997))
        );
    }

    #[test]
    fn missing_required_file_is_named_in_the_error() {
        let setting = |optional| CgroupWrite {
            path: "/nowhere/memory.max".to_owned(),
            value: "1".to_owned(),
            optional,
        };
        assert!(apply(&[setting(true)]).is_ok());
        let error = apply(&[setting(false)]).expect_err("no such file").to_string();
        assert!(error.contains("/nowhere/memory.max"), "{error}");
    }

    #[test]
    fn limits_apply_with_only_the_memory_controller() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = ["memory.max", "memory.swap.max"].map(|name| dir.path().join(name));
        for file in &files {
            fs::write(file, "").expect("a file");
        }
        let asked = v1::LinuxContainerResources {
            cpuset_cpus: String::new(),
            memory_swap_limit_in_bytes: 0,
            ..limits()
        };
        apply(&settings(&Hierarchies::Unified(dir.path().to_owned()), "/", &asked)).expect("limits");
        assert_eq!(
            files.map(|file| fs::read_to_string(file).expect("a file")),
            ["1048576", "0"]
        );
    }
}
