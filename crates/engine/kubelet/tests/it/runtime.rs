//! In-memory fake of the container runtime, which completes every call instantly and records it.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use engenho_cri::v1::{ContainerState, PodSandboxState};
use engenho_cri::{Duplex, Events, Runtime, RuntimeError, Session, v1};
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio_stream::wrappers::BroadcastStream;

#[derive(Default)]
struct State {
    sandboxes: BTreeMap<String, v1::PodSandboxStatus>,
    /// Containers by ID, with the ID of their sandbox.
    containers: BTreeMap<String, (String, v1::ContainerStatus)>,
    images: BTreeMap<String, v1::Image>,
    /// Exit codes of exec commands. The default is 0.
    codes: BTreeMap<String, i32>,
    /// The recorded calls that change state.
    calls: Vec<String>,
    /// The value of `NVIDIA_VISIBLE_DEVICES`, by container name.
    gpus: BTreeMap<String, String>,
    /// The runtime's name, if it is not `memory`.
    name: Option<&'static str>,
    number: u64,
    /// True if containers ignore the stop signal.
    ignores_signal: bool,
}

/// The fake runtime. Pulls of images named `missing...` fail.
pub(crate) struct FakeRuntime {
    state: Mutex<State>,
    events: broadcast::Sender<v1::ContainerEventResponse>,
}

fn now_ns() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(since.as_nanos()).unwrap()
}

fn has_labels(labels: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>) -> bool {
    wanted.iter().all(|(key, value)| labels.get(key) == Some(value))
}

fn missing(id: &str) -> RuntimeError {
    RuntimeError::NotFound(format!("{id} not found"))
}

impl FakeRuntime {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            events: broadcast::channel(256).0,
        })
    }

    /// Returns the calls so far, such as `start web#0`.
    pub(crate) fn calls(&self) -> Vec<String> {
        self.state.lock().calls.clone()
    }

    /// Returns a container's value of `NVIDIA_VISIBLE_DEVICES`.
    pub(crate) fn gpus(&self, container: &str) -> Option<String> {
        self.state.lock().gpus.get(container).cloned()
    }

    /// Returns whether a sandbox of the pod has an annotation.
    pub(crate) fn has_sandbox_annotation(&self, pod: &str, key: &str) -> bool {
        let state = self.state.lock();
        state.sandboxes.values().any(|sandbox| {
            sandbox.metadata.as_ref().is_some_and(|it| it.name == pod) && sandbox.annotations.contains_key(key)
        })
    }

    /// Makes the kubelet take this for the embedded runtime.
    pub(crate) fn pass_for_embedded(&self) {
        self.state.lock().name = Some("engenho");
    }

    /// Adds an image under a name.
    pub(crate) fn add_image(&self, name: &str, id: String) {
        let image = v1::Image {
            id,
            ..v1::Image::default()
        };
        self.state.lock().images.insert(name.to_owned(), image);
    }

    /// Makes all containers run until their grace period is over.
    pub(crate) fn ignore_stop_signal(&self) {
        self.state.lock().ignores_signal = true;
    }

    /// Sets the exit code of an exec command.
    pub(crate) fn set_exit_code(&self, command: &str, code: i32) {
        self.state.lock().codes.insert(command.to_owned(), code);
    }

    /// Returns the IDs of the running containers, by `NAME#ATTEMPT`.
    pub(crate) fn running(&self) -> BTreeMap<String, String> {
        let state = self.state.lock();
        let running = state
            .containers
            .values()
            .filter(|(_, status)| status.state() == ContainerState::ContainerRunning);
        running.map(|(_, status)| (title(status), status.id.clone())).collect()
    }

    /// Makes a container exit by itself.
    pub(crate) fn exit(&self, id: &str, code: i32) {
        self.end(id, code);
    }

    fn end(&self, id: &str, code: i32) {
        let mut state = self.state.lock();
        if let Some((_, status)) = state.containers.get_mut(id)
            && status.state() == ContainerState::ContainerRunning
        {
            status.state = ContainerState::ContainerExited as i32;
            status.exit_code = code;
            status.finished_at = now_ns();
            status.reason = if code == 0 { "Completed" } else { "Error" }.to_owned();
        }
        drop(state);
        self.emit_event(id);
    }

    fn emit_event(&self, id: &str) {
        let state = self.state.lock();
        let sandbox = state
            .containers
            .get(id)
            .and_then(|(sandbox, _)| state.sandboxes.get(sandbox));
        let event = v1::ContainerEventResponse {
            container_id: id.to_owned(),
            pod_sandbox_status: sandbox.cloned(),
            ..v1::ContainerEventResponse::default()
        };
        // There may be no subscriber.
        let _ = self.events.send(event);
    }
}

fn title(status: &v1::ContainerStatus) -> String {
    let metadata = status.metadata.clone().unwrap_or_default();
    format!("{}#{}", metadata.name, metadata.attempt)
}

#[async_trait]
impl Runtime for FakeRuntime {
    async fn version(&self) -> Result<v1::VersionResponse, RuntimeError> {
        Ok(v1::VersionResponse {
            runtime_name: self.state.lock().name.unwrap_or("memory").to_owned(),
            runtime_version: "1".to_owned(),
            ..v1::VersionResponse::default()
        })
    }

    async fn status(&self) -> Result<v1::StatusResponse, RuntimeError> {
        let condition = |name: &str| v1::RuntimeCondition {
            r#type: name.to_owned(),
            status: true,
            ..v1::RuntimeCondition::default()
        };
        Ok(v1::StatusResponse {
            status: Some(v1::RuntimeStatus {
                conditions: vec![condition("RuntimeReady"), condition("NetworkReady")],
            }),
            ..v1::StatusResponse::default()
        })
    }

    async fn run_pod_sandbox(&self, config: v1::PodSandboxConfig, _handler: &str) -> Result<String, RuntimeError> {
        let mut state = self.state.lock();
        state.number += 1;
        let id = format!("sandbox{}", state.number);
        let host = config.linux.as_ref().and_then(|linux| linux.security_context.clone());
        let status = v1::PodSandboxStatus {
            id: id.clone(),
            metadata: config.metadata,
            state: PodSandboxState::SandboxReady as i32,
            created_at: now_ns(),
            network: Some(v1::PodSandboxNetworkStatus {
                ip: format!("10.1.0.{}", state.number % 250 + 1),
                ..v1::PodSandboxNetworkStatus::default()
            }),
            linux: Some(v1::LinuxPodSandboxStatus {
                namespaces: Some(v1::Namespace {
                    options: host.and_then(|host| host.namespace_options),
                }),
            }),
            labels: config.labels,
            annotations: config.annotations,
            ..v1::PodSandboxStatus::default()
        };
        state.calls.push("sandbox".to_owned());
        state.sandboxes.insert(id.clone(), status);
        Ok(id)
    }

    async fn stop_pod_sandbox(&self, sandbox: &str) -> Result<(), RuntimeError> {
        let inside: Vec<String> = {
            let state = self.state.lock();
            let inside = state.containers.iter().filter(|(_, (own, _))| own == sandbox);
            inside.map(|(id, _)| id.clone()).collect()
        };
        inside.iter().for_each(|id| self.end(id, 137));
        let mut state = self.state.lock();
        state.calls.push("stop sandbox".to_owned());
        let status = state.sandboxes.get_mut(sandbox).ok_or_else(|| missing(sandbox))?;
        status.state = PodSandboxState::SandboxNotready as i32;
        Ok(())
    }

    async fn remove_pod_sandbox(&self, sandbox: &str) -> Result<(), RuntimeError> {
        let mut state = self.state.lock();
        state.sandboxes.remove(sandbox);
        state.containers.retain(|_, (own, _)| own != sandbox);
        Ok(())
    }

    async fn pod_sandbox_status(&self, sandbox: &str) -> Result<v1::PodSandboxStatus, RuntimeError> {
        self.state
            .lock()
            .sandboxes
            .get(sandbox)
            .cloned()
            .ok_or_else(|| missing(sandbox))
    }

    async fn list_pod_sandboxes(
        &self,
        filter: Option<v1::PodSandboxFilter>,
    ) -> Result<Vec<v1::PodSandbox>, RuntimeError> {
        let wanted = filter.unwrap_or_default().label_selector;
        let state = self.state.lock();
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
            ..v1::PodSandbox::default()
        });
        Ok(listed.collect())
    }

    async fn create_container(
        &self,
        sandbox: &str,
        config: v1::ContainerConfig,
        sandbox_config: v1::PodSandboxConfig,
    ) -> Result<String, RuntimeError> {
        let mut state = self.state.lock();
        state.number += 1;
        for device in &config.devices {
            let call = format!("device {} as {}", device.host_path, device.container_path);
            state.calls.push(call);
        }
        for device in &config.cdi_devices {
            let container = config.metadata.as_ref().map_or("", |metadata| &metadata.name);
            state.calls.push(format!("cdi {container} {}", device.name));
        }
        if config
            .annotations
            .contains_key(engenho_apimachinery::pod_grants::GIVE_GPUS)
        {
            let container = config.metadata.as_ref().map_or("", |metadata| &metadata.name);
            state.calls.push(format!("gpus {container}"));
        }
        for pair in config.envs.iter().filter(|pair| pair.key == "NVIDIA_VISIBLE_DEVICES") {
            let container = config.metadata.as_ref().map_or("", |metadata| &metadata.name);
            let list = String::from_utf8_lossy(&pair.value).into_owned();
            state.gpus.insert(container.to_owned(), list);
        }
        let id = format!("container{}", state.number);
        let status = v1::ContainerStatus {
            id: id.clone(),
            metadata: config.metadata,
            state: ContainerState::ContainerCreated as i32,
            created_at: now_ns(),
            image_ref: config
                .image
                .as_ref()
                .map(|image| image.image.clone())
                .unwrap_or_default(),
            image: config.image,
            labels: config.labels,
            annotations: config.annotations,
            mounts: config.mounts,
            log_path: format!("{}/{}", sandbox_config.log_directory, config.log_path),
            ..v1::ContainerStatus::default()
        };
        state.containers.insert(id.clone(), (sandbox.to_owned(), status));
        Ok(id)
    }

    async fn start_container(&self, container: &str) -> Result<(), RuntimeError> {
        {
            let mut state = self.state.lock();
            let (_, status) = state.containers.get_mut(container).ok_or_else(|| missing(container))?;
            status.state = ContainerState::ContainerRunning as i32;
            status.started_at = now_ns();
            let call = format!("start {}", title(status));
            state.calls.push(call);
        }
        self.emit_event(container);
        Ok(())
    }

    async fn stop_container(&self, container: &str, grace: Duration) -> Result<(), RuntimeError> {
        let call = {
            let state = self.state.lock();
            let (_, status) = state.containers.get(container).ok_or_else(|| missing(container))?;
            format!("stop {} in {}", title(status), grace.as_secs_f64().round())
        };
        self.state.lock().calls.push(call);
        if self.state.lock().ignores_signal {
            tokio::time::sleep(grace).await;
        }
        self.end(container, 0);
        Ok(())
    }

    async fn remove_container(&self, container: &str) -> Result<(), RuntimeError> {
        self.state.lock().containers.remove(container);
        Ok(())
    }

    async fn list_containers(&self, filter: Option<v1::ContainerFilter>) -> Result<Vec<v1::Container>, RuntimeError> {
        let wanted = filter.unwrap_or_default().label_selector;
        let state = self.state.lock();
        let those = state
            .containers
            .values()
            .filter(|(_, status)| has_labels(&status.labels, &wanted));
        let listed = those.map(|(sandbox, status)| v1::Container {
            id: status.id.clone(),
            pod_sandbox_id: sandbox.clone(),
            metadata: status.metadata.clone(),
            state: status.state,
            created_at: status.created_at,
            labels: status.labels.clone(),
            image_ref: status.image_ref.clone(),
            ..v1::Container::default()
        });
        Ok(listed.collect())
    }

    async fn container_status(&self, container: &str) -> Result<v1::ContainerStatus, RuntimeError> {
        let state = self.state.lock();
        let found = state.containers.get(container).map(|(_, status)| status.clone());
        found.ok_or_else(|| missing(container))
    }

    async fn update_container_resources(
        &self,
        container: &str,
        resources: v1::LinuxContainerResources,
    ) -> Result<(), RuntimeError> {
        let mut state = self.state.lock();
        let (_, status) = state.containers.get(container).ok_or_else(|| missing(container))?;
        let call = format!("update {} to {} bytes", title(status), resources.memory_limit_in_bytes);
        state.calls.push(call);
        Ok(())
    }

    async fn reopen_container_log(&self, _container: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn exec_sync(
        &self,
        container: &str,
        command: Vec<String>,
        _timeout: Duration,
    ) -> Result<v1::ExecSyncResponse, RuntimeError> {
        let mut state = self.state.lock();
        let (_, status) = state.containers.get(container).ok_or_else(|| missing(container))?;
        let (title, command) = (title(status), command.join(" "));
        let exit_code = state.codes.get(&command).copied().unwrap_or(0);
        state.calls.push(format!("exec {command} in {title}"));
        Ok(v1::ExecSyncResponse {
            stdout: "out".into(),
            exit_code,
            ..v1::ExecSyncResponse::default()
        })
    }

    async fn exec(&self, _request: v1::ExecRequest) -> Result<Session, RuntimeError> {
        Err(RuntimeError::Unimplemented("no streams".to_owned()))
    }

    async fn attach(&self, _request: v1::AttachRequest) -> Result<Session, RuntimeError> {
        Err(RuntimeError::Unimplemented("no streams".to_owned()))
    }

    async fn port_forward(&self, _sandbox: &str, _port: u16) -> Result<Pin<Box<dyn Duplex>>, RuntimeError> {
        Err(RuntimeError::Unimplemented("no ports".to_owned()))
    }

    async fn container_stats(
        &self,
        _filter: Option<v1::ContainerStatsFilter>,
    ) -> Result<Vec<v1::ContainerStats>, RuntimeError> {
        let state = self.state.lock();
        let stats = state.containers.values().map(|(_, status)| v1::ContainerStats {
            attributes: Some(v1::ContainerAttributes {
                id: status.id.clone(),
                metadata: status.metadata.clone(),
                ..v1::ContainerAttributes::default()
            }),
            memory: Some(v1::MemoryUsage {
                working_set_bytes: Some(v1::UInt64Value { value: 1 << 20 }),
                ..v1::MemoryUsage::default()
            }),
            ..v1::ContainerStats::default()
        });
        Ok(stats.collect())
    }

    async fn pod_sandbox_stats(
        &self,
        _filter: Option<v1::PodSandboxStatsFilter>,
    ) -> Result<Vec<v1::PodSandboxStats>, RuntimeError> {
        Err(RuntimeError::Unimplemented("no statistics".to_owned()))
    }

    async fn events(&self) -> Result<Option<Events>, RuntimeError> {
        let events = BroadcastStream::new(self.events.subscribe());
        let events = events.filter_map(|event| async { event.ok().map(Ok) });
        Ok(Some(Box::pin(events)))
    }

    async fn list_images(&self) -> Result<Vec<v1::Image>, RuntimeError> {
        Ok(self.state.lock().images.values().cloned().collect())
    }

    async fn image_status(&self, image: &v1::ImageSpec) -> Result<Option<v1::Image>, RuntimeError> {
        Ok(self.state.lock().images.get(&image.image).cloned())
    }

    async fn pull_image(
        &self,
        image: v1::ImageSpec,
        _auth: Option<v1::AuthConfig>,
        _sandbox_config: Option<v1::PodSandboxConfig>,
    ) -> Result<String, RuntimeError> {
        if image.image.starts_with("missing") {
            return Err(RuntimeError::NotFound(format!("{}: not found", image.image)));
        }
        let mut state = self.state.lock();
        state.calls.push(format!("pull {}", image.image));
        let pulled = v1::Image {
            id: image.image.clone(),
            repo_tags: vec![image.image.clone()],
            size: 1000,
            uid: Some(v1::Int64Value { value: 1000 }),
            ..v1::Image::default()
        };
        state.images.insert(image.image.clone(), pulled);
        Ok(image.image)
    }

    async fn remove_image(&self, image: &v1::ImageSpec) -> Result<(), RuntimeError> {
        self.state.lock().images.remove(&image.image);
        Ok(())
    }

    async fn image_fs_info(&self) -> Result<v1::ImageFsInfoResponse, RuntimeError> {
        Ok(v1::ImageFsInfoResponse::default())
    }
}
