//! Fake runtime whose containers are plain host processes, without any isolation.
//!
//! For tests of the layers above a runtime: commands really run, write logs, read stdin and exit.

mod process;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use futures_util::stream;
use tokio::sync::broadcast;

use self::process::{Log, Process};
use crate::v1::{ContainerState, PodSandboxState};
use crate::{Duplex, Events, Runtime, RuntimeError, Session, v1};

struct Container {
    sandbox: String,
    config: v1::ContainerConfig,
    status: v1::ContainerStatus,
    process: Option<Process>,
}

#[derive(Default)]
struct State {
    sandboxes: BTreeMap<String, v1::PodSandboxStatus>,
    containers: BTreeMap<String, Container>,
    number: u64,
}

/// The fake runtime. Every image is present. A TTY is a pipe that echoes resize events: see [`Local::exec`].
pub struct Local {
    state: Arc<Mutex<State>>,
    news: broadcast::Sender<v1::ContainerEventResponse>,
}

fn now_ns() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

fn has_labels(labels: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>) -> bool {
    wanted.iter().all(|(key, value)| labels.get(key) == Some(value))
}

fn missing(id: &str) -> RuntimeError {
    RuntimeError::NotFound(format!("{id} not found"))
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Local {
    /// Creates an empty runtime.
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Arc::default(),
            news: broadcast::channel(256).0,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn with<T>(&self, container: &str, what: impl FnOnce(&mut Container) -> T) -> Result<T, RuntimeError> {
        let mut state = self.state();
        let found = state.containers.get_mut(container);
        found.map(what).ok_or_else(|| missing(container))
    }
}

/// Publishes a container event. There may be no subscriber.
fn publish_event(state: &Mutex<State>, news: &broadcast::Sender<v1::ContainerEventResponse>, id: &str) {
    let state = lock(state);
    let sandbox = state.containers.get(id).map(|container| &container.sandbox);
    let event = v1::ContainerEventResponse {
        container_id: id.to_owned(),
        pod_sandbox_status: sandbox.and_then(|sandbox| state.sandboxes.get(sandbox)).cloned(),
        ..Default::default()
    };
    let _ = news.send(event);
}

#[async_trait]
impl Runtime for Local {
    async fn version(&self) -> Result<v1::VersionResponse, RuntimeError> {
        Ok(v1::VersionResponse {
            runtime_name: "local".into(),
            runtime_version: "1".into(),
            ..Default::default()
        })
    }

    async fn status(&self) -> Result<v1::StatusResponse, RuntimeError> {
        let condition = |name: &str| v1::RuntimeCondition {
            r#type: name.into(),
            status: true,
            ..Default::default()
        };
        Ok(v1::StatusResponse {
            status: Some(v1::RuntimeStatus {
                conditions: vec![condition("RuntimeReady"), condition("NetworkReady")],
            }),
            ..Default::default()
        })
    }

    async fn run_pod_sandbox(&self, config: v1::PodSandboxConfig, _handler: &str) -> Result<String, RuntimeError> {
        let mut state = self.state();
        state.number += 1;
        let id = format!("sandbox{}", state.number);
        let status = v1::PodSandboxStatus {
            id: id.clone(),
            metadata: config.metadata,
            state: PodSandboxState::SandboxReady as i32,
            created_at: now_ns(),
            network: Some(v1::PodSandboxNetworkStatus {
                ip: "127.0.0.1".into(),
                ..Default::default()
            }),
            labels: config.labels,
            annotations: config.annotations,
            ..Default::default()
        };
        state.sandboxes.insert(id.clone(), status);
        Ok(id)
    }

    async fn stop_pod_sandbox(&self, sandbox: &str) -> Result<(), RuntimeError> {
        let inside: Vec<String> = {
            let state = self.state();
            let inside = state.containers.iter().filter(|(_, one)| one.sandbox == sandbox);
            inside.map(|(id, _)| id.clone()).collect()
        };
        for container in inside {
            self.stop_container(&container, Duration::ZERO).await?;
        }
        if let Some(status) = self.state().sandboxes.get_mut(sandbox) {
            status.state = PodSandboxState::SandboxNotready as i32;
        }
        Ok(())
    }

    async fn remove_pod_sandbox(&self, sandbox: &str) -> Result<(), RuntimeError> {
        self.stop_pod_sandbox(sandbox).await?;
        let mut state = self.state();
        state.sandboxes.remove(sandbox);
        state.containers.retain(|_, container| container.sandbox != sandbox);
        Ok(())
    }

    async fn pod_sandbox_status(&self, sandbox: &str) -> Result<v1::PodSandboxStatus, RuntimeError> {
        let found = self.state().sandboxes.get(sandbox).cloned();
        found.ok_or_else(|| missing(sandbox))
    }

    async fn list_pod_sandboxes(
        &self,
        filter: Option<v1::PodSandboxFilter>,
    ) -> Result<Vec<v1::PodSandbox>, RuntimeError> {
        let wanted = filter.unwrap_or_default().label_selector;
        let state = self.state();
        let those = state
            .sandboxes
            .values()
            .filter(|status| has_labels(&status.labels, &wanted));
        let listed = those.map(|status| v1::PodSandbox {
            id: status.id.clone(),
            metadata: status.metadata.clone(),
            state: status.state,
            created_at: status.created_at,
            labels: status.labels.clone(),
            ..Default::default()
        });
        Ok(listed.collect())
    }

    async fn create_container(
        &self,
        sandbox: &str,
        config: v1::ContainerConfig,
        sandbox_config: v1::PodSandboxConfig,
    ) -> Result<String, RuntimeError> {
        let mut state = self.state();
        state.number += 1;
        let id = format!("container{}", state.number);
        let image = config.image.clone().unwrap_or_default();
        let log = PathBuf::from(sandbox_config.log_directory).join(&config.log_path);
        let status = v1::ContainerStatus {
            id: id.clone(),
            metadata: config.metadata.clone(),
            state: ContainerState::ContainerCreated as i32,
            created_at: now_ns(),
            image_ref: image.image.clone(),
            image: Some(image),
            labels: config.labels.clone(),
            annotations: config.annotations.clone(),
            mounts: config.mounts.clone(),
            log_path: log.to_string_lossy().into_owned(),
            ..Default::default()
        };
        let container = Container {
            sandbox: sandbox.to_owned(),
            config,
            status,
            process: None,
        };
        state.containers.insert(id.clone(), container);
        Ok(id)
    }

    async fn start_container(&self, container: &str) -> Result<(), RuntimeError> {
        self.with(container, |own| {
            let log = Log::open(own.status.log_path.as_ref())?;
            let (process, ending) = Process::start(&own.config, log)?;
            own.process = Some(process);
            own.status.state = ContainerState::ContainerRunning as i32;
            own.status.started_at = now_ns();
            let (state, news, id) = (self.state.clone(), self.news.clone(), container.to_owned());
            tokio::spawn(async move {
                let code = ending.await;
                if let Some(own) = lock(&state).containers.get_mut(&id) {
                    own.status.state = ContainerState::ContainerExited as i32;
                    own.status.exit_code = code;
                    own.status.finished_at = now_ns();
                    own.status.reason = if code == 0 { "Completed" } else { "Error" }.into();
                }
                publish_event(&state, &news, &id);
            });
            Ok(())
        })??;
        publish_event(&self.state, &self.news, container);
        Ok(())
    }

    async fn stop_container(&self, container: &str, _grace: Duration) -> Result<(), RuntimeError> {
        let process = self.with(container, |own| own.process.clone())?;
        if let Some(process) = process {
            process.kill().await;
        }
        Ok(())
    }

    async fn remove_container(&self, container: &str) -> Result<(), RuntimeError> {
        let gone = self.state().containers.remove(container);
        if let Some(process) = gone.and_then(|container| container.process) {
            process.kill().await;
        }
        Ok(())
    }

    async fn list_containers(&self, filter: Option<v1::ContainerFilter>) -> Result<Vec<v1::Container>, RuntimeError> {
        let wanted = filter.unwrap_or_default().label_selector;
        let state = self.state();
        let those = state
            .containers
            .values()
            .filter(|container| has_labels(&container.status.labels, &wanted));
        let listed = those.map(|container| v1::Container {
            id: container.status.id.clone(),
            pod_sandbox_id: container.sandbox.clone(),
            metadata: container.status.metadata.clone(),
            state: container.status.state,
            created_at: container.status.created_at,
            labels: container.status.labels.clone(),
            ..Default::default()
        });
        Ok(listed.collect())
    }

    async fn container_status(&self, container: &str) -> Result<v1::ContainerStatus, RuntimeError> {
        self.with(container, |own| own.status.clone())
    }

    async fn update_container_resources(
        &self,
        _container: &str,
        _resources: v1::LinuxContainerResources,
    ) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn reopen_container_log(&self, container: &str) -> Result<(), RuntimeError> {
        let (process, path) = self.with(container, |own| (own.process.clone(), own.status.log_path.clone()))?;
        let process = process.ok_or_else(|| missing(container))?;
        process.reopen_log(path.as_ref())
    }

    async fn exec_sync(
        &self,
        container: &str,
        command: Vec<String>,
        timeout: Duration,
    ) -> Result<v1::ExecSyncResponse, RuntimeError> {
        self.with(container, |_| ())?;
        process::run(&command, timeout).await
    }

    /// With a TTY, each resize is echoed as a line `WIDTHxHEIGHT`.
    async fn exec(&self, request: v1::ExecRequest) -> Result<Session, RuntimeError> {
        self.with(&request.container_id, |_| ())?;
        process::exec(&request)
    }

    async fn attach(&self, request: v1::AttachRequest) -> Result<Session, RuntimeError> {
        let process = self.with(&request.container_id, |own| own.process.clone())?;
        let process = process.ok_or_else(|| missing(&request.container_id))?;
        Ok(process.attach(&request))
    }

    async fn port_forward(&self, sandbox: &str, port: u16) -> Result<Pin<Box<dyn Duplex>>, RuntimeError> {
        self.pod_sandbox_status(sandbox).await?;
        let connected = tokio::net::TcpStream::connect(("127.0.0.1", port)).await;
        let connected = connected.map_err(|error| RuntimeError::Failed(format!("port {port}: {error}")))?;
        Ok(Box::pin(connected))
    }

    async fn container_stats(
        &self,
        _filter: Option<v1::ContainerStatsFilter>,
    ) -> Result<Vec<v1::ContainerStats>, RuntimeError> {
        let value = |value| Some(v1::UInt64Value { value });
        let state = self.state();
        let stats = state.containers.values().map(|container| v1::ContainerStats {
            attributes: Some(v1::ContainerAttributes {
                id: container.status.id.clone(),
                metadata: container.status.metadata.clone(),
                ..Default::default()
            }),
            cpu: Some(v1::CpuUsage {
                timestamp: now_ns(),
                usage_core_nano_seconds: value(2_000_000_000),
                ..Default::default()
            }),
            memory: Some(v1::MemoryUsage {
                timestamp: now_ns(),
                working_set_bytes: value(1 << 20),
                ..Default::default()
            }),
            ..Default::default()
        });
        Ok(stats.collect())
    }

    async fn pod_sandbox_stats(
        &self,
        _filter: Option<v1::PodSandboxStatsFilter>,
    ) -> Result<Vec<v1::PodSandboxStats>, RuntimeError> {
        Err(RuntimeError::Unimplemented("sandbox stats are not implemented".into()))
    }

    async fn events(&self) -> Result<Option<Events>, RuntimeError> {
        let events = stream::unfold(self.news.subscribe(), |mut news| async move {
            loop {
                match news.recv().await {
                    Ok(event) => return Some((Ok(event), news)),
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return None,
                }
            }
        });
        Ok(Some(Box::pin(events)))
    }

    async fn list_images(&self) -> Result<Vec<v1::Image>, RuntimeError> {
        Ok(Vec::new())
    }

    async fn image_status(&self, image: &v1::ImageSpec) -> Result<Option<v1::Image>, RuntimeError> {
        Ok(Some(v1::Image {
            id: image.image.clone(),
            repo_tags: vec![image.image.clone()],
            ..Default::default()
        }))
    }

    async fn pull_image(
        &self,
        image: v1::ImageSpec,
        _auth: Option<v1::AuthConfig>,
        _sandbox_config: Option<v1::PodSandboxConfig>,
    ) -> Result<String, RuntimeError> {
        Ok(image.image)
    }

    async fn remove_image(&self, _image: &v1::ImageSpec) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn image_fs_info(&self) -> Result<v1::ImageFsInfoResponse, RuntimeError> {
        Ok(v1::ImageFsInfoResponse::default())
    }
}
