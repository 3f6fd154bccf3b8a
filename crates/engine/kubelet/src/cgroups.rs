//! Pod cgroup management: creates, updates and removes cgroups (v1 and v2) with the cgroupfs or the systemd driver.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use engenho_cri::v1::CgroupDriver;
use engenho_podspec::CgroupVersion;
use engenho_podspec::cgroups::{CgroupValues, Setting};
use rustix::process::{Pid, Signal, kill_process};

/// Mount point of the cgroup file system.
const ROOT: &str = "/sys/fs/cgroup";
/// Controllers enabled for pod cgroups, if the kernel has them.
const CONTROLLERS: [&str; 6] = ["cpuset", "cpu", "memory", "pids", "hugetlb", "io"];
/// Controllers that protect the host. A pod does not start if the kernel has one of them but refuses to enable it.
const PROTECTIVE: [&str; 2] = ["memory", "pids"];

/// systemd properties that enable the controllers needed for stats.
const ACCOUNTED: [&str; 3] = ["MemoryAccounting", "TasksAccounting", "IOAccounting"];

/// The host's cgroup hierarchy.
#[derive(Debug, Clone)]
pub(crate) struct Cgroups {
    root: PathBuf,
    version: CgroupVersion,
    driver: CgroupDriver,
}

impl Cgroups {
    /// Returns the hierarchy under `/sys/fs/cgroup`.
    pub(crate) fn new(version: CgroupVersion, driver: CgroupDriver) -> Self {
        Self {
            root: PathBuf::from(ROOT),
            version,
            driver,
        }
    }

    /// Creates a cgroup and its ancestors, and writes its limits. `name` is the path from the cgroup root.
    ///
    /// # Errors
    /// A cgroup file could not be written, or systemd rejected the slice.
    pub(crate) fn make(&self, name: &str, values: &CgroupValues) -> io::Result<()> {
        if self.driver == CgroupDriver::Systemd {
            start_slice(name, values)?;
        }
        let settings = values.settings(self.version);
        match self.version {
            CgroupVersion::V1 => {
                let controllers: BTreeSet<&str> = settings.iter().map(|setting| setting.controller).collect();
                for controller in controllers {
                    if self.root.join(controller).is_dir() {
                        std::fs::create_dir_all(self.folder(controller, name))?;
                    }
                }
            }
            CgroupVersion::V2 => self.make_unified(name)?,
        }
        settings.iter().try_for_each(|setting| self.write(name, setting))
    }

    /// Fails unless an existing cgroup can enforce the limits of these controllers.
    ///
    /// # Errors
    /// A controller is missing. The message has the remedy.
    pub(crate) fn require(&self, name: &str, controllers: &[&str]) -> io::Result<()> {
        let Some(controller) = controllers.iter().find(|controller| !self.enforces(name, controller)) else {
            return Ok(());
        };
        let remedy = match *controller {
            "memory" => {
                "add `cgroup_enable=memory cgroup_memory=1` to the kernel command line and reboot, or remove the limit"
            }
            "pids" => "enable or delegate it, or remove podPidsLimit from the kubelet's configuration",
            _ => "enable or delegate it, or remove the limit",
        };
        Err(io::Error::other(format!(
            "this node cannot enforce the pod's limit without the {controller} cgroup controller: {remedy}"
        )))
    }

    fn enforces(&self, name: &str, controller: &str) -> bool {
        let folder = self.folder(controller, name);
        match (self.version, controller) {
            // A kernel without CFS bandwidth control has the controller, but no quota.
            (CgroupVersion::V1, "cpu") => folder.join("cpu.cfs_quota_us").exists(),
            (CgroupVersion::V2, "cpu") => folder.join("cpu.max").exists(),
            (CgroupVersion::V1, _) => self.root.join(controller).join("cgroup.procs").exists(),
            (CgroupVersion::V2, _) => {
                let available = std::fs::read_to_string(folder.join("cgroup.controllers")).unwrap_or_default();
                available.split_whitespace().any(|one| one == controller)
            }
        }
    }

    /// Reads the CPU quota and the memory limit of a cgroup. Unlimited is -1; a missing controller leaves `None`.
    ///
    /// # Errors
    /// A file is unreadable or holds no number.
    pub(crate) fn limits(&self, name: &str) -> io::Result<CgroupValues> {
        let (cpu, memory) = match self.version {
            CgroupVersion::V1 => ("cpu.cfs_quota_us", "memory.limit_in_bytes"),
            CgroupVersion::V2 => ("cpu.max", "memory.max"),
        };
        Ok(CgroupValues {
            cpu_quota_us: self.read("cpu", name, cpu)?,
            memory_bytes: self.read("memory", name, memory)?,
            ..CgroupValues::default()
        })
    }

    /// Reads the memory usage of a cgroup in bytes; `None` without a memory controller.
    ///
    /// # Errors
    /// As [`Cgroups::limits`].
    pub(crate) fn memory_usage(&self, name: &str) -> io::Result<Option<u64>> {
        let file = match self.version {
            CgroupVersion::V1 => "memory.usage_in_bytes",
            CgroupVersion::V2 => "memory.current",
        };
        Ok(self.read("memory", name, file)?.map(i64::unsigned_abs))
    }

    /// Reads the first number of a cgroup file, with -1 for `max`.
    fn read(&self, controller: &str, name: &str, file: &str) -> io::Result<Option<i64>> {
        let path = self.folder(controller, name).join(file);
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|error| at(&path, &error))?,
        };
        match text.split_whitespace().next().unwrap_or_default() {
            "max" => Ok(Some(-1)),
            number => number
                .parse()
                .map(Some)
                .map_err(|error| at(&path, &io::Error::other(error))),
        }
    }

    /// Creates a cgroup v2 directory. A controller is available only if every ancestor lists it in
    /// `cgroup.subtree_control`.
    fn make_unified(&self, name: &str) -> io::Result<()> {
        let mut folder = self.root.clone();
        for part in name.split('/').filter(|part| !part.is_empty()) {
            let had = std::fs::read_to_string(folder.join("cgroup.subtree_control"))?;
            let can = std::fs::read_to_string(folder.join("cgroup.controllers"))?;
            for controller in CONTROLLERS {
                let is_in = |list: &str| list.split_whitespace().any(|one| one == controller);
                if !is_in(&can) || is_in(&had) {
                    continue;
                }
                if let Err(error) = std::fs::write(folder.join("cgroup.subtree_control"), format!("+{controller}")) {
                    if PROTECTIVE.contains(&controller) {
                        return Err(at(&folder, &error));
                    }
                    // For example, some kernels refuse `cpu` while a real-time process is outside the root cgroup.
                    tracing::warn!(controller, dir = %folder.display(), %error, "failed to enable cgroup controller");
                }
            }
            folder.push(part);
            std::fs::create_dir_all(&folder)?;
        }
        Ok(())
    }

    /// Returns the directory of a cgroup in the hierarchy of a controller.
    pub(crate) fn folder(&self, controller: &str, name: &str) -> PathBuf {
        let name = name.trim_start_matches('/');
        match self.version {
            CgroupVersion::V1 => self.root.join(controller).join(name),
            CgroupVersion::V2 => self.root.join(name),
        }
    }

    /// Returns the process IDs of each container in a pod's cgroup, without those of the sandbox with this ID.
    pub(crate) fn container_processes(&self, name: &str, sandbox: Option<&str>) -> Vec<Vec<i32>> {
        let folders = ["pids", "memory", "cpu"].map(|controller| self.folder(controller, name));
        let pod = folders.iter().find(|folder| folder.is_dir());
        let mut containers = pod.map(|pod| children(pod)).unwrap_or_default();
        containers.retain(|folder| sandbox.is_none_or(|id| !folder.to_string_lossy().contains(id)));
        Vec::from_iter(containers.iter().map(|folder| processes(folder)))
    }

    fn write(&self, name: &str, setting: &Setting) -> io::Result<()> {
        let file = self.folder(setting.controller, name).join(&setting.file);
        if !file.exists() {
            // The kernel has no such controller. See `require` for the limits that a pod must have.
            tracing::debug!(file = %file.display(), "cgroup file does not exist; skipping the limit");
            return Ok(());
        }
        let written = match std::fs::write(&file, &setting.value) {
            // cgroup v1 refuses a quota above that of the node's container, which then is the limit.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput && file.ends_with("cpu.cfs_quota_us") => {
                std::fs::write(&file, "-1")
            }
            written => written,
        };
        written.map_err(|error| at(&file, &error))
    }

    /// Kills the processes left in a cgroup, and removes it and its descendants from all hierarchies.
    ///
    /// # Errors
    /// The cgroup is not empty yet. The caller retries.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        let name = name.trim_start_matches('/');
        if name.is_empty() {
            return Err(io::Error::other("refusing to remove the root cgroup"));
        }
        let roots = match self.version {
            CgroupVersion::V1 => std::fs::read_dir(&self.root)?
                .flatten()
                .map(|entry| entry.path())
                .collect(),
            CgroupVersion::V2 => vec![self.root.clone()],
        };
        let folders = roots.into_iter().map(|root| root.join(name));
        let folders: Vec<PathBuf> = folders.filter(|folder| folder.is_dir()).collect();
        if self.driver == CgroupDriver::Systemd && !folders.is_empty() {
            stop_slice(name)?;
        }
        folders.iter().try_for_each(|folder| remove(folder))
    }
}

/// Starts a transient systemd slice with these limits, or updates the slice if it exists.
fn start_slice(group: &str, values: &CgroupValues) -> io::Result<()> {
    let limits = values.properties();
    let count = limits.len() + ACCOUNTED.len();
    let mut properties: Vec<String> = Vec::new();
    for (name, value) in limits {
        properties.extend([name.to_owned(), "t".to_owned(), value.to_string()]);
    }
    for name in ACCOUNTED {
        properties.extend([name, "b", "true"].map(str::to_owned));
    }
    let properties: Vec<&str> = properties.iter().map(String::as_str).collect();
    let unit = unit(group);
    let (at_start, at_change) = ((count + 1).to_string(), count.to_string());
    let start = [
        "StartTransientUnit",
        "ssa(sv)a(sa(sv))",
        unit,
        "replace",
        at_start.as_str(),
    ];
    // By default, systemd stops a slice and its containers as soon as a shutdown begins. Only a new unit takes this.
    let lasting = ["DefaultDependencies", "b", "false"];
    systemd(&[&start[..], &properties[..], &lasting[..], &["0"][..]].concat()).or_else(|_| {
        let change = ["SetUnitProperties", "sba(sv)", unit, "true", at_change.as_str()];
        systemd(&[&change, &properties[..]].concat())
    })
}

/// Stops the systemd slice at this cgroup path, with all its processes.
///
/// # Errors
/// systemd is unreachable or rejects the call.
pub fn stop_slice(group: &str) -> io::Result<()> {
    systemd(&["StopUnit", "ss", unit(group), "replace"])
}

fn unit(group: &str) -> &str {
    group.rsplit_once('/').map_or(group, |(_, unit)| unit)
}

/// Calls a method of the systemd manager (org.freedesktop.systemd1(5)) through `busctl`.
fn systemd(call: &[&str]) -> io::Result<()> {
    let output = Command::new("busctl")
        .args([
            "--timeout=30",
            "call",
            "org.freedesktop.systemd1",
            "/org/freedesktop/systemd1",
        ])
        .arg("org.freedesktop.systemd1.Manager")
        .args(call)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| at(Path::new("busctl"), &error))?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the container runtime uses the systemd cgroup driver, but systemd rejected the pod cgroup: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    )))
}

/// Returns the child cgroups. A cgroup that has been removed has none.
fn children(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Vec::from_iter(folders.map(|entry| entry.path()))
}

/// Returns the processes of a cgroup and its descendants. Those of another PID namespace are listed as 0, and left out.
fn processes(folder: &Path) -> Vec<i32> {
    let listed = std::fs::read_to_string(folder.join("cgroup.procs")).unwrap_or_default();
    let own = listed.lines().filter_map(|line| line.parse::<i32>().ok());
    let below = children(folder).into_iter().flat_map(|child| processes(&child));
    Vec::from_iter(own.filter(|pid| *pid > 0).chain(below))
}

fn remove(folder: &Path) -> io::Result<()> {
    for child in children(folder) {
        remove(&child)?;
    }
    let processes = std::fs::read_to_string(folder.join("cgroup.procs")).unwrap_or_default();
    for process in processes.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)) {
        // The process may have exited already.
        let _ = kill_process(process, Signal::KILL);
    }
    match std::fs::remove_dir(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(folder, &error)),
        _ => Ok(()),
    }
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a hierarchy of plain directories.
    fn fake(version: CgroupVersion) -> (tempfile::TempDir, Cgroups) {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_owned();
        let driver = CgroupDriver::Cgroupfs;
        (dir, Cgroups { root, version, driver })
    }

    #[test]
    fn limits_and_usage_are_read_from_cgroup_v2() {
        let (dir, cgroups) = fake(CgroupVersion::V2);
        assert_eq!(cgroups.limits("/").unwrap(), CgroupValues::default());
        for (file, text) in [
            ("cpu.max", "5000 100000\n"),
            ("memory.max", "max\n"),
            ("memory.current", "4096\n"),
        ] {
            std::fs::write(dir.path().join(file), text).unwrap();
        }
        let limits = cgroups.limits("/").unwrap();
        assert_eq!((limits.cpu_quota_us, limits.memory_bytes), (Some(5000), Some(-1)));
        assert_eq!(cgroups.memory_usage("/").unwrap(), Some(4096));
    }

    #[test]
    fn cgroup_v2_without_the_cpu_controller_gets_its_other_limits() {
        let (dir, cgroups) = fake(CgroupVersion::V2);
        std::fs::create_dir(dir.path().join("pod")).unwrap();
        for (file, text) in [
            ("cgroup.controllers", "pids\n"),
            ("cgroup.subtree_control", ""),
            ("pod/pids.max", "max"),
        ] {
            std::fs::write(dir.path().join(file), text).unwrap();
        }
        let values = CgroupValues {
            pids: Some(7),
            cpu_shares: Some(2),
            ..CgroupValues::default()
        };
        cgroups.make("/pod", &values).unwrap();
        let read = |file: &str| std::fs::read_to_string(dir.path().join(file)).unwrap();
        assert_eq!([read("cgroup.subtree_control"), read("pod/pids.max")], ["+pids", "7"]);
        assert!(!dir.path().join("pod/cpu.weight").exists());
    }

    #[test]
    fn limit_without_its_controller_is_refused() {
        for (version, files) in [
            (CgroupVersion::V1, ["cpu/pod/cpu.cfs_quota_us", "memory/cgroup.procs"]),
            (CgroupVersion::V2, ["pod/cpu.max", "pod/cgroup.controllers"]),
        ] {
            let (dir, cgroups) = fake(version);
            cgroups.require("/pod", &[]).unwrap();
            for (file, controller) in files.into_iter().zip(["cpu", "memory"]) {
                let error = cgroups.require("/pod", &["cpu", "memory"]).unwrap_err().to_string();
                assert!(
                    error.contains(&format!("the {controller} cgroup controller")),
                    "{error}"
                );
                let path = dir.path().join(file);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, "cpu memory\n").unwrap();
            }
            cgroups.require("/pod", &["cpu", "memory"]).unwrap();
            cgroups.require("/pod", &["pids"]).unwrap_err();
        }
    }

    #[test]
    fn cgroup_v1_limits_are_written_to_each_hierarchy() {
        let (dir, cgroups) = fake(CgroupVersion::V1);
        for controller in ["cpu", "pids"] {
            let folder = dir.path().join(controller).join("kubepods/podx");
            std::fs::create_dir_all(&folder).unwrap();
            std::fs::write(folder.join("pids.max"), "max").unwrap();
        }
        let values = CgroupValues {
            pids: Some(7),
            cpu_shares: Some(2),
            ..CgroupValues::default()
        };
        cgroups.make("/kubepods/podx", &values).unwrap();
        let written = std::fs::read_to_string(dir.path().join("pids/kubepods/podx/pids.max")).unwrap();
        assert_eq!(written, "7");
        // Files keep a plain directory from being removed, as processes do for a cgroup.
        assert!(cgroups.remove("/kubepods/podx").is_err());
        assert!(cgroups.remove("/").is_err());
    }
}
