//! Delegation of cgroup v2 controllers in a container.
//!
//! Only the host's root cgroup may both hold processes and pass the memory controller on. A container starts with its
//! processes in its top cgroup, so they move to a child. `docker exec` then joins the cgroup of PID 1 instead.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, Result, anyhow};
use foundation::{Wait, input};
use nix::mount::MsFlags;
use nix::sched::{CloneFlags, unshare};

use super::mounts;

const ROOT: &str = "/sys/fs/cgroup";
/// The cgroup that takes the processes. Docker-in-Docker and k3s use the same name.
const LEAF: &str = "init";
/// Controllers that pods use. `memory` is first, because it keeps new processes out of the top cgroup.
const CONTROLLERS: [&str; 6] = ["memory", "pids", "cpu", "cpuset", "io", "hugetlb"];
/// Time for the top cgroup to become empty, while `docker exec` and health checks add processes.
const EMPTY_MAX: Duration = Duration::from_secs(3);

/// Lets the top cgroup of this container pass its controllers on. Does nothing on a host, or with cgroup v1.
pub(super) fn delegate(is_main_process: bool) -> Result<()> {
    let root = Path::new(ROOT);
    if !root.join("cgroup.controllers").exists() {
        return Ok(());
    }
    if is_main_process {
        confine(root)?;
    }
    // The host's root cgroup has no type.
    if !root.join("cgroup.type").exists() || read(root, "cgroup.procs").is_empty() {
        return Ok(());
    }
    let mut vacated = Err(anyhow!("it was not tried"));
    let is_settled = || {
        vacated = vacate(root);
        let cause = vacated
            .as_ref()
            .err()
            .and_then(|error| error.downcast_ref::<io::Error>());
        cause.is_none_or(|cause| cause.kind() != io::ErrorKind::ResourceBusy)
    };
    let _ = Wait::new("an empty top cgroup", EMPTY_MAX).block_until_true(is_settled);
    vacated.context("failed to move this container's processes out of its top cgroup")
}

/// In the host's cgroup namespace, makes the container's cgroup the top one. Pods would otherwise escape its limits,
/// outlive it, and share `kubepods` with other members.
fn confine(root: &Path) -> Result<()> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"));
    let Some(own) = own.filter(|own| !["", LEAF].contains(own)).map(|own| root.join(own)) else {
        return Ok(());
    };
    // Processes of other PID namespaces are listed as 0. With those, the cgroup is not the container's own.
    let processes = read(&own, "cgroup.procs");
    if !processes.lines().any(|pid| pid == "1") || processes.lines().any(|pid| pid == "0") {
        return Ok(());
    }
    unshare(CloneFlags::CLONE_NEWCGROUP).context("failed to create a cgroup namespace")?;
    // The new mount must not propagate to the host.
    mounts::set_propagation(root, MsFlags::MS_PRIVATE)?;
    mounts::bind(&own, root)
}

fn vacate(root: &Path) -> Result<()> {
    // Controllers that were enabled beside processes have made the children unusable.
    if read(root, "cgroup.type").trim() == "domain threaded" {
        for controller in read(root, "cgroup.subtree_control").split_whitespace() {
            write(root, "cgroup.subtree_control", &format!("-{controller}"))?;
        }
    }
    let leaf = root.join(LEAF);
    fs::create_dir_all(&leaf).with_context(|| format!("failed to create {}", leaf.display()))?;
    for pid in read(root, "cgroup.procs").lines().filter(|pid| *pid != "0") {
        match fs::write(leaf.join("cgroup.procs"), pid) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
            moved => moved.with_context(|| format!("failed to move process {pid} to {}", leaf.display()))?,
        }
    }
    let available = read(root, "cgroup.controllers");
    for controller in CONTROLLERS {
        if available.split_whitespace().any(|name| name == controller) {
            let enabled = write(root, "cgroup.subtree_control", &format!("+{controller}"));
            // The kubelet tries the others again, and reports them.
            if controller == "memory" {
                enabled?;
            }
        }
    }
    Ok(())
}

fn read(group: &Path, file: &str) -> String {
    input::read_to_string(group.join(file), input::FILE_BYTES_MAX).unwrap_or_default()
}

fn write(group: &Path, file: &str, value: &str) -> Result<()> {
    let path = group.join(file);
    fs::write(&path, value).with_context(|| format!("failed to write {value} to {}", path.display()))
}
