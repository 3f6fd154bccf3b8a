//! Cleanup of a host's processes, mounts and cgroups. Pods outlive their member by design, so they have to be removed
//! here.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use foundation::{Wait, mountinfo};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};

use super::Host;

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// Timeout for killed processes to exit, and for cgroups to become empty.
const DEADLINE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(20);

/// The `/run` directory and the cgroup of a member with a non-default data directory. Both have the same name.
#[derive(Debug, Clone)]
pub(super) struct MemberPaths {
    pub(super) run: PathBuf,
    pub(super) group: String,
}

impl MemberPaths {
    pub(super) fn of(data_dir: &Path) -> Self {
        let hash = blake3::hash(data_dir.as_os_str().as_encoded_bytes()).to_hex();
        let group = format!("engenho-{}", &hash[..8]);
        Self {
            run: Path::new("/run").join(&group),
            group,
        }
    }

    /// Returns the cgroup's path in each hierarchy that has it.
    pub(super) fn groups(&self) -> Vec<PathBuf> {
        let root = Path::new(CGROUP_ROOT);
        let hierarchies = fs::read_dir(root).into_iter().flatten().flatten();
        let all = hierarchies.map(|entry| entry.path()).chain([root.to_owned()]);
        all.map(|hierarchy| hierarchy.join(&self.group))
            .filter(|group| group.is_dir())
            .collect()
    }
}

/// Kills all processes of a host, and removes its mounts, cgroups and sockets. The data directory is kept.
pub(super) fn clear(host: &Host) -> anyhow::Result<()> {
    let paths = MemberPaths::of(&host.data_dir);
    kill_all(host, &paths)?;
    unmount_below(&[&host.data_dir, &paths.run])?;
    engenho_blockdev::release_orphans(&paths.run.join("volumes")).context("failed to free the loop devices")?;
    for group in paths.groups() {
        remove_group(&group).with_context(|| format!("failed to remove {}", group.display()))?;
    }
    match fs::remove_dir_all(&paths.run) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("failed to remove {}", paths.run.display()))
        }
        _ => Ok(()),
    }
}

fn kill_all(host: &Host, paths: &MemberPaths) -> anyhow::Result<()> {
    let wait = Wait::new(
        format!("the processes of {} to exit after SIGKILL", host.name),
        DEADLINE,
    )
    .every(PAUSE);
    // Stop fork bombs first.
    for group in paths.groups() {
        for (file, value) in [("pids.max", "0"), ("cgroup.kill", "1")] {
            if group.join(file).exists() {
                // If this fails, the loop below kills the processes one by one.
                let _ = fs::write(group.join(file), value);
            }
        }
    }
    wait.block_until(|| {
        let mut found = BTreeSet::new();
        for group in paths.groups() {
            processes_below(&group, &mut found);
        }
        found.extend(host.processes().into_iter().filter_map(|pid| i32::try_from(pid).ok()));
        let own = i32::try_from(std::process::id()).unwrap_or_default();
        found.retain(|pid| *pid != own);
        if found.is_empty() {
            return Ok(());
        }
        for pid in found.iter().copied().filter_map(Pid::from_raw) {
            // The process may have exited in the meantime.
            let _ = kill_process(pid, Signal::KILL);
        }
        Err(format!("{found:?} are still running"))
    })?;
    Ok(())
}

fn processes_below(group: &Path, found: &mut BTreeSet<i32>) {
    let listed = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    found.extend(
        listed
            .lines()
            .filter_map(|line| line.parse::<i32>().ok())
            .filter(|pid| *pid > 0),
    );
    for below in groups_below(group) {
        processes_below(&below, found);
    }
}

fn groups_below(group: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(group).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.map(|entry| entry.path())
}

fn remove_group(group: &Path) -> io::Result<()> {
    for below in groups_below(group) {
        remove_group(&below)?;
    }
    let wait = Wait::new("the cgroup to become empty", DEADLINE).every(PAUSE);
    wait.block_until(|| match fs::remove_dir(group) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Ok(())),
        // A cgroup stays busy until its exited processes are reaped.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Err(error),
        done => Ok(done),
    })
    .map_err(|timed_out| io::Error::new(io::ErrorKind::ResourceBusy, timed_out))?
}

/// Unmounts everything below these directories, in reverse mount order.
fn unmount_below(folders: &[&Path]) -> anyhow::Result<()> {
    let mounts = || {
        let table = mountinfo::read().with_context(|| format!("failed to read {}", mountinfo::FILE))?;
        let points = table.into_iter().map(|mount| mount.point);
        let mut below: Vec<PathBuf> = points
            .filter(|point| folders.iter().any(|of| point.starts_with(of)))
            .collect();
        below.reverse();
        anyhow::Ok(below)
    };
    for point in mounts()? {
        // Some mounts disappear with their parents. Remaining ones are reported below.
        let _ = unmount(&point, UnmountFlags::DETACH);
    }
    match mounts()?.first() {
        None => Ok(()),
        Some(point) => bail!("failed to unmount {}", point.display()),
    }
}
