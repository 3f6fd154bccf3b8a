//! Containers: started, stopped, removed, and their limits changed.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::{RuntimeError, v1};
use tokio::time::timeout;

use super::sandboxes::{clear_run_dir, new_id, remove_dir, unexpected};
use super::state::{self, Container, Life, Sandbox, namespaces};
use super::{Embedded, blocking, during};
use crate::cgroup::{limits, stats};
use crate::idmap::IdMap;
use crate::mounts::Overlay;
use crate::protocol::{Answer, Exit, Failure, Request, Start};
use crate::records::{self, ContainerRecord};

/// How long a container may take to end after it was killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(60);

impl Embedded {
    pub(super) async fn make_container(
        &self,
        sandbox: &Arc<Sandbox>,
        config: v1::ContainerConfig,
    ) -> Result<String, RuntimeError> {
        let metadata = config.metadata.clone();
        let metadata = metadata.ok_or_else(|| RuntimeError::Invalid("the container has no metadata".to_owned()))?;
        if !sandbox.is_ready() {
            return Err(RuntimeError::Failed(format!("the sandbox {} has ended", sandbox.id)));
        }
        // One that was asked for before, but never started, gives way.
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
            if *earlier.life.borrow() != Life::Created {
                return Err(RuntimeError::Failed(format!(
                    "the sandbox has a container {} with attempt {} already: {}",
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
                self.clear_container(&id, None, dirs.kept, dirs.run).await?;
                return Err(error);
            }
        };
        let container = Arc::new(Container::new(id.clone(), sandbox.clone(), dirs, record));
        self.0.containers.write().insert(id.clone(), container.clone());
        if !sandbox.is_ready() {
            // It ended meanwhile, and whoever removes it may not have seen this container.
            self.drop_container(&container).await?;
            return Err(RuntimeError::Failed(format!("the sandbox {} has ended", sandbox.id)));
        }
        self.tell(&id, sandbox, v1::ContainerEventType::ContainerCreatedEvent);
        Ok(id)
    }

    pub(super) async fn run_container(&self, container: &Arc<Container>) -> Result<(), RuntimeError> {
        let _turn = container.turn.lock().await;
        match &*container.life.borrow() {
            Life::Created => {}
            Life::Running { .. } => return Ok(()),
            Life::Ended(_) => {
                let what = format!("the container {} has ended: it cannot be started again", container.id);
                return Err(RuntimeError::Failed(what));
            }
        }
        let record = container.record.lock().clone();
        let dirs = container.dirs.clone();
        let user_marks = self.0.options.images.userxattr();
        let (layers, marker) = (record.layers.clone(), dirs.clone());
        let own = IdMap::of(&namespaces(&container.sandbox.config())).ok().flatten();
        let users = own.as_ref().map(|_| container.sandbox.dirs.namespace("user"));
        let owner = own.map_or((0, 0), |own| own.root());
        blocking(move || {
            let mounted = fs::read_dir(dirs.rootfs()).is_ok_and(|mut entries| entries.next().is_some());
            if !mounted {
                mount_root(&dirs, &layers, user_marks, users.as_deref(), owner)
                    .map_err(during("mounting the image"))?;
            }
            fs::write(marker.started(), "").map_err(during("writing down the start of the container"))
        })
        .await?;

        let answer = self
            .ask(
                &container.sandbox,
                &Request::Start(self.start_request(container, &record)),
            )
            .await;
        let failure = match answer {
            Ok(Answer::Running { pid, started_at, .. }) => {
                container.life.send_if_modified(|life| {
                    // It may have ended already.
                    let created = *life == Life::Created;
                    if created {
                        *life = Life::Running { pid, started_at };
                    }
                    created
                });
                self.tell(
                    &container.id,
                    &container.sandbox,
                    v1::ContainerEventType::ContainerStartedEvent,
                );
                return Ok(());
            }
            Ok(Answer::Failed(failure)) => failure,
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
            tracing::warn!(container = %container.id, %error, "the end of a container cannot be written down");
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
            bundle: container.dirs.kept.clone(),
            state: container.sandbox.dirs.state(),
            exit: container.dirs.exit(),
            log: log.map(PathBuf::from),
            terminal: record.terminal,
            stdin: record.stdin,
            stdin_once: record.stdin_once,
            leftovers: self
                .0
                .trees
                .processes(&record.group)
                .filter(|_| record.shared_processes),
            oom_events: stats::oom_events(&self.0.trees, &record.group),
            pause: false,
        }
    }

    /// Takes note that a container has ended, tells everybody, and gives back what only running containers need.
    pub(super) fn ended(&self, container: &Arc<Container>, exit: Exit) {
        let news = container.life.send_if_modified(|life| {
            let news = !matches!(life, Life::Ended(_));
            if news {
                *life = Life::Ended(exit);
            }
            news
        });
        if !news {
            return;
        }
        self.tell(
            &container.id,
            &container.sandbox,
            v1::ContainerEventType::ContainerStoppedEvent,
        );
        let (trees, group) = (self.0.trees.clone(), container.record.lock().group.clone());
        let container = container.clone();
        self.0.tasks.spawn(async move {
            let _turn = container.turn.lock().await;
            let run = container.dirs.run.clone();
            let clear = move || trees.remove(&group).and_then(|()| clear_run_dir(&run));
            if let Err(error) = blocking(move || clear().map_err(during("clearing away"))).await {
                tracing::warn!(container = %container.id, %error, "an ended container still holds mounts or groups");
            }
        });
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
            self.ask(&container.sandbox, &signal(polite)).await?;
            if self.wait(container, grace).await {
                return Ok(());
            }
        }
        self.ask(&container.sandbox, &signal(libc::SIGKILL)).await?;
        match self.wait(container, KILL_TIMEOUT).await {
            true => Ok(()),
            false => Err(RuntimeError::Timeout(format!(
                "the container {} was killed, but does not end",
                container.id
            ))),
        }
    }

    /// Waits until a container doesn't run; `false` if that takes too long.
    async fn wait(&self, container: &Container, longest: Duration) -> bool {
        let mut life = container.life.subscribe();
        let ended = async { drop(life.wait_for(|life| !matches!(life, Life::Running { .. })).await) };
        timeout(longest, ended).await.is_ok()
    }

    pub(super) async fn drop_container(&self, container: &Arc<Container>) -> Result<(), RuntimeError> {
        let _turn = container.turn.lock().await;
        self.end_container(container, Duration::ZERO).await?;
        let group = container.record.lock().group.clone();
        let dirs = container.dirs.clone();
        self.clear_container(&container.id, Some(group), dirs.kept, dirs.run)
            .await?;
        if self.0.containers.write().remove(&container.id).is_some() {
            self.tell(
                &container.id,
                &container.sandbox,
                v1::ContainerEventType::ContainerDeletedEvent,
            );
        }
        Ok(())
    }

    /// Removes all traces of a container that doesn't run.
    pub(super) async fn clear_container(
        &self,
        id: &str,
        group: Option<String>,
        kept: PathBuf,
        run: PathBuf,
    ) -> Result<(), RuntimeError> {
        let trees = self.0.trees.clone();
        blocking(move || {
            if let Some(group) = group {
                trees
                    .remove(&group)
                    .map_err(during("removing the control group of the container"))?;
            }
            clear_run_dir(&run).map_err(during("unmounting the container"))?;
            remove_dir(&kept).map_err(during("removing the files of the container"))
        })
        .await?;
        let images = &self.0.options.images;
        for holder in images.holders().into_iter().filter(|holder| holder.starts_with(id)) {
            images.release(&holder).await.map_err(super::images::refusal)?;
        }
        Ok(())
    }

    pub(super) async fn update_limits(
        &self,
        container: &Arc<Container>,
        resources: v1::LinuxContainerResources,
    ) -> Result<(), RuntimeError> {
        let _turn = container.turn.lock().await;
        if matches!(*container.life.borrow(), Life::Ended(_)) {
            return Err(RuntimeError::Failed(format!(
                "the container {} has ended",
                container.id
            )));
        }
        let running = container.pid().is_some();
        let mut record = container.record.lock().clone();
        let settings = limits::settings(&self.0.trees, &record.group, &resources);
        let resources_of = record.status.get_or_insert_default().resources.get_or_insert_default();
        merge(resources_of.linux.get_or_insert_default(), resources);
        let (dirs, changed) = (container.dirs.clone(), record.clone());
        blocking(move || {
            if running {
                limits::apply(&settings).map_err(during("changing the limits of the container"))?;
            } else {
                super::make::change_settings(&dirs.kept, settings).map_err(during("changing the limits"))?;
            }
            records::write(&dirs.record(), &changed).map_err(during("writing down the limits"))
        })
        .await?;
        *container.record.lock() = record;
        Ok(())
    }

    pub(super) async fn reopen_log(&self, container: &Arc<Container>) -> Result<(), RuntimeError> {
        if container.pid().is_none() {
            return Err(RuntimeError::Failed(format!(
                "the container {} does not run",
                container.id
            )));
        }
        let request = Request::Reopen {
            container: container.id.clone(),
        };
        match self.ask(&container.sandbox, &request).await? {
            Answer::Done => Ok(()),
            Answer::Failed(failure) => Err(during("opening the log anew")(failure.message)),
            other => Err(unexpected(&other)),
        }
    }
}

/// Takes over what is set in `new`.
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

/// Mounts the root of a container: its image, and on top what it writes. With `users`, the file of the pod's user
/// namespace, all of that belongs to them, whose root is `owner` on the machine.
pub(super) fn mount_root(
    dirs: &crate::layout::ContainerDirs,
    layers: &[String],
    user_marks: bool,
    users: Option<&Path>,
    owner: (u32, u32),
) -> std::io::Result<()> {
    let (upper, work) = (dirs.upper(), dirs.work());
    fs::create_dir_all(&upper)?;
    // This is how the container sees its root.
    fs::set_permissions(&upper, fs::Permissions::from_mode(0o755))?;
    std::os::unix::fs::chown(&upper, Some(owner.0), Some(owner.1))?;
    // A mount before a crash leaves marks there, with which the kernel would refuse another.
    remove_dir(&work)?;
    fs::create_dir_all(&work)?;
    let overlay = Overlay {
        layers,
        upper: Some((&upper, &work)),
        user_marks,
    };
    overlay.mount_by(users, &dirs.rootfs(), &dirs.run.join("names"))
}
