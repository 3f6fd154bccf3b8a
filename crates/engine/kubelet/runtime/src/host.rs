//! What this machine can do, and what lacks for running pods.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::mount::{FsOpenFlags, fsopen};

use crate::apparmor::AppArmor;
use crate::cgroup::Hierarchies;
use crate::cgroup::limits::ENABLE_MEMORY;
use crate::spec::{Host, capabilities};
use crate::{mounts, namespaces};

/// The first version of Linux whose overlayfs takes layers with mapped ids.
const OVERLAY_OF_MAPPED: (u32, u32) = (5, 19);

/// Exists if SELinux is enabled.
const SELINUX_ENFORCE: &str = "/sys/fs/selinux/enforce";
/// Where most machines have what pods need.
const USUAL_DIR: &str = "/var/lib";

/// Something that lacks on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// What lacks.
    pub what: String,
    /// What will not work.
    pub consequence: String,
    /// Without it, no pod runs at all.
    pub fatal: bool,
    /// Ordinary pods do not run without it.
    pub serious: bool,
}

/// Capabilities without which no container can be made.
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

/// Finds out what this process can give to containers. Their files are in `dirs`, what is mounted for them in
/// `run_dir`.
pub(crate) fn detect(run_dir: &Path, dirs: &[&Path]) -> Host {
    let capabilities = available_capabilities();
    let unlimited = capabilities & capabilities::bit("SYS_RESOURCE") != 0;
    let own_score = fs::read_to_string("/proc/self/oom_score_adj").ok();
    let own_score = own_score.and_then(|score| score.trim().parse().ok());
    let open_files = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    let apparmor = AppArmor::load();
    if let AppArmor::WithoutDefault(why) = &apparmor {
        tracing::warn!(why, "containers have no default AppArmor profile");
    }
    Host {
        apparmor,
        capabilities,
        oom_score_adj_min: if unlimited { None } else { Some(own_score.unwrap_or(0)) },
        open_files_max: open_files.unwrap_or(1 << 20),
        user_namespaces: match user_namespaces(run_dir, dirs) {
            Ok(()) => true,
            Err(error) => {
                tracing::info!(%error, "pods cannot have user namespaces");
                false
            }
        },
    }
}

/// Finds out why pods cannot have users of their own.
fn user_namespaces(run_dir: &Path, dirs: &[&Path]) -> io::Result<()> {
    let lacks = |what: String| Err(io::Error::new(io::ErrorKind::Unsupported, what));
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    if version(&release) < OVERLAY_OF_MAPPED {
        return lacks(format!(
            "overlayfs takes mapped layers since Linux 5.19, and this is {release}"
        ));
    }
    let closed = |dir: &&Path| fs::metadata(dir).is_ok_and(|dir| dir.mode() & 0o001 == 0);
    if let Some(closed) = run_dir.ancestors().find(closed) {
        return lacks(format!("their users cannot pass through {}", closed.display()));
    }
    dirs.iter().try_for_each(|dir| namespaces::try_users(dir))
}

/// Major and minor version of a release such as `6.1.0-18-amd64`.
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

/// What lacks on this machine for running pods with this runtime. To be asked by the user that the runtime runs as.
pub fn missing() -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut lacks = |fatal: bool, what: &str, consequence: &str| {
        problems.push(Problem {
            what: what.to_owned(),
            consequence: consequence.to_owned(),
            fatal,
            serious: fatal || what.ends_with("cgroup controller"),
        });
    };
    if !rustix::process::geteuid().is_root() {
        lacks(true, "the rights of root", "pods don't run: start engenho as root");
        return problems;
    }
    let own = available_capabilities();
    for name in NEEDED.into_iter().filter(|name| own & capabilities::bit(name) == 0) {
        lacks(true, &format!("the capability CAP_{name}"), "containers cannot be made");
    }
    if own & capabilities::bit("SYS_RESOURCE") == 0 {
        let consequence =
            "important pods are killed for want of memory as early as others, and containers never have it";
        lacks(false, "the capability CAP_SYS_RESOURCE", consequence);
    }

    // Asking for it loads the module if there is one.
    if let Err(error) = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC) {
        lacks(
            true,
            &format!("overlayfs ({error})"),
            "images cannot be mounted: `modprobe overlay` may help",
        );
    }
    if mounts::protected(Path::new("/proc/self/exe")).is_err() {
        lacks(
            true,
            "mount_setattr(2), which Linux has since 5.12",
            "containers cannot be made",
        );
    }
    match Hierarchies::detect() {
        Err(error) => lacks(true, &format!("control groups ({error})"), "containers cannot be made"),
        Ok(trees) => controllers(&trees, &mut lacks),
    }
    if let Err(error) = user_namespaces(Path::new("/run"), &[Path::new(USUAL_DIR)]) {
        let what = format!("user namespaces ({error})");
        lacks(false, &what, "pods with `hostUsers: false` don't start");
    }
    if !Path::new("/proc/sys/kernel/seccomp").exists() {
        lacks(false, "seccomp", "containers with a seccomp profile don't start");
    }
    match AppArmor::check() {
        AppArmor::Off => lacks(
            false,
            "AppArmor",
            "containers that name an AppArmor profile don't start",
        ),
        AppArmor::WithoutDefault(why) => lacks(
            false,
            &format!("default AppArmor profile ({why})"),
            "containers that ask for RuntimeDefault don't start, and those that ask for nothing are not confined",
        ),
        AppArmor::On => {}
    }
    if fs::read_to_string(SELINUX_ENFORCE).is_ok() {
        let consequence = "containers are not confined by SELinux and seLinuxOptions have no effect: \
                           use containerd with `--runtime cri:SOCKET` if you need them";
        lacks(false, "SELinux labelling of containers", consequence);
    }
    problems
}

/// Returns the cgroup controllers that ordinary pods need and this host lacks, each with its consequence.
pub fn missing_controllers() -> Vec<String> {
    let mut missing = Vec::new();
    let mut lacks = |_, what: &str, consequence: &str| missing.push(format!("{what} is missing: {consequence}"));
    if let Ok(trees) = Hierarchies::detect() {
        controllers(&trees, &mut lacks);
    }
    missing
}

/// Mounts a writable overlay in `dir` and removes it again. NFS, FAT, overlayfs and old ZFS fail this.
///
/// # Errors
/// Containers cannot keep their writable layers in `dir`.
pub fn try_overlay(dir: &Path) -> io::Result<()> {
    let scratch = dir.join(format!(".overlay-check-{}", std::process::id()));
    let [lower, upper, work, merged] = ["lower", "upper", "work", "merged"].map(|name| scratch.join(name));
    let check = || {
        [&lower, &upper, &work].into_iter().try_for_each(fs::create_dir_all)?;
        fs::write(lower.join("file"), "")?;
        let overlay = mounts::Overlay {
            layers: &[lower.to_string_lossy().into_owned()],
            upper: Some((&upper, &work)),
            user_marks: false,
        };
        overlay.mount_by(None, &merged, &scratch.join("names"))?;
        // Removing a file of a lower layer needs a whiteout.
        fs::remove_file(merged.join("file"))
    };
    let checked = check();
    mounts::unmount(&merged)?;
    checked.and(fs::remove_dir_all(&scratch))
}

fn controllers(trees: &Hierarchies, lacks: &mut impl FnMut(bool, &str, &str)) {
    let available = match trees {
        Hierarchies::Unified(mount) => fs::read_to_string(mount.join("cgroup.controllers")).unwrap_or_default(),
        Hierarchies::Legacy(all) => all
            .iter()
            .flat_map(|tree| &tree.controllers)
            .fold(String::new(), |all, name| format!("{all} {name}")),
    };
    let memory = format!("containers with a memory limit don't start, and memory use is not measured: {ENABLE_MEMORY}");
    for (name, consequence) in [
        ("memory", memory.as_str()),
        (
            "cpu",
            "CPU limits and requests of containers don't work: their containers don't start",
        ),
        ("pids", "nothing keeps a container from starting processes without end"),
    ] {
        if !available.split_whitespace().any(|known| known == name) {
            lacks(false, &format!("the {name} cgroup controller"), consequence);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_number() {
        assert_eq!(version("6.1.0-18-amd64"), (6, 1));
        assert!(version("5.4.0") < OVERLAY_OF_MAPPED && version("5.19.0-rc1") >= OVERLAY_OF_MAPPED);
        assert_eq!(version(""), (0, 0));
    }
}
