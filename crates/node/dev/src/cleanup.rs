//! Removal of everything that a development cluster has on the host, however its supervisor ends.
//!
//! The kernel kills the members with their supervisor. Each member with pods has a cleanup process in its namespaces,
//! and each cluster has a watcher on the host. They wait on pipes, outside the supervisor's process group. If they are
//! killed as well, the next command on the cluster's directory runs [`sweep`].

use std::io::{self, PipeWriter};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_cli::output::{clean, note};
use engenho_cli::process::wait_for_exit;
use engenho_cni::Lan;
use engenho_mounts::Protected;
use foundation::Wait;
use foundation::paths::Paths;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;

use super::cluster_dir::{self, CleanupLock, ClusterDir, TEMPORARY_PREFIX};
use super::helper::{self, Role};
use super::mount_point::MountPoint;
use super::namespaces::{self, VOLUMES};
use super::sandbox;

/// Maximum time for the removal of one member's pods.
pub(crate) const MEMBER_DEADLINE: Duration = Duration::from_secs(90);
/// Time in which the last resources of an exited member and of killed pods become free.
const RELEASE_DEADLINE: Duration = Duration::from_secs(10);

/// The process that runs [`sweep`] once the supervisor and the members' cleanup processes have ended.
pub(crate) struct Watcher {
    child: Child,
    /// The watcher starts when the last copy is closed.
    pub alive: PipeWriter,
}

impl Watcher {
    /// Starts the watcher, which also removes the directory `copies`.
    pub(crate) fn start(dir: &ClusterDir, copies: Option<&Path>) -> io::Result<Self> {
        let (reader, alive) = io::pipe()?;
        let mut command = helper::command(Role::Watcher, dir.path());
        // The open file carries the lock, so the cluster counts as busy until the watcher is done.
        command.args(copies).stdin(reader).stdout(dir.cleanup_lock()?);
        Ok(Self {
            child: command.spawn()?,
            alive,
        })
    }

    /// Ends the watcher, after this process has cleaned up.
    pub(crate) async fn dismiss(mut self) {
        let _ = self.child.kill().await;
    }
}

fn wait_for_end_of_input() {
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
}

/// Runs the watcher.
pub(crate) async fn watch(dir: &Path, copies: Option<&Path>) -> Result<()> {
    wait_for_end_of_input();
    if let Some(copies) = copies {
        let _ = std::fs::remove_dir_all(copies);
    }
    sweep(dir).await
}

/// Runs a member's cleanup process, in that member's namespaces.
pub(crate) async fn clean_after_member(data_dir: &Path) -> Result<()> {
    let parent = rustix::process::getppid().and_then(|pid| network_namespace(pid.as_raw_nonzero().get()));
    let own = std::fs::read_link("/proc/self/ns/net")?;
    ensure!(
        parent.is_some_and(|parent| parent != own),
        "only `engenho dev` starts this process"
    );
    wait_for_end_of_input();
    let cleaned = clean_member(data_dir).await;
    kill_others_in(&own);
    cleaned
}

/// Removes the pods of a member whose cleanup process is gone. New namespaces keep the reset away from the host's network.
pub(crate) async fn clean_orphan(data_dir: &Path) -> Result<()> {
    if sandbox::root::of(data_dir).exists() {
        sandbox::root::enter("cleanup", data_dir, &[])?;
        return clean_member(data_dir).await;
    }
    let _volumes = MountPoint::open(Path::new(VOLUMES))?;
    namespaces::enter("cleanup", &data_dir.join("volumes"))?;
    clean_member(data_dir).await
}

async fn clean_member(data_dir: &Path) -> Result<()> {
    ensure!(wait_for_exit(data_dir), "a member still runs in {}", data_dir.display());
    let helpers = engenho_traffic::stop_helpers(data_dir);
    // A member releases its data directory before its claim on the network.
    let deadline = Wait::new("the removal of the pods", RELEASE_DEADLINE);
    let reset = async || {
        engenho_pods::reset(data_dir, true)
            .await
            .map_err(|error| format!("{error:#}"))
    };
    deadline.until(reset).await?;
    let paths = Paths::new(data_dir);
    // The reset skips a member that ended before its kubelet started. The standard paths are not the member's own.
    if paths.log_links.is_none() {
        Protected::new([])?.remove_rest(&paths.run)?;
    }
    helpers.context("failed to stop the gateway's processes")
}

fn network_namespace(pid: i32) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/ns/net")).ok()
}

/// Kills the helpers that a reset does not know, such as a running backup.
fn kill_others_in(namespace: &Path) {
    let own = std::process::id().to_string();
    // Otherwise /proc has the numbers of another PID namespace.
    if !std::fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&own)) {
        return;
    }
    let names = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let others = names.filter_map(|entry| entry.file_name().into_string().ok().filter(|name| *name != own));
    for pid in others.filter_map(|name| name.parse::<i32>().ok()) {
        if network_namespace(pid).as_deref() == Some(namespace)
            && let Some(pid) = Pid::from_raw(pid)
        {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// Removes what the cluster's last run has left on the host, and the directory if it is temporary. The caller holds
/// the [`CleanupLock`]. After a failure the directory stays, so that the call can be repeated.
pub(crate) async fn sweep(dir: &Path) -> Result<()> {
    if let Some(run) = cluster_dir::last_run(dir) {
        let members = cluster_dir::members(dir);
        let sandbox = sandbox::root::of(&dir.join("n1"));
        if foundation::boot::id().is_ok_and(|boot| boot != run.boot_id) {
            // A sandbox has its /run on disk, and the PIDs in it mean nothing after a reboot.
            Protected::new([])?.remove_rest(&sandbox.join("run"))?;
        }
        let sweeps = members.iter().map(|member| sweep_member(member, run.has_pods));
        let swept = futures_util::future::join_all(sweeps).await;
        if run.has_pods && !sandbox.exists() {
            let others_run = Lan::remove_abandoned(dir.join("network")).await;
            // Clusters of earlier releases hold no lock on the mount point, and are known only by their bridges.
            if !others_run.context("failed to remove the members' network")? {
                MountPoint::remove(Path::new(VOLUMES));
            }
        }
        swept.into_iter().collect::<Result<()>>()?;
        cluster_dir::end_run(dir)?;
    }
    if cluster_dir::is_temporary(dir) {
        remove_dir(dir)?;
    }
    Ok(())
}

/// Removes what one member that has exited still has on the host.
pub(crate) async fn sweep_member(data_dir: &Path, has_pods: bool) -> Result<()> {
    ensure!(wait_for_exit(data_dir), "a member still runs in {}", data_dir.display());
    if !has_pods {
        return engenho_traffic::stop_helpers(data_dir).context("failed to stop the gateway's processes");
    }
    if Paths::new(data_dir).external_components.exists() {
        let mut command = helper::command(Role::Orphan, data_dir);
        let output = command
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()?
            .wait_with_output();
        let has_succeeded = tokio::time::timeout(MEMBER_DEADLINE, output).await;
        ensure!(
            matches!(has_succeeded, Ok(Ok(output)) if output.status.success()),
            "failed to remove the pods of the member in {}",
            data_dir.display()
        );
    }
    Ok(())
}

/// Removes a cluster's directory. The files that identify it go last.
pub(crate) fn remove_dir(dir: &Path) -> Result<()> {
    let mounts = Protected::new([])?;
    for path in cluster_dir::members(dir).iter().map(PathBuf::as_path).chain([dir]) {
        let kept = mounts.remove_rest(path)?;
        if let Some(mount) = kept.first() {
            anyhow::bail!("{} is a mounted file system: unmount it first", mount.display());
        }
    }
    Ok(())
}

/// Sweeps this user's temporary clusters in `base` of which every process was killed.
pub(crate) async fn sweep_abandoned(base: &Path) {
    let uid = rustix::process::geteuid().as_raw();
    for entry in std::fs::read_dir(base).into_iter().flatten().flatten() {
        let dir = entry.path();
        if entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX)
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == uid)
            // The directory of a sudo user's kubeconfigs has the same prefix, and no such mark.
            && cluster_dir::is_temporary(&dir)
            && cluster_dir::last_run(&dir).is_some()
            && let Ok(Some(_lock)) = CleanupLock::try_take(&dir)
            && let Err(error) = sweep(&dir).await
        {
            note(&clean(&format!(
                "warning: failed to remove the abandoned cluster {}: {error:#}",
                dir.display()
            )));
        }
    }
}
