//! Host feature detection and prerequisite checks: capabilities, overlayfs, cgroups, user namespaces, seccomp and
//! AppArmor.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::mount::{FsOpenFlags, fsopen};

use crate::apparmor::AppArmor;
use crate::cgroup::Hierarchies;
use crate::cgroup::limits::ENABLE_MEMORY;
use crate::nesting::Nesting;
use crate::spec::{Host, capabilities};
use crate::{mounts, namespaces};

/// First Linux version whose overlayfs accepts idmapped layers.
const OVERLAY_OF_MAPPED: (u32, u32) = (5, 19);

/// Exists if SELinux is enabled.
const SELINUX_ENFORCE: &str = "/sys/fs/selinux/enforce";
/// Directory that is probed for idmapped mount support when the data directory is unknown.
const USUAL_DIR: &str = "/var/lib";

/// A prerequisite that this host does not meet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingPrerequisite {
    /// The missing feature.
    pub what: String,
    /// The consequence, with a remedy if there is one.
    pub consequence: String,
    /// True if no pod can run.
    pub fatal: bool,
    /// True if ordinary pods cannot run.
    pub serious: bool,
}

/// Capabilities required to create any container.
const NEEDED: [&str; 9] = [
    "SYS_ADMIN",
    "CHOWN",
    "DAC_OVERRIDE",
    "KILL",
    "MKNOD",
    "NET_ADMIN",
    "SETGID",
    "SETPCAP",
    "SETUID",
];

/// Detects the features that this process can offer containers. `dirs` hold the containers' files, and `run_dir` their
/// mounts.
pub(crate) fn detect(run_dir: &Path, dirs: &[&Path]) -> Host {
    let apparmor = AppArmor::load();
    if let AppArmor::WithoutDefault(why) = &apparmor {
        tracing::warn!(why, "failed to load the default AppArmor profile");
    }
    Host {
        apparmor,
        user_namespaces: match user_namespaces(run_dir, dirs) {
            Ok(()) => true,
            Err(error) => {
                tracing::info!(%error, "user namespaces are unavailable for pods");
                false
            }
        },
        ..limits()
    }
}

/// Returns this process's limits, without the optional features.
pub(crate) fn limits() -> Host {
    let capabilities = available_capabilities();
    let nesting = Nesting::detect();
    let unlimited = nesting.is_none() && capabilities & capabilities::bit("SYS_RESOURCE") != 0;
    let own_score = fs::read_to_string("/proc/self/oom_score_adj").ok();
    let own_score = own_score.and_then(|score| score.trim().parse().ok());
    let open_files = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    Host {
        capabilities,
        oom_score_adj_min: if unlimited { None } else { Some(own_score.unwrap_or(0)) },
        open_files_max: open_files.unwrap_or(1 << 20),
        user_namespaces: false,
        apparmor: AppArmor::Off,
        nesting,
    }
}

/// Checks that pods can use user namespaces.
fn user_namespaces(run_dir: &Path, dirs: &[&Path]) -> io::Result<()> {
    let lacks = |what: String| Err(io::Error::new(io::ErrorKind::Unsupported, what));
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    if version(&release) < OVERLAY_OF_MAPPED {
        return lacks(format!(
            "idmapped overlayfs layers require Linux 5.19 or later, but the kernel is {release}"
        ));
    }
    let closed = |dir: &&Path| fs::metadata(dir).is_ok_and(|dir| dir.mode() & 0o001 == 0);
    if let Some(closed) = run_dir.ancestors().find(closed) {
        return lacks(format!(
            "directory {} is not searchable by other users (chmod o+x)",
            closed.display()
        ));
    }
    dirs.iter().try_for_each(|dir| namespaces::probe_idmapped_mounts(dir))
}

/// Parses the major and minor version of a kernel release such as `6.1.0-18-amd64`.
fn version(release: &str) -> (u32, u32) {
    let mut numbers = release
        .split(|letter: char| !letter.is_ascii_digit())
        .map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

fn available_capabilities() -> u64 {
    let own = rustix::thread::capabilities(None).map_or(0, |sets| sets.permitted.bits());
    own & capabilities::ALL
}

/// Returns the prerequisites of the embedded runtime that this host does not meet. Call it as the user that runs the
/// runtime.
pub fn missing() -> Vec<MissingPrerequisite> {
    let mut problems = Vec::new();
    let mut lacks = |fatal: bool, what: &str, consequence: &str| {
        problems.push(MissingPrerequisite {
            what: what.to_owned(),
            consequence: consequence.to_owned(),
            fatal,
            serious: fatal || what.ends_with("cgroup controller"),
        });
    };
    if !rustix::process::geteuid().is_root() {
        lacks(true, "root privileges", "pods cannot run: start engenho as root");
        return problems;
    }
    let own = available_capabilities();
    for name in NEEDED.into_iter().filter(|name| own & capabilities::bit(name) == 0) {
        lacks(true, &format!("capability CAP_{name}"), "containers cannot be created");
    }
    if own & capabilities::bit("SYS_RESOURCE") == 0 {
        let consequence =
            "oom_score_adj cannot be lowered to protect important pods, and containers cannot get this capability";
        lacks(false, "capability CAP_SYS_RESOURCE", consequence);
    }
    if Nesting::detect().is_some() {
        let what = "the host's privileges (engenho runs in a user namespace, as in an unprivileged container)";
        let consequence = "pods run without a device filter and without protection from the OOM killer, only with \
                           mapped user and group IDs, and cannot mount NFS or block devices";
        lacks(false, what, consequence);
    }

    // `fsopen` loads the kernel module if it is available.
    if let Err(error) = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC) {
        lacks(
            true,
            &format!("overlayfs ({error})"),
            "images cannot be mounted: try `modprobe overlay`",
        );
    }
    if mounts::protected(Path::new("/proc/self/exe")).is_err() {
        lacks(
            true,
            "mount_setattr(2) (Linux 5.12 or later)",
            "containers cannot be created",
        );
    }
    match Hierarchies::detect() {
        Err(error) => lacks(true, &format!("cgroups ({error})"), "containers cannot be created"),
        Ok(cgroups) => controllers(&cgroups, &mut lacks),
    }
    if let Err(error) = user_namespaces(Path::new("/run"), &[Path::new(USUAL_DIR)]) {
        let what = format!("user namespaces ({error})");
        lacks(false, &what, "pods with `hostUsers: false` cannot start");
    }
    if !Path::new("/proc/sys/kernel/seccomp").exists() {
        lacks(false, "seccomp", "containers with a seccomp profile cannot start");
    }
    match AppArmor::check() {
        AppArmor::Off => lacks(
            false,
            "AppArmor",
            "containers that request an AppArmor profile cannot start",
        ),
        AppArmor::WithoutDefault(why) => lacks(
            false,
            &format!("default AppArmor profile ({why})"),
            "containers that request RuntimeDefault cannot start, and containers without a profile run unconfined",
        ),
        AppArmor::On => {}
    }
    if fs::read_to_string(SELINUX_ENFORCE).is_ok() {
        let consequence = "containers are not confined by SELinux, and those with seLinuxOptions cannot start: \
                           use containerd with `--runtime cri:SOCKET` if you need them";
        lacks(false, "SELinux labelling of containers", consequence);
    }
    problems
}

/// Returns the cgroup controllers that ordinary pods need and this host lacks, each with its consequence.
pub fn missing_controllers() -> Vec<String> {
    let mut missing = Vec::new();
    let mut lacks = |_, what: &str, consequence: &str| missing.push(format!("{what} is missing: {consequence}"));
    match Hierarchies::detect() {
        Ok(cgroups) => controllers(&cgroups, &mut lacks),
        Err(error) => lacks(true, "a readable cgroup hierarchy", &error.to_string()),
    }
    missing
}

/// Like [`missing_controllers`], for a host with an external CRI runtime.
pub fn missing_controllers_for_cri() -> Vec<String> {
    let reword = |problem: String| {
        let what = problem.split(": ").next().unwrap_or_default();
        format!("{what}: the container runtime may refuse to start any pod; enable or delegate the controller")
    };
    missing_controllers().into_iter().map(reword).collect()
}

/// Mounts a writable overlay in `dir` and removes it again. NFS, FAT, overlayfs and old ZFS fail this.
///
/// # Errors
/// `dir` cannot hold the writable layers of containers.
pub fn try_overlay(dir: &Path) -> io::Result<()> {
    let scratch = dir.join(format!(".overlay-check-{}", std::process::id()));
    let [lower, upper, work, merged] = ["lower", "upper", "work", "merged"].map(|name| scratch.join(name));
    let check = || {
        [&lower, &upper, &work].into_iter().try_for_each(fs::create_dir_all)?;
        fs::write(lower.join("file"), "")?;
        let overlay = mounts::Overlay {
            layers: &[lower.to_string_lossy().into_owned()],
            upper: Some((&upper, &work)),
            userxattr: Nesting::detect().is_some(),
        };
        overlay.mount_by(None, &merged, &scratch.join("names"))?;
        // Removing a file of a lower layer needs a whiteout.
        fs::remove_file(merged.join("file"))
    };
    let checked = check();
    // Without privileges, unmounting fails even where nothing is mounted.
    if !mounts::mounted_below(&scratch).is_ok_and(|mounted| mounted.is_empty()) {
        mounts::unmount(&merged)?;
    }
    checked.and(fs::remove_dir_all(&scratch))
}

fn controllers(cgroups: &Hierarchies, lacks: &mut impl FnMut(bool, &str, &str)) {
    let available = match cgroups {
        Hierarchies::Unified(mount) => fs::read_to_string(mount.join("cgroup.controllers")).unwrap_or_default(),
        Hierarchies::Legacy(all) => all
            .iter()
            .flat_map(|tree| &tree.controllers)
            .fold(String::new(), |all, name| format!("{all} {name}")),
    };
    let memory =
        format!("containers with a memory limit cannot start, and memory usage is not measured: {ENABLE_MEMORY}");
    for (name, consequence) in [
        ("memory", memory.as_str()),
        (
            "cpu",
            "pods with a CPU limit cannot start, and CPU requests are not enforced",
        ),
        ("pids", "the number of processes in a container cannot be limited"),
    ] {
        if !available.split_whitespace().any(|known| known == name) {
            lacks(false, &format!("the {name} cgroup controller"), consequence);
        }
    }
    if matches!(cgroups, Hierarchies::Unified(mount) if is_memory_blocked(mount)) {
        let consequence = "pods cannot start, because processes are in the top cgroup of this container: move them to a \
                           child cgroup, as systemd does";
        lacks(false, "a usable memory cgroup controller", consequence);
    }
}

/// Returns whether a cgroup v2 hierarchy has the memory controller but cannot pass it on. Only the real root, which has
/// no `cgroup.type`, may both hold processes and do that.
fn is_memory_blocked(mount: &Path) -> bool {
    let read = |name: &str| fs::read_to_string(mount.join(name)).unwrap_or_default();
    let has_memory = |name: &str| read(name).split_whitespace().any(|controller| controller == "memory");
    !read("cgroup.type").is_empty()
        && has_memory("cgroup.controllers")
        && !has_memory("cgroup.subtree_control")
        && !read("cgroup.procs").is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_in_the_top_cgroup_of_a_container_block_the_memory_controller() {
        let dir = tempfile::tempdir().expect("a directory");
        for (file, text, is_blocked) in [
            ("cgroup.controllers", "cpu memory pids\n", false),
            ("cgroup.procs", "1\n", false),
            ("cgroup.type", "domain\n", true),
            ("cgroup.procs", "", false),
        ] {
            fs::write(dir.path().join(file), text).expect("a file");
            assert_eq!(is_memory_blocked(dir.path()), is_blocked, "{file}");
        }
    }

    #[test]
    fn kernel_versions_are_compared_numerically() {
        assert_eq!(version("6.1.0-18-amd64"), (6, 1));
        assert!(version("5.4.0") < OVERLAY_OF_MAPPED && version("5.19.0-rc1") >= OVERLAY_OF_MAPPED);
        assert_eq!(version(""), (0, 0));
    }
}
