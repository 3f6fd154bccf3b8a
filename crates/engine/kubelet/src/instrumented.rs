//! CRI runtime wrapper that records the `kubelet_runtime_operations_*` metrics.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_cri::{Duplex, Events, Runtime, RuntimeError, Session, v1};

use crate::metrics::Metrics;

pub(crate) struct Instrumented {
    inner: Arc<dyn Runtime>,
    metrics: Arc<Metrics>,
}

impl Instrumented {
    pub(crate) fn new(inner: Arc<dyn Runtime>, metrics: Arc<Metrics>) -> Self {
        Self { inner, metrics }
    }
}

/// Implements each method by calling the inner runtime. The string is the `operation_type` label.
macro_rules! instrument {
    ($($operation:literal: $method:ident($($name:ident: $kind:ty),*) -> $output:ty;)*) => {
        #[async_trait::async_trait]
        impl Runtime for Instrumented {
            $(async fn $method(&self, $($name: $kind),*) -> Result<$output, RuntimeError> {
                let began = Instant::now();
                let result = self.inner.$method($($name),*).await;
                self.metrics.runtime_called($operation, began, result.is_ok());
                result
            })*
        }
    };
}

instrument! {
    "version": version() -> v1::VersionResponse;
    "status": status() -> v1::StatusResponse;
    "run_podsandbox": run_pod_sandbox(config: v1::PodSandboxConfig, handler: &str) -> String;
    "stop_podsandbox": stop_pod_sandbox(id: &str) -> ();
    "remove_podsandbox": remove_pod_sandbox(id: &str) -> ();
    "podsandbox_status": pod_sandbox_status(id: &str) -> v1::PodSandboxStatus;
    "list_podsandbox": list_pod_sandboxes(filter: Option<v1::PodSandboxFilter>) -> Vec<v1::PodSandbox>;
    "create_container": create_container(id: &str, config: v1::ContainerConfig, pod: v1::PodSandboxConfig) -> String;
    "start_container": start_container(id: &str) -> ();
    "stop_container": stop_container(id: &str, grace: Duration) -> ();
    "remove_container": remove_container(id: &str) -> ();
    "list_containers": list_containers(filter: Option<v1::ContainerFilter>) -> Vec<v1::Container>;
    "container_status": container_status(id: &str) -> v1::ContainerStatus;
    "update_container": update_container_resources(id: &str, resources: v1::LinuxContainerResources) -> ();
    "reopen_container_log": reopen_container_log(id: &str) -> ();
    "exec_sync": exec_sync(id: &str, command: Vec<String>, timeout: Duration) -> v1::ExecSyncResponse;
    "exec_sync": exec_sync_limited(id: &str, command: Vec<String>, timeout: Duration, bytes_max: usize) -> v1::ExecSyncResponse;
    "exec": exec(request: v1::ExecRequest) -> Session;
    "attach": attach(request: v1::AttachRequest) -> Session;
    "port_forward": port_forward(id: &str, port: u16) -> Pin<Box<dyn Duplex>>;
    "list_container_stats": container_stats(filter: Option<v1::ContainerStatsFilter>) -> Vec<v1::ContainerStats>;
    "list_podsandbox_stats": pod_sandbox_stats(filter: Option<v1::PodSandboxStatsFilter>) -> Vec<v1::PodSandboxStats>;
    "get_container_events": events() -> Option<Events>;
    "list_images": list_images() -> Vec<v1::Image>;
    "image_status": image_status(image: &v1::ImageSpec) -> Option<v1::Image>;
    "pull_image": pull_image(image: v1::ImageSpec, auth: Option<v1::AuthConfig>, pod: Option<v1::PodSandboxConfig>) -> String;
    "remove_image": remove_image(image: &v1::ImageSpec) -> ();
    "image_fs_info": image_fs_info() -> v1::ImageFsInfoResponse;
}
