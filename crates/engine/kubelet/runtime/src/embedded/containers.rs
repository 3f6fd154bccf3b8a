//! Container lifecycle: create, start, stop, remove, update resources and reopen the log.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_cri::{RuntimeError, v1};
use foundation::task;
use tokio::time::timeout;

use super::sandboxes::{clear_run_dir, new_id, remove_dir, unexpected};
use super::state::{self, Container, Lifecycle, Sandbox, namespaces};
use super::{Embedded, blocking, error_context};
use crate::cgroup::{limits, stats};
use crate::idmap::IdMap;
use crate::mounts::Overlay;
use crate::protocol::{Exit, Failure, Request, Response, Start};
use crate::records::{self, ContainerRecord};

/// Time allowed for a container to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(60);

impl Embedded {
    pub(super) async fn make_container(
        &self,
        sandbox: &Arc<Sandbox>,
        config: v1::ContainerConfig,
    ) -> Result<String, RuntimeError> {
        let metadata = config.metadata.clone();
        let metadata = metadata.ok_or_else(|| RuntimeError::Invalid("container config has no metadata".to_owned()))?;
        if !sandbox.is_ready() {
            return Err(RuntimeError::Failed(format!("sandbox {} is not running", sandbox.id)));
        }
        // Replace an earlier container with the same name and attempt if it was never started.
        let same = |other: &Arc<Container>| {
            let other = other
                .record
                .lock()
                .status
                .as_ref()
                .and_then(|status| status.metadata.clone());
            other.as_ref() == Some(&metadata)
        };
        if let Some(earlier) = self.containers_of(&sandbox.id).into_iter().find(same) {
            if *earlier.life.borrow() != Lifecycle::Created {
                return Err(RuntimeError::Failed(format!(
                    "container {} with attempt {} already exists in the sandbox: {}",
                    metadata.name, metadata.attempt, earlier.id
                )));
            }
            self.drop_container(&earlier).await?;
        }

        let id = new_id()?;
        let dirs = self.0.layout.container(&id);
        let made = self.build(&id, sandbox, config, &dirs).await;
        let record = match made {
            Ok(record) => record,
            Err(error) => {
                self.clear_container(&id, None, dirs.persistent, dirs.run).await?;
                return Err(error);
            }
        };
        let container = Arc::new(Container::new(id.clone(), sandbox.clone(), dirs, record));
        self.0.containers.write().insert(id.clone(), container.clone());
        if !sandbox.is_ready() {
            // The sandbox stopped concurrently, and its removal may have missed this container.
            self.drop_container(&container).await?;
            return Err(RuntimeError::Failed(format!("sandbox {} is not running", sandbox.id)));
        }
        self.publish_event(&id, sandbox, v1::ContainerEventType::ContainerCreatedEvent);
        Ok(id)
    }

    pub(super) async fn run_container(&self, container: &Arc<Container>) -> Result<(), RuntimeError> {
        let _guard = container.op_lock.lock().await;
        match &*container.life.borrow() {
            Lifecycle::Created => {}
            Lifecycle::Running { .. } => return Ok(()),
            Lifecycle::Ended(_) => {
                let what = format!("container {} has exited and cannot be started again", container.id);
                return Err(RuntimeError::Failed(what));
            }
        }
        let record = container.record.lock().clone();
        let dirs = container.dirs.clone();
        let userxattr = self.0.options.images.userxattr();
        let (layers, marker) = (record.layers.clone(), dirs.clone());
        let own = IdMap::of(&namespaces(&container.sandbox.config())).ok().flatten();
        let users = own.as_ref().map(|_| container.sandbox.dirs.namespace("user"));
        let owner = own.map_or((0, 0), |own| own.root());
        blocking(move || {
            let mounted = fs::read_dir(dirs.rootfs()).is_ok_and(|mut entries| entries.next().is_some());
            if !mounted {
                mount_root(&dirs, &layers, userxattr, users.as_deref(), owner)
                    .map_err(error_context("failed to mount the container rootfs"))?;
            }
            fs::write(marker.started(), "").map_err(error_context("failed to record the container start"))
        })
        .await?;

        let answer = self
            .request_shim(
                &container.sandbox,
                &Request::Start(self.start_request(container, &record)),
            )
            .await;
        let failure = match answer {
            Ok(Response::Running { pid, started_at, .. }) => {
                container.life.send_if_modified(|life| {
                    // The container may have exited already.
                    let created = *life == Lifecycle::Created;
                    if created {
                        *life = Lifecycle::Running { pid, started_at };
                    }
                    created
                });
                self.publish_event(
                    &container.id,
                    &container.sandbox,
                    v1::ContainerEventType::ContainerStartedEvent,
                );
                return Ok(());
            }
            Ok(Response::Failed(failure)) => failure,
            Ok(other) => Failure::other(unexpected(&other).to_string()),
            Err(error) => Failure::other(error.to_string()),
        };
        let message = format!("unable to start container process: {}", failure.message);
        let exit = Exit {
            finished_at: state::now(),
            code: failure.code,
            reason: "StartError".to_owned(),
            message: message.clone(),
            ..Exit::default()
        };
        let written = fs::write(container.dirs.exit(), crate::protocol::line(&exit));
        if let Err(error) = written {
            tracing::warn!(container = %container.id, %error, "failed to write container exit status");
        }
        self.ended(container, exit);
        Err(RuntimeError::Failed(message))
    }

    fn start_request(&self, container: &Container, record: &ContainerRecord) -> Start {
        let log = record
            .status
            .as_ref()
            .map(|status| status.log_path.clone())
            .filter(|path| !path.is_empty());
        Start {
            container: container.id.clone(),
            bundle: container.dirs.persistent.clone(),
            state: container.sandbox.dirs.state(),
            exit: container.dirs.exit(),
            log: log.map(PathBuf::from),
            log_limits: *self.0.log_limits.read(),
            terminal: record.terminal,
            stdin: record.stdin,
            stdin_once: record.stdin_once,
            leftovers: self
                .0
                .cgroups
                .processes(&record.group)
                .filter(|_| record.shared_processes),
            oom_events: stats::oom_events(&self.0.cgroups, &record.group),
            pause: false,
        }
    }

    /// Records a container's exit, publishes the event, and releases its cgroup and mounts.
    pub(super) fn ended(&self, container: &Arc<Container>, exit: Exit) {
        let news = container.life.send_if_modified(|life| {
            let news = !matches!(life, Lifecycle::Ended(_));
            if news {
                *life = Lifecycle::Ended(exit);
            }
            news
        });
        if !news {
            return;
        }
        self.publish_event(
            &container.id,
            &container.sandbox,
            v1::ContainerEventType::ContainerStoppedEvent,
        );
        let (cgroups, group) = (self.0.cgroups.clone(), container.record.lock().group.clone());
        let container = container.clone();
        task::isolated("exited container cleanup", async move {
            let _guard = container.op_lock.lock().await;
            let run = container.dirs.run.clone();
            let clear = move || cgroups.remove(&group).and_then(|()| clear_run_dir(&run));
            if let Err(error) = blocking(move || clear().map_err(error_context("failed to clean up container"))).await {
                tracing::warn!(container = %container.id, %error, "failed to clean up exited container");
            }
        })
        .spawn_tracked(&self.0.tasks);
    }

    pub(super) async fn end_container(&self, container: &Arc<Container>, grace: Duration) -> Result<(), RuntimeError> {
        if container.pid().is_none() {
            return Ok(());
        }
        let signal = |signal: i32| Request::Signal {
            container: container.id.clone(),
            signal,
        };
        if !grace.is_zero() {
            let polite = container.record.lock().stop_signal;
            // Many programs abandon their graceful shutdown on a second signal.
            if !container.signalled.load(Ordering::Relaxed) {
                self.request_shim(&container.sandbox, &signal(polite)).await?;
                container.signalled.store(true, Ordering::Relaxed);
            }
            if self.wait(container, grace).await {
                return Ok(());
            }
        }
        self.request_shim(&container.sandbox, &signal(libc::SIGKILL)).await?;
        match self.wait(container, KILL_TIMEOUT).await {
            true => Ok(()),
            false => Err(RuntimeError::Timeout(format!(
                "container {} did not exit after SIGKILL",
                container.id
            ))),
        }
    }

    /// Waits until a container is not running. Returns `false` on timeout.
    async fn wait(&self, container: &Container, longest: Duration) -> bool {
        let mut life = container.life.subscribe();
        let ended = async { drop(life.wait_for(|life| !matches!(life, Lifecycle::Running { .. })).await) };
        timeout(longest, ended).await.is_ok()
    }

    pub(super) async fn drop_container(&self, container: &Arc<Container>) -> Result<(), RuntimeError> {
        let _guard = container.op_lock.lock().await;
        self.end_container(container, Duration::ZERO).await?;
        let group = container.record.lock().group.clone();
        let dirs = container.dirs.clone();
        self.clear_container(&container.id, Some(group), dirs.persistent, dirs.run)
            .await?;
        if self.0.containers.write().remove(&container.id).is_some() {
            self.publish_event(
                &container.id,
                &container.sandbox,
                v1::ContainerEventType::ContainerDeletedEvent,
            );
        }
        Ok(())
    }

    /// Removes the cgroup, mounts, files and image references of a stopped container.
    pub(super) async fn clear_container(
        &self,
        id: &str,
        group: Option<String>,
        persistent: PathBuf,
        run: PathBuf,
    ) -> Result<(), RuntimeError> {
        let cgroups = self.0.cgroups.clone();
        blocking(move || {
            if let Some(group) = group {
                cgroups
                    .remove(&group)
                    .map_err(error_context("failed to remove the container cgroup"))?;
            }
            clear_run_dir(&run).map_err(error_context("failed to unmount the container rootfs"))?;
            remove_dir(&persistent).map_err(error_context("failed to remove the container directory"))
        })
        .await?;
        let images = &self.0.options.images;
        for holder in images.holders().into_iter().filter(|holder| holder.starts_with(id)) {
            images.release(&holder).await.map_err(super::images::image_error)?;
        }
        Ok(())
    }

    pub(super) async fn update_limits(
        &self,
        container: &Arc<Container>,
        resources: v1::LinuxContainerResources,
    ) -> Result<(), RuntimeError> {
        let _guard = container.op_lock.lock().await;
        if matches!(*container.life.borrow(), Lifecycle::Ended(_)) {
            return Err(RuntimeError::Failed(format!("container {} has exited", container.id)));
        }
        let running = container.pid().is_some();
        let mut record = container.record.lock().clone();
        let settings = limits::settings(&self.0.cgroups, &record.group, &resources);
        let resources_of = record.status.get_or_insert_default().resources.get_or_insert_default();
        merge(resources_of.linux.get_or_insert_default(), resources);
        let (dirs, changed) = (container.dirs.clone(), record.clone());
        blocking(move || {
            if running {
                limits::apply(&settings).map_err(error_context("failed to update container cgroup limits"))?;
            } else {
                super::create::change_settings(&dirs.persistent, settings)
                    .map_err(error_context("failed to update container resources"))?;
            }
            records::write(&dirs.record(), &changed).map_err(error_context("failed to write the container record"))
        })
        .await?;
        *container.record.lock() = record;
        Ok(())
    }

    pub(super) async fn reopen_log(&self, container: &Arc<Container>) -> Result<(), RuntimeError> {
        if container.pid().is_none() {
            return Err(RuntimeError::Failed(format!(
                "container {} is not running",
                container.id
            )));
        }
        let request = Request::Reopen {
            container: container.id.clone(),
        };
        match self.request_shim(&container.sandbox, &request).await? {
            Response::Done => Ok(()),
            Response::Failed(failure) => Err(error_context("failed to reopen the container log")(failure.message)),
            other => Err(unexpected(&other)),
        }
    }
}

/// Overwrites `old` with the fields that are set in `new`.
fn merge(old: &mut v1::LinuxContainerResources, new: v1::LinuxContainerResources) {
    for (old, new) in [
        (&mut old.cpu_period, new.cpu_period),
        (&mut old.cpu_quota, new.cpu_quota),
        (&mut old.cpu_shares, new.cpu_shares),
        (&mut old.memory_limit_in_bytes, new.memory_limit_in_bytes),
        (&mut old.memory_swap_limit_in_bytes, new.memory_swap_limit_in_bytes),
        (&mut old.oom_score_adj, new.oom_score_adj),
    ] {
        if new != 0 {
            *old = new;
        }
    }
    for (old, new) in [
        (&mut old.cpuset_cpus, new.cpuset_cpus),
        (&mut old.cpuset_mems, new.cpuset_mems),
    ] {
        if !new.is_empty() {
            *old = new;
        }
    }
    if !new.hugepage_limits.is_empty() {
        old.hugepage_limits = new.hugepage_limits;
    }
    old.unified.extend(new.unified);
}

/// Mounts a container's rootfs: the image layers with a writable layer on top. If `users`, the pod's user namespace
/// file, is given, the layers are idmapped; `owner` is the host UID and GID of the pod's root.
pub(super) fn mount_root(
    dirs: &crate::layout::ContainerDirs,
    layers: &[String],
    userxattr: bool,
    users: Option<&Path>,
    owner: (u32, u32),
) -> std::io::Result<()> {
    let (upper, work) = (dirs.upper(), dirs.work());
    fs::create_dir_all(&upper)?;
    // The upper directory's mode and owner become those of `/` in the container.
    fs::set_permissions(&upper, fs::Permissions::from_mode(0o755))?;
    std::os::unix::fs::chown(&upper, Some(owner.0), Some(owner.1))?;
    // A volatile mount leaves a marker in `workdir`, which after a crash makes the kernel refuse to mount again.
    remove_dir(&work)?;
    fs::create_dir_all(&work)?;
    let overlay = Overlay {
        layers,
        upper: Some((&upper, &work)),
        userxattr,
    };
    overlay.mount_by(users, &dirs.rootfs(), &dirs.run.join("names"))
}
