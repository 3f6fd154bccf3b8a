//! cgroup v1 and v2: hierarchy detection, paths, killing a cgroup's processes, and removal.

pub(crate) mod devices;
pub(crate) mod limits;
pub(crate) mod stats;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use foundation::Backoff;
use foundation::mountinfo::{self, Mount};

/// Standard cgroup mount point.
const ROOT: &str = "/sys/fs/cgroup";

const PIDS_MAX: &str = "pids.max";

/// Maximum number of kill rounds for a cgroup, and the pause between rounds. Together they give the kernel 10 s, for
/// example to release a device.
const KILL_ATTEMPTS_MAX: u32 = 500;
const KILL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(20));

/// The host's cgroup hierarchies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Hierarchies {
    /// cgroup v2: one hierarchy for all controllers.
    Unified(PathBuf),
    /// cgroup v1: several hierarchies, each with its controllers. A v2 hierarchy without controllers may also be
    /// mounted (hybrid mode).
    Legacy(Vec<Hierarchy>),
}

/// A cgroup v1 hierarchy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hierarchy {
    /// Controller names. A named hierarchy without controllers has an entry such as `name=systemd`.
    pub(crate) controllers: Vec<String>,
    pub(crate) mount: PathBuf,
}

impl Hierarchies {
    /// Detects the hierarchies from `/proc/self/mountinfo`.
    pub(crate) fn detect() -> io::Result<Hierarchies> {
        Hierarchies::read(&mountinfo::read()?).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::NotFound,
                format!("no cgroup hierarchy is mounted at {ROOT}"),
            )
        })
    }

    fn read(mounts: &[Mount]) -> Option<Hierarchies> {
        let mut legacy: Vec<Hierarchy> = Vec::new();
        for mount in mounts {
            match mount.fs_type.as_str() {
                "cgroup2" if mount.point == Path::new(ROOT) => return Some(Hierarchies::Unified(ROOT.into())),
                "cgroup" if mount.point.starts_with(ROOT) => {
                    let options = mount.super_options.split(',');
                    let controllers = options.filter(|option| !GENERAL_OPTIONS.contains(option));
                    let found = Hierarchy {
                        controllers: controllers.map(str::to_owned).collect(),
                        mount: mount.point.clone(),
                    };
                    // A hierarchy may be mounted twice on the same mount point.
                    legacy.retain(|other| other.mount != found.mount);
                    legacy.push(found);
                }
                _ => {}
            }
        }
        (!legacy.is_empty()).then_some(Hierarchies::Legacy(legacy))
    }

    /// Returns whether the host uses cgroup v2.
    pub(crate) fn unified(&self) -> bool {
        matches!(self, Hierarchies::Unified(_))
    }

    /// Returns a cgroup's directory for a controller, or `None` if the controller is not mounted.
    pub(crate) fn dir(&self, controller: &str, group: &str) -> Option<PathBuf> {
        let mount = match self {
            Hierarchies::Unified(mount) => mount,
            Hierarchies::Legacy(all) => {
                let has = |tree: &&Hierarchy| tree.controllers.iter().any(|name| name == controller);
                &all.iter().find(has)?.mount
            }
        };
        Some(mount.join(group.trim_start_matches('/')))
    }

    /// Returns a cgroup's directory in every hierarchy.
    pub(crate) fn dirs(&self, group: &str) -> Vec<PathBuf> {
        let mounts: Vec<&PathBuf> = match self {
            Hierarchies::Unified(mount) => vec![mount],
            Hierarchies::Legacy(all) => all.iter().map(|tree| &tree.mount).collect(),
        };
        let group = group.trim_start_matches('/');
        mounts.into_iter().map(|mount| mount.join(group)).collect()
    }

    /// Returns the directory to use for listing a cgroup's processes.
    pub(crate) fn processes(&self, group: &str) -> Option<PathBuf> {
        ["pids", "freezer", "memory", "cpu"]
            .iter()
            .find_map(|controller| self.dir(controller, group))
    }

    /// Kills all processes in a cgroup and removes it with its descendants. A missing cgroup is not an error.
    pub(crate) fn remove(&self, group: &str) -> io::Result<()> {
        if let Some(dir) = self.processes(group) {
            kill_all(&dir)?;
        }
        self.dirs(group).iter().try_for_each(|dir| remove_tree(dir))
    }
}

/// cgroup v1 mount options that are not controller names.
const GENERAL_OPTIONS: [&str; 7] = [
    "rw",
    "ro",
    "xattr",
    "clone_children",
    "noprefix",
    "release_agent",
    "nsdelegate",
];

/// Collects the PIDs in a cgroup and its descendants.
fn processes_below(dir: &Path, found: &mut Vec<i32>) -> io::Result<()> {
    let listed = match fs::read_to_string(dir.join("cgroup.procs")) {
        Ok(listed) => listed,
        // A threaded cgroup: its processes are listed in an ancestor.
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => return Ok(()),
        Err(error) if is_gone(&error) => return Ok(()),
        Err(error) => return Err(error),
    };
    found.extend(
        listed
            .lines()
            .filter_map(|line| line.parse::<i32>().ok())
            .filter(|pid| *pid > 0),
    );
    for child in child_cgroups(dir)? {
        processes_below(&child, found)?;
    }
    Ok(())
}

fn child_cgroups(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if is_gone(&error) => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let dirs = entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(dirs.map(|entry| entry.path()).collect())
}

/// Returns whether the error means that the cgroup was removed before or during the read.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV))
}

/// Kills the processes of a cgroup until none is left. Forking is blocked first, so that a fork bomb cannot keep up.
/// The limit is put back afterwards, because the cgroup stays in use if it cannot be removed.
pub(crate) fn kill_all(dir: &Path) -> io::Result<()> {
    let file = dir.join(PIDS_MAX);
    let limit = fs::read_to_string(&file);
    let killed = kill_until_empty(dir);
    if let Ok(limit) = limit {
        // The cgroup may be gone by now.
        let _ = fs::write(file, limit);
    }
    killed
}

/// Lifts a `pids.max` of 0, which an interrupted [`kill_all`] leaves behind.
pub(crate) fn allow_forks(dir: &Path) -> io::Result<()> {
    let file = dir.join(PIDS_MAX);
    match fs::read_to_string(&file) {
        Ok(limit) if limit.trim() == "0" => fs::write(file, "max"),
        _ => Ok(()),
    }
}

fn kill_until_empty(dir: &Path) -> io::Result<()> {
    for attempt in 0..KILL_ATTEMPTS_MAX {
        let mut processes = Vec::new();
        processes_below(dir, &mut processes)?;
        if processes.is_empty() {
            return Ok(());
        }
        if attempt == 0 {
            // cgroup v2 kills the whole cgroup at once. In v1, `pids.max` blocks forks if `dir` is in the pids
            // hierarchy.
            let _ = fs::write(dir.join("cgroup.kill"), "1");
            let _ = fs::write(dir.join(PIDS_MAX), "0");
        }
        for pid in processes {
            let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL);
        }
        std::thread::sleep(KILL_BACKOFF.delay(attempt + 1));
    }
    Err(io::Error::new(
        io::ErrorKind::TimedOut,
        format!("processes in cgroup {} did not exit after SIGKILL", dir.display()),
    ))
}

fn remove_tree(dir: &Path) -> io::Result<()> {
    for child in child_cgroups(dir)? {
        remove_tree(&child)?;
    }
    let mut attempts = 0;
    loop {
        match fs::remove_dir(dir) {
            Ok(()) => return Ok(()),
            Err(error) if is_gone(&error) => return Ok(()),
            // A process stays in its cgroup until its parent reaps it.
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) && attempts < 100 => attempts += 1,
            Err(error) => {
                return Err(io::Error::new(
                    error.kind(),
                    format!("failed to remove cgroup {}: {error}", dir.display()),
                ));
            }
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect(table: impl AsRef<[u8]>) -> Option<Hierarchies> {
        Hierarchies::read(&mountinfo::parse(table.as_ref()))
    }

    #[test]
    fn mount_point_that_is_not_utf8_does_not_hide_the_hierarchy() {
        let table = b"29 23 8:17 / /media/caf\xe9 rw - vfat /dev/sdb1 rw\n\
            30 23 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n";
        assert_eq!(detect(table), Some(Hierarchies::Unified(ROOT.into())));
    }

    #[test]
    fn cgroup_v2_is_detected() {
        let mounts = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";
        let found = detect(mounts).expect("hierarchies");
        assert!(found.unified());
        assert_eq!(found.dir("memory", "/a/b"), Some("/sys/fs/cgroup/a/b".into()));
        assert_eq!(found.dirs("a").len(), 1);
    }

    #[test]
    fn hybrid_mode_is_detected_as_v1() {
        let mounts = "\
            32 23 0:29 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755\n\
            33 32 0:30 / /sys/fs/cgroup/cpu,cpuacct rw,relatime - cgroup cgroup rw,cpu,cpuacct\n\
            40 32 0:37 / /sys/fs/cgroup/pids rw,relatime - cgroup cgroup rw,pids\n\
            41 32 0:38 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,name=systemd\n\
            42 32 0:39 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let found = detect(mounts).expect("hierarchies");
        assert!(!found.unified());
        assert_eq!(found.dir("cpuacct", "/a"), Some("/sys/fs/cgroup/cpu,cpuacct/a".into()));
        assert_eq!(found.dir("memory", "/a"), None);
        assert_eq!(found.dirs("/a").len(), 3);
        assert_eq!(found.processes("x"), Some("/sys/fs/cgroup/pids/x".into()));
    }

    #[test]
    fn only_a_pids_limit_of_zero_is_lifted() {
        let dir = tempfile::tempdir().expect("a directory");
        allow_forks(dir.path()).expect("no pids controller");
        for (before, after) in [("0\n", "max"), ("100\n", "100\n")] {
            fs::write(dir.path().join(PIDS_MAX), before).expect("a limit");
            allow_forks(dir.path()).expect("a write");
            assert_eq!(fs::read_to_string(dir.path().join(PIDS_MAX)).expect("a limit"), after);
        }
    }

    #[test]
    fn host_without_cgroups_has_no_hierarchy() {
        assert_eq!(detect("22 1 254:0 / / rw - ext4 /dev/vda rw\n"), None);
    }
}
