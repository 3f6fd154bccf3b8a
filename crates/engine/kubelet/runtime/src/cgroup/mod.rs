//! Control groups of both versions: where they are, what is in them, how they end.

pub(crate) mod devices;
pub(crate) mod limits;
pub(crate) mod stats;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Where control groups are mounted on every distribution.
const ROOT: &str = "/sys/fs/cgroup";

/// How often processes of a group are killed until none is left, and the pause between two attempts. Together they
/// give the kernel 10 s, for instance to let go of a device.
const KILL_ATTEMPTS_MAX: u32 = 500;
const KILL_PAUSE: Duration = Duration::from_millis(20);

/// The hierarchies of control groups on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Hierarchies {
    /// Version 2: one tree for all controllers.
    Unified(PathBuf),
    /// Version 1: each tree with its controllers. A tree of version 2 without controllers may be there too.
    Legacy(Vec<Hierarchy>),
}

/// A hierarchy of version 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hierarchy {
    /// Names of its controllers; one that has none is named after its purpose, as `name=systemd`.
    pub(crate) controllers: Vec<String>,
    pub(crate) mount: PathBuf,
}

impl Hierarchies {
    /// Reads from the kernel where they are mounted.
    pub(crate) fn detect() -> io::Result<Hierarchies> {
        let mounts = fs::read_to_string("/proc/self/mountinfo")?;
        Hierarchies::read(&mounts).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::NotFound,
                format!("no control groups are mounted at {ROOT}"),
            )
        })
    }

    fn read(mountinfo: &str) -> Option<Hierarchies> {
        let mut legacy: Vec<Hierarchy> = Vec::new();
        for line in mountinfo.lines() {
            // See proc_pid_mountinfo(5): fields of the mount, a dash, those of the file system.
            let Some((mount, filesystem)) = line.split_once(" - ") else {
                continue;
            };
            let (Some(point), Some(kind)) = (mount.split(' ').nth(4), filesystem.split(' ').next()) else {
                continue;
            };
            match kind {
                "cgroup2" if point == ROOT => return Some(Hierarchies::Unified(point.into())),
                "cgroup" if point.starts_with(ROOT) => {
                    let options = filesystem.split(' ').nth(2).unwrap_or_default();
                    let controllers = options.split(',').filter(|option| !GENERAL_OPTIONS.contains(option));
                    let found = Hierarchy {
                        controllers: controllers.map(str::to_owned).collect(),
                        mount: point.into(),
                    };
                    // The same one may be mounted over itself.
                    legacy.retain(|other| other.mount != found.mount);
                    legacy.push(found);
                }
                _ => {}
            }
        }
        (!legacy.is_empty()).then_some(Hierarchies::Legacy(legacy))
    }

    /// Whether this is version 2.
    pub(crate) fn unified(&self) -> bool {
        matches!(self, Hierarchies::Unified(_))
    }

    /// The directory of a group for a controller; `None` if the kernel doesn't have the controller.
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

    /// All directories that make up a group.
    pub(crate) fn dirs(&self, group: &str) -> Vec<PathBuf> {
        let mounts: Vec<&PathBuf> = match self {
            Hierarchies::Unified(mount) => vec![mount],
            Hierarchies::Legacy(all) => all.iter().map(|tree| &tree.mount).collect(),
        };
        let group = group.trim_start_matches('/');
        mounts.into_iter().map(|mount| mount.join(group)).collect()
    }

    /// The directory through which the processes of a group are found.
    pub(crate) fn processes(&self, group: &str) -> Option<PathBuf> {
        ["pids", "freezer", "memory", "cpu"]
            .iter()
            .find_map(|controller| self.dir(controller, group))
    }

    /// Ends all processes in a group, and removes it with all groups below. One that isn't there is no error.
    pub(crate) fn remove(&self, group: &str) -> io::Result<()> {
        if let Some(dir) = self.processes(group) {
            kill_all(&dir)?;
        }
        self.dirs(group).iter().try_for_each(|dir| remove_tree(dir))
    }
}

/// Mount options of version 1 that name no controller.
const GENERAL_OPTIONS: [&str; 7] = [
    "rw",
    "ro",
    "xattr",
    "clone_children",
    "noprefix",
    "release_agent",
    "nsdelegate",
];

/// Processes in a group and in those below it.
fn processes_below(dir: &Path, found: &mut Vec<i32>) -> io::Result<()> {
    let listed = match fs::read_to_string(dir.join("cgroup.procs")) {
        Ok(listed) => listed,
        // A group of threads: their processes are listed above it.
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
    for child in groups_below(dir)? {
        processes_below(&child, found)?;
    }
    Ok(())
}

fn groups_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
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

/// The group was removed, before or while it was read.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV))
}

/// Kills everything in a group until nothing is left. Something that forks without end loses too: first it may not
/// fork any more.
pub(crate) fn kill_all(dir: &Path) -> io::Result<()> {
    for attempt in 0..KILL_ATTEMPTS_MAX {
        let mut processes = Vec::new();
        processes_below(dir, &mut processes)?;
        if processes.is_empty() {
            return Ok(());
        }
        if attempt == 0 {
            // Version 2 kills a whole group at once. Version 1 stops at the limit, which is there if the directory is
            // that of the controller for processes.
            let _ = fs::write(dir.join("cgroup.kill"), "1");
            let _ = fs::write(dir.join("pids.max"), "0");
        }
        for pid in processes {
            let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL);
        }
        std::thread::sleep(KILL_PAUSE.min(Duration::from_millis(1 << attempt.min(5))));
    }
    Err(io::Error::new(
        io::ErrorKind::TimedOut,
        format!("processes in {} do not end though they were killed", dir.display()),
    ))
}

fn remove_tree(dir: &Path) -> io::Result<()> {
    for child in groups_below(dir)? {
        remove_tree(&child)?;
    }
    let mut attempts = 0;
    loop {
        match fs::remove_dir(dir) {
            Ok(()) => return Ok(()),
            Err(error) if is_gone(&error) => return Ok(()),
            // A process counts until it is reaped, by whoever is its parent.
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) && attempts < 100 => attempts += 1,
            Err(error) => {
                return Err(io::Error::new(
                    error.kind(),
                    format!("removing {}: {error}", dir.display()),
                ));
            }
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_is_found() {
        let mounts = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";
        let found = Hierarchies::read(mounts).expect("hierarchies");
        assert!(found.unified());
        assert_eq!(found.dir("memory", "/a/b"), Some("/sys/fs/cgroup/a/b".into()));
        assert_eq!(found.dirs("a").len(), 1);
    }

    #[test]
    fn version_1_is_found_beside_an_empty_version_2() {
        let mounts = "\
            32 23 0:29 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755\n\
            33 32 0:30 / /sys/fs/cgroup/cpu,cpuacct rw,relatime - cgroup cgroup rw,cpu,cpuacct\n\
            40 32 0:37 / /sys/fs/cgroup/pids rw,relatime - cgroup cgroup rw,pids\n\
            41 32 0:38 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,name=systemd\n\
            42 32 0:39 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let found = Hierarchies::read(mounts).expect("hierarchies");
        assert!(!found.unified());
        assert_eq!(found.dir("cpuacct", "/a"), Some("/sys/fs/cgroup/cpu,cpuacct/a".into()));
        assert_eq!(found.dir("memory", "/a"), None);
        assert_eq!(found.dirs("/a").len(), 3);
        assert_eq!(found.processes("x"), Some("/sys/fs/cgroup/pids/x".into()));
    }

    #[test]
    fn a_machine_without_has_none() {
        assert_eq!(Hierarchies::read("22 1 254:0 / / rw - ext4 /dev/vda rw\n"), None);
    }
}
