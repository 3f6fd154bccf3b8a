//! The embedded runtime's CRI implementation and shared state.

mod containers;
mod create;
mod host_path;
mod images;
mod inspect;
mod readiness;
mod recover;
mod sandboxes;
mod state;
mod stats;
mod streams;
mod trial;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use engenho_content::Images;
use engenho_cri::{Duplex, Events, InfoSubject, Runtime, RuntimeError, Session, v1};
use foundation::sync::try_blocking;
use foundation::task;
use futures_util::future::BoxFuture;
use futures_util::stream;
use parking_lot::RwLock;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cgroup::Hierarchies;
use crate::client::Executable;
use crate::guest::{self, cache::CodeCache};
use crate::layout::Layout;
use crate::network::PodNetwork;
use crate::protocol::LogLimits;
use crate::spec::Host;
use state::{Container, Sandbox};

pub use recover::{ResetError, reset};
pub use trial::{HostFault, try_container};

/// Number of events that a subscriber may lag behind before it misses some.
const EVENTS_KEPT: usize = 1024;

/// Configuration of the embedded runtime.
#[derive(Clone)]
pub struct EmbeddedOptions {
    /// Directory for writable layers and for state that must survive a reboot. Its filesystem must be usable as an
    /// overlayfs `upperdir`, so it cannot be overlayfs itself.
    pub dir: PathBuf,
    /// Directory for sockets, namespaces and mounts, preferably under `/run`.
    pub run_dir: PathBuf,
    /// The node's image store.
    pub images: Images,
    /// Pod network implementation.
    pub network: Arc<dyn PodNetwork>,
    /// Executable whose `shim` subcommand calls [`shim_main`](crate::shim_main); usually the current one.
    pub executable: PathBuf,
    /// cgroup for the shims and for pods without a `cgroup_parent`, as a path from the root of each hierarchy.
    pub cgroup: String,
    /// Stops the runtime's tasks. Pods keep running.
    pub stop: CancellationToken,
}

impl EmbeddedOptions {
    /// Creates options with the default cgroup, `/engenho`.
    pub fn new(
        dir: impl Into<PathBuf>,
        run_dir: impl Into<PathBuf>,
        images: Images,
        network: Arc<dyn PodNetwork>,
        executable: impl Into<PathBuf>,
    ) -> EmbeddedOptions {
        EmbeddedOptions {
            dir: dir.into(),
            run_dir: run_dir.into(),
            images,
            network,
            executable: executable.into(),
            cgroup: "/engenho".to_owned(),
            stop: CancellationToken::new(),
        }
    }
}

/// Failure to start the runtime.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A state directory is unusable.
    #[error("failed to prepare container runtime directory {}: {source}", .path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// No cgroup hierarchy was found.
    #[error("failed to detect cgroups, which containers require: {0}")]
    Cgroups(std::io::Error),
    /// A host prerequisite is missing: the feature, and the consequence.
    #[error("missing {0}: {1}")]
    Missing(String, String),
}

/// The embedded runtime. Cheap to clone.
#[derive(Clone)]
pub struct Embedded(Arc<Inner>);

struct Inner {
    options: EmbeddedOptions,
    layout: Layout,
    host: Host,
    cgroups: Hierarchies,
    executable: Executable,
    code_cache: CodeCache,
    log_limits: RwLock<Option<LogLimits>>,
    sandboxes: RwLock<BTreeMap<String, Arc<Sandbox>>>,
    containers: RwLock<BTreeMap<String, Arc<Container>>>,
    events: broadcast::Sender<v1::ContainerEventResponse>,
    readiness: Arc<readiness::Readiness>,
    tasks: TaskTracker,
}

impl Embedded {
    /// Starts the runtime: reconnects to running pods, removes sandboxes and containers that a crash left incomplete,
    /// and [tries](try_container) to start a container.
    pub fn start(options: EmbeddedOptions) -> BoxFuture<'static, Result<Embedded, StartError>> {
        Box::pin(async move {
            let runtime = recover::prepare(options).await?;
            runtime.recover().await;
            runtime.start_trials().await;
            Ok(runtime)
        })
    }

    /// Limits the log of each container that starts from now on to `files_max` files (at least 2) of `bytes_max` bytes
    /// (at least 128 KiB). The pod's shim rotates the log, even while this process is down.
    pub fn limit_logs(&self, bytes_max: u64, files_max: usize) {
        *self.0.log_limits.write() = Some(LogLimits { bytes_max, files_max });
    }

    /// Waits for the runtime's tasks to finish after [`EmbeddedOptions::stop`] is cancelled.
    pub fn stopped(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.0.tasks.close();
            self.0.tasks.wait().await;
        })
    }

    /// Runs `work` to completion even if the caller's future is dropped, so that no half-created sandbox is left
    /// behind.
    async fn finish<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, RuntimeError>> + Send + 'static,
    ) -> Result<T, RuntimeError> {
        let done = task::isolated("container runtime call", work)
            .spawn_tracked(&self.0.tasks)
            .await;
        done.unwrap_or_else(|error| Err(RuntimeError::Failed(format!("container runtime task failed: {error}"))))
    }

    fn sandbox(&self, id: &str) -> Result<Arc<Sandbox>, RuntimeError> {
        let found = self.0.sandboxes.read().get(id).cloned();
        found.ok_or_else(|| RuntimeError::NotFound(format!("sandbox {id:?} not found")))
    }

    fn container(&self, id: &str) -> Result<Arc<Container>, RuntimeError> {
        let found = self.0.containers.read().get(id).cloned();
        found.ok_or_else(|| RuntimeError::NotFound(format!("container {id:?} not found")))
    }

    fn containers_of(&self, sandbox: &str) -> Vec<Arc<Container>> {
        let containers = self.0.containers.read();
        containers
            .values()
            .filter(|container| container.sandbox.id == sandbox)
            .cloned()
            .collect()
    }

    /// Publishes a CRI event for the container or sandbox `id`.
    fn publish_event(&self, id: &str, sandbox: &Sandbox, kind: v1::ContainerEventType) {
        // Having no subscribers is not an error.
        let _ = self.0.events.send(v1::ContainerEventResponse {
            container_id: id.to_owned(),
            container_event_type: kind as i32,
            created_at: state::now(),
            pod_sandbox_status: Some(sandbox.status()),
            containers_statuses: self
                .containers_of(&sandbox.id)
                .iter()
                .map(|container| container.status())
                .collect(),
        });
    }
}

/// Runs blocking work, such as disk I/O, on the blocking pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    try_blocking(work, |error| {
        RuntimeError::Failed(format!("container runtime task failed: {error}"))
    })
    .await
}

/// Returns a function that wraps an error in `RuntimeError::Failed`, prefixed with `what`.
fn error_context<E: std::fmt::Display>(what: impl std::fmt::Display) -> impl FnOnce(E) -> RuntimeError {
    move |error| RuntimeError::Failed(format!("{what}: {error}"))
}

/// Returns the runtime handlers other than the default.
fn handlers() -> impl Iterator<Item = &'static str> {
    guest::handlers().chain(crate::nvidia::is_installed().then_some(crate::nvidia::HANDLER))
}

#[async_trait]
impl Runtime for Embedded {
    async fn version(&self) -> Result<v1::VersionResponse, RuntimeError> {
        Ok(v1::VersionResponse {
            version: "0.1.0".to_owned(),
            runtime_name: "engenho".to_owned(),
            runtime_version: env!("CARGO_PKG_VERSION").to_owned(),
            runtime_api_version: "v1".to_owned(),
        })
    }

    async fn status(&self) -> Result<v1::StatusResponse, RuntimeError> {
        let network = self.0.options.network.ready();
        let condition = |kind: &str, reason: &str, message: Option<String>| v1::RuntimeCondition {
            r#type: kind.to_owned(),
            status: message.is_none(),
            reason: if message.is_some() {
                reason.to_owned()
            } else {
                String::new()
            },
            message: message.unwrap_or_default(),
        };
        Ok(v1::StatusResponse {
            status: Some(v1::RuntimeStatus {
                conditions: vec![
                    condition("RuntimeReady", "CannotStartContainers", self.not_ready()),
                    condition("NetworkReady", "NetworkPluginNotReady", network.err()),
                ],
            }),
            info: BTreeMap::new(),
            runtime_handlers: Vec::from_iter([""].into_iter().chain(handlers()).map(|name| v1::RuntimeHandler {
                name: name.to_owned(),
                features: Some(v1::RuntimeHandlerFeatures {
                    recursive_read_only_mounts: true,
                    user_namespaces: self.0.host.user_namespaces,
                }),
            })),
            features: Some(v1::RuntimeFeatures {
                supplemental_groups_policy: true,
            }),
        })
    }

    async fn verbose_info(&self, subject: InfoSubject) -> Result<BTreeMap<String, String>, RuntimeError> {
        self.inspect(subject).await
    }

    async fn run_pod_sandbox(&self, config: v1::PodSandboxConfig, handler: &str) -> Result<String, RuntimeError> {
        // `runc` is the name of the default handler in containerd and CRI-O.
        if !matches!(handler, "" | "runc") && !handlers().any(|name| name == handler) {
            let what = format!(
                "unknown runtime handler {handler:?}: the embedded runtime supports only the default{}",
                String::from_iter(handlers().flat_map(|name| [", ", name]))
            );
            return Err(RuntimeError::Invalid(what));
        }
        let (runtime, handler) = (self.clone(), handler.to_owned());
        self.finish(async move { runtime.run_sandbox(config, handler).await })
            .await
            .inspect_err(|error| self.suspect_host(error))
    }

    async fn stop_pod_sandbox(&self, sandbox: &str) -> Result<(), RuntimeError> {
        let Ok(sandbox) = self.sandbox(sandbox) else {
            return Ok(());
        };
        let runtime = self.clone();
        self.finish(async move { runtime.stop_sandbox(&sandbox).await }).await
    }

    async fn remove_pod_sandbox(&self, sandbox: &str) -> Result<(), RuntimeError> {
        let Ok(sandbox) = self.sandbox(sandbox) else {
            return Ok(());
        };
        let runtime = self.clone();
        self.finish(async move { runtime.remove_sandbox(&sandbox).await }).await
    }

    async fn pod_sandbox_status(&self, sandbox: &str) -> Result<v1::PodSandboxStatus, RuntimeError> {
        Ok(self.sandbox(sandbox)?.status())
    }

    async fn list_pod_sandboxes(
        &self,
        filter: Option<v1::PodSandboxFilter>,
    ) -> Result<Vec<v1::PodSandbox>, RuntimeError> {
        let filter = filter.unwrap_or_default();
        let all = self.0.sandboxes.read();
        let wanted = all
            .values()
            .filter(|sandbox| sandbox.record.lock().complete && sandbox.fits(&filter.id, &filter.label_selector));
        let is_in = |sandbox: &v1::PodSandbox| filter.state.as_ref().is_none_or(|state| state.state == sandbox.state);
        Ok(wanted.map(|sandbox| sandbox.summary()).filter(is_in).collect())
    }

    async fn create_container(
        &self,
        sandbox: &str,
        config: v1::ContainerConfig,
        _: v1::PodSandboxConfig,
    ) -> Result<String, RuntimeError> {
        let sandbox = self.sandbox(sandbox)?;
        let runtime = self.clone();
        self.finish(async move { runtime.make_container(&sandbox, config).await })
            .await
            .inspect_err(|error| self.suspect_host(error))
    }

    async fn start_container(&self, container: &str) -> Result<(), RuntimeError> {
        let container = self.container(container)?;
        let runtime = self.clone();
        self.finish(async move { runtime.run_container(&container).await })
            .await
            .inspect(|()| self.note_container_start())
            .inspect_err(|error| self.suspect_host(error))
    }

    async fn stop_container(&self, container: &str, grace: Duration) -> Result<(), RuntimeError> {
        match self.container(container) {
            Ok(container) => self.end_container(&container, grace).await,
            Err(_) => Ok(()),
        }
    }

    async fn remove_container(&self, container: &str) -> Result<(), RuntimeError> {
        let Ok(container) = self.container(container) else {
            return Ok(());
        };
        let runtime = self.clone();
        self.finish(async move { runtime.drop_container(&container).await })
            .await
    }

    async fn list_containers(&self, filter: Option<v1::ContainerFilter>) -> Result<Vec<v1::Container>, RuntimeError> {
        let filter = filter.unwrap_or_default();
        let all = self.0.containers.read();
        let wanted = all
            .values()
            .filter(|container| container.fits(&filter.id, &filter.pod_sandbox_id, &filter.label_selector));
        let is_in =
            |container: &v1::Container| filter.state.as_ref().is_none_or(|state| state.state == container.state);
        Ok(wanted.map(|container| container.summary()).filter(is_in).collect())
    }

    async fn container_status(&self, container: &str) -> Result<v1::ContainerStatus, RuntimeError> {
        Ok(self.container(container)?.status())
    }

    async fn update_container_resources(
        &self,
        container: &str,
        resources: v1::LinuxContainerResources,
    ) -> Result<(), RuntimeError> {
        let container = self.container(container)?;
        let runtime = self.clone();
        self.finish(async move { runtime.update_limits(&container, resources).await })
            .await
    }

    async fn reopen_container_log(&self, container: &str) -> Result<(), RuntimeError> {
        let container = self.container(container)?;
        self.reopen_log(&container).await
    }

    async fn exec_sync(
        &self,
        container: &str,
        command: Vec<String>,
        timeout: Duration,
    ) -> Result<v1::ExecSyncResponse, RuntimeError> {
        self.exec_sync_limited(container, command, timeout, usize::MAX).await
    }

    async fn exec_sync_limited(
        &self,
        container: &str,
        command: Vec<String>,
        timeout: Duration,
        bytes_max: usize,
    ) -> Result<v1::ExecSyncResponse, RuntimeError> {
        self.execute(&self.container(container)?, command, timeout, bytes_max)
            .await
    }

    async fn exec(&self, request: v1::ExecRequest) -> Result<Session, RuntimeError> {
        self.open_exec(&self.container(&request.container_id)?, request).await
    }

    async fn attach(&self, request: v1::AttachRequest) -> Result<Session, RuntimeError> {
        self.open_attach(&self.container(&request.container_id)?, request).await
    }

    async fn port_forward(&self, sandbox: &str, port: u16) -> Result<Pin<Box<dyn Duplex>>, RuntimeError> {
        self.connect(&self.sandbox(sandbox)?, port).await
    }

    async fn container_stats(
        &self,
        filter: Option<v1::ContainerStatsFilter>,
    ) -> Result<Vec<v1::ContainerStats>, RuntimeError> {
        let filter = filter.unwrap_or_default();
        let fits =
            |container: &&Arc<Container>| container.fits(&filter.id, &filter.pod_sandbox_id, &filter.label_selector);
        let chosen: Vec<_> = self.0.containers.read().values().filter(fits).cloned().collect();
        self.usage_of_containers(chosen).await
    }

    async fn pod_sandbox_stats(
        &self,
        filter: Option<v1::PodSandboxStatsFilter>,
    ) -> Result<Vec<v1::PodSandboxStats>, RuntimeError> {
        let filter = filter.unwrap_or_default();
        let fits = |sandbox: &&Arc<Sandbox>| sandbox.is_ready() && sandbox.fits(&filter.id, &filter.label_selector);
        let chosen: Vec<_> = self.0.sandboxes.read().values().filter(fits).cloned().collect();
        self.usage_of_sandboxes(chosen).await
    }

    async fn events(&self) -> Result<Option<Events>, RuntimeError> {
        let events = self.0.events.subscribe();
        let stop = self.0.options.stop.clone();
        let next = |(mut events, stop): (broadcast::Receiver<_>, CancellationToken)| async move {
            let event = tokio::select! {
                event = events.recv() => event,
                () = stop.cancelled() => Err(broadcast::error::RecvError::Closed),
            };
            let event = match event {
                Ok(event) => Ok(event),
                Err(broadcast::error::RecvError::Closed) => return None,
                Err(broadcast::error::RecvError::Lagged(missed)) => {
                    let what = format!("missed {missed} container events; a relist is required");
                    Err(RuntimeError::Unavailable(what))
                }
            };
            Some((event, (events, stop)))
        };
        Ok(Some(Box::pin(stream::unfold((events, stop), next))))
    }

    async fn list_images(&self) -> Result<Vec<v1::Image>, RuntimeError> {
        Ok(self.all_images())
    }

    async fn image_status(&self, image: &v1::ImageSpec) -> Result<Option<v1::Image>, RuntimeError> {
        Ok(self.find_image(image))
    }

    async fn pull_image(
        &self,
        image: v1::ImageSpec,
        auth: Option<v1::AuthConfig>,
        _: Option<v1::PodSandboxConfig>,
    ) -> Result<String, RuntimeError> {
        self.pull(image, auth).await
    }

    async fn remove_image(&self, image: &v1::ImageSpec) -> Result<(), RuntimeError> {
        self.drop_image(image).await
    }

    async fn image_fs_info(&self) -> Result<v1::ImageFsInfoResponse, RuntimeError> {
        self.disk_usage().await
    }
}
