//! Recovery at startup (reconnecting to shims, removing incomplete state), and reset of all runtime state.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use foundation::input;
use foundation::sync::try_blocking;
use futures_util::future::join_all;
use parking_lot::RwLock;
use tokio::sync::broadcast;
use tokio_util::task::TaskTracker;

use super::sandboxes::{clear_run_dir, remove_dir};
use super::state::{Container, Lifecycle, Sandbox, pod_cgroup};
use super::{EVENTS_KEPT, Embedded, EmbeddedOptions, Inner, StartError};
use crate::cgroup::Hierarchies;
use crate::client::Executable;
use crate::layout::{self, Layout};
use crate::protocol::{Request, SOCKET, line};
use crate::records::{self, ContainerRecord, SandboxRecord};
use crate::{host, mounts};

/// Time allowed for a shim to stop its pod during a reset.
const RESET_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the state directories and detects host features. Starts no tasks.
pub(super) async fn prepare(options: EmbeddedOptions) -> Result<Embedded, StartError> {
    let layout = Layout {
        dir: options.dir.clone(),
        run_dir: options.run_dir.clone(),
    };
    let work = move || -> Result<Embedded, StartError> {
        let lacking = host::missing().into_iter().find(|problem| problem.fatal);
        if let Some(problem) = lacking {
            return Err(StartError::Missing(problem.what, problem.consequence));
        }
        let cgroups = Hierarchies::detect().map_err(StartError::Cgroups)?;
        if let Some(dir) = cgroups.dir("pids", &options.cgroup)
            && let Err(error) = crate::cgroup::allow_forks(&dir)
        {
            tracing::warn!(cgroup = %dir.display(), %error, "failed to lift pids.max of 0; pods cannot start");
        }
        for path in [&layout.sandboxes(), &layout.containers(), &layout.run_dir] {
            let made = fs::DirBuilder::new().recursive(true).mode(0o711).create(path);
            made.map_err(|source| StartError::Directory {
                path: path.clone(),
                source,
            })?;
        }
        let boot = clear_other_boot(&layout);
        boot.map_err(|source| StartError::Directory {
            path: layout.run_dir.clone(),
            source,
        })?;
        Ok(Embedded(Arc::new(Inner {
            code_cache: crate::guest::cache::CodeCache::new(layout.dir.join("compiled")),
            executable: Executable::new(options.executable.clone()),
            host: host::detect(&layout.run_dir, &[&layout.dir, options.images.dir()]),
            cgroups,
            layout,
            options,
            log_limits: RwLock::new(None),
            sandboxes: RwLock::new(BTreeMap::new()),
            containers: RwLock::new(BTreeMap::new()),
            events: broadcast::Sender::new(EVENTS_KEPT),
            readiness: Arc::default(),
            tasks: TaskTracker::new(),
        })))
    };
    try_blocking(work, |error| {
        StartError::Missing("a working runtime".to_owned(), error.to_string())
    })
    .await
}

/// Clears `run_dir` if its contents are from a previous boot.
fn clear_other_boot(layout: &Layout) -> io::Result<()> {
    // Every release compares the line break too.
    let now = foundation::boot::id()? + "\n";
    if input::read_to_string(layout.boot(), input::KIB).is_ok_and(|boot| boot == now) {
        return Ok(());
    }
    for entry in fs::read_dir(&layout.run_dir)? {
        let path = entry?.path();
        if path.is_dir() {
            clear_run_dir(&path)?;
        }
    }
    fs::write(layout.boot(), now)
}

impl Embedded {
    /// Loads the sandboxes and containers on disk. Cleanup failures are logged and left for a later attempt.
    pub(super) async fn recover(&self) {
        let layout = &self.0.layout;
        let mut half_made = Vec::new();
        for id in layout::ids(&layout.sandboxes()) {
            let dirs = layout.sandbox(&id);
            let record: Option<SandboxRecord> = records::read(&dirs.record());
            let known = record.is_some();
            let record = record.unwrap_or_else(|| SandboxRecord {
                id: id.clone(),
                ..Default::default()
            });
            let complete = known && record.complete;
            let sandbox = Arc::new(Sandbox::new(record, dirs));
            if !complete {
                half_made.push(sandbox.clone());
            }
            self.0.sandboxes.write().insert(id, sandbox);
        }
        self.recover_containers().await;

        let sandboxes: Vec<_> = self.0.sandboxes.read().values().cloned().collect();
        // Reconnect concurrently, so that one unresponsive shim does not delay other pods.
        join_all(sandboxes.iter().map(|sandbox| self.reconnect_sandbox(sandbox))).await;
        for sandbox in half_made {
            tracing::info!(sandbox = %sandbox.id, "removing incomplete sandbox");
            if let Err(error) = self.remove_sandbox(&sandbox).await {
                tracing::warn!(sandbox = %sandbox.id, %error, "failed to remove incomplete sandbox");
            }
        }
        self.remove_orphans().await;
    }

    /// Reconnects to a sandbox's shim and updates the state of its containers.
    async fn reconnect_sandbox(&self, sandbox: &Arc<Sandbox>) {
        let (complete, stopped) = {
            let record = sandbox.record.lock();
            (record.complete, record.stopped)
        };
        if !complete {
            return;
        }
        if !stopped {
            match self.watch(sandbox).await {
                Ok(()) => sandbox.set_ready(true),
                Err(error) => {
                    tracing::info!(
                        sandbox = %sandbox.id,
                        %error,
                        "failed to reconnect to pod shim; marking the sandbox not ready"
                    );
                }
            }
        }
        self.mark_lost_containers(sandbox);
    }

    async fn recover_containers(&self) {
        let layout = &self.0.layout;
        for id in layout::ids(&layout.containers()) {
            let dirs = layout.container(&id);
            let record: Option<ContainerRecord> = records::read(&dirs.record());
            let sandbox = record.as_ref().and_then(|record| self.sandbox(&record.sandbox).ok());
            let (Some(record), Some(sandbox)) = (record.clone().filter(|record| record.complete), sandbox) else {
                tracing::info!(container = %id, "removing incomplete container");
                let group = record.map(|record| record.group).filter(|group| !group.is_empty());
                if let Err(error) = self.clear_container(&id, group, dirs.persistent, dirs.run).await {
                    tracing::warn!(container = %id, %error, "failed to remove incomplete container");
                }
                continue;
            };
            let life = match dirs.read_exit() {
                Some(exit) => Lifecycle::Ended(exit),
                None => Lifecycle::Created,
            };
            let container = Container::new(id.clone(), sandbox, dirs, record);
            container.life.send_replace(life);
            self.0.containers.write().insert(id, Arc::new(container));
        }
    }

    /// Marks as lost any started container that is known to neither the shim nor an exit file.
    fn mark_lost_containers(&self, sandbox: &Arc<Sandbox>) {
        for container in self.containers_of(&sandbox.id) {
            if *container.life.borrow() != Lifecycle::Created || !container.dirs.started().exists() {
                continue;
            }
            // The container may have exited since its exit file was last read.
            match container.dirs.read_exit() {
                Some(exit) => self.ended(&container, exit),
                None if sandbox.is_ready() => {}
                None => {
                    let started_at = container.dirs.started_at().unwrap_or_default();
                    container.life.send_replace(Lifecycle::Running { pid: 0, started_at });
                    self.handle_shim_exit(sandbox);
                }
            }
        }
    }

    /// Removes run directories and image references that belong to no known sandbox or container.
    async fn remove_orphans(&self) {
        let layout = self.0.layout.clone();
        let sandboxes: Vec<String> = self.0.sandboxes.read().keys().cloned().collect();
        let containers: Vec<String> = self.0.containers.read().keys().cloned().collect();
        let strays = |dir: &str, known: &[String]| -> Vec<PathBuf> {
            let dir = layout.run_dir.join(dir);
            let ids = layout::ids(&dir).into_iter().filter(|id| !known.contains(id));
            ids.map(|id| dir.join(id)).collect()
        };
        let (pods, rest) = (strays("sandboxes", &sandboxes), strays("containers", &containers));
        let cleared = super::blocking(move || {
            for pod in &pods {
                end_pod(pod);
            }
            let all = pods.iter().chain(&rest).try_for_each(|dir| clear_run_dir(dir));
            all.map_err(super::error_context("failed to clear run directory"))
        });
        if let Err(error) = cleared.await {
            tracing::warn!(%error, "failed to remove stale sandbox and container directories");
        }
        let images = &self.0.options.images;
        let known = |holder: &str| {
            holder
                .get(..64)
                .is_some_and(|id| containers.iter().any(|known| known == id))
        };
        for holder in images.holders().into_iter().filter(|holder| !known(holder)) {
            if let Err(error) = images.release(&holder).await {
                tracing::warn!(%holder, %error, "failed to release image layers of removed container");
            }
        }
    }
}

/// Failure of [`reset`].
#[derive(Debug, thiserror::Error)]
#[error("{what}: {source}")]
pub struct ResetError {
    /// The step that failed.
    pub what: String,
    /// The underlying error.
    pub source: io::Error,
}

/// Stops all pods and removes everything that the runtime created: processes, cgroups, mounts, namespaces and files. No
/// runtime may be using the directories. Network state outside the pods' namespaces is left to the network
/// implementation.
pub fn reset(dir: &Path, run_dir: &Path, cgroup: &str) -> Result<(), ResetError> {
    let failed = |what: &str| {
        let what = what.to_owned();
        move |source| ResetError { what, source }
    };
    let layout = Layout {
        dir: dir.to_owned(),
        run_dir: run_dir.to_owned(),
    };
    for id in layout::ids(&run_dir.join("sandboxes")) {
        end_pod(&layout.sandbox(&id).run);
        // The file outlasts the mount namespace in which it was a mount point.
        crate::namespaces::unpublish(&id).map_err(failed("failed to remove a pod's network namespace"))?;
    }
    if let Ok(cgroups) = Hierarchies::detect() {
        let containers = layout::ids(&layout.containers()).into_iter();
        let mut groups: Vec<String> = containers
            .filter_map(|id| records::read::<ContainerRecord>(&layout.container(&id).record()))
            .map(|record| record.group)
            .collect();
        groups.extend(layout::ids(&layout.sandboxes()).into_iter().filter_map(|id| {
            let record: SandboxRecord = records::read(&layout.sandbox(&id).record())?;
            Some(format!(
                "{}/{id}",
                pod_cgroup(&record.config.unwrap_or_default(), cgroup)
            ))
        }));
        groups.push(cgroup.to_owned());
        // An empty name or `/` would be the root cgroup, with every process on the host.
        for group in groups.iter().filter(|group| !group.trim_matches('/').is_empty()) {
            cgroups.remove(group).map_err(failed("failed to remove pod cgroups"))?;
        }
    }
    clear_run_dir(run_dir).map_err(failed("failed to remove pod mounts"))?;
    for dir in [layout.sandboxes(), layout.containers(), dir.join(super::trial::NAME)] {
        for mounted in mounts::mounted_below(&dir).map_err(failed("failed to list pod mounts"))? {
            mounts::unmount(&mounted).map_err(failed("failed to remove pod mounts"))?;
        }
        remove_dir(&dir).map_err(failed("failed to remove pod directories"))?;
    }
    Ok(())
}

/// Tells a shim to stop its pod and waits for the response. Does nothing if no shim is running.
fn end_pod(run: &Path) {
    let end = || -> io::Result<()> {
        let dir = fs::File::open(run)?;
        let mut shim = UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()))?;
        shim.set_read_timeout(Some(RESET_TIMEOUT))?;
        shim.write_all(&line(&Request::End))?;
        let mut answer = String::new();
        io::BufReader::new(shim).read_line(&mut answer)?;
        Ok(())
    };
    if let Err(error) = end() {
        tracing::debug!(dir = %run.display(), %error, "failed to contact pod shim; assuming it has exited");
    }
}
