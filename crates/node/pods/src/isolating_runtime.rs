//! Wrapper of a container runtime that holds a pod back until it is isolated.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use engenho_cni::AddressClaims;
use engenho_cri::{Duplex, Events, InfoSubject, Runtime, RuntimeError, Session, v1};
use engenho_podspec::CONFIG_SOURCE;
use engenho_proxy::Proxy;

use crate::claims::Claims;
use crate::{drill, network};

pub(crate) struct IsolatingRuntime {
    pub inner: Arc<dyn Runtime>,
    pub isolation: Isolation,
}

pub(crate) enum Isolation {
    /// A sandbox of an external runtime waits until its NetworkPolicies are enforced.
    Policies(Policies),
    /// The rules of a [restore drill](drill), with the node's client.
    Drill(engenho_client::Client),
}

/// The proxy that enforces NetworkPolicies.
pub(crate) struct Policies {
    pub proxy: Proxy,
    pub claims: Arc<Claims>,
}

fn has_host_network(config: &v1::PodSandboxConfig) -> bool {
    let security = config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
    let namespaces = security.and_then(|security| security.namespace_options.as_ref());
    namespaces.is_some_and(|namespaces| namespaces.network() == v1::NamespaceMode::Node)
}

impl Policies {
    async fn run_pod_sandbox(
        &self,
        runtime: &dyn Runtime,
        config: v1::PodSandboxConfig,
        handler: &str,
    ) -> Result<String, RuntimeError> {
        let source = config.annotations.get(CONFIG_SOURCE).map(String::as_str);
        let claims = self
            .claims
            .prepare(source)
            .await
            .map_err(|error| RuntimeError::Failed(error.0))?;
        let sandbox = runtime.run_pod_sandbox(config.clone(), handler).await?;
        if let Err(error) = self.isolate(runtime, &sandbox, config, &claims).await {
            // The kubelet would start containers in a sandbox that it finds ready.
            runtime.stop_pod_sandbox(&sandbox).await?;
            runtime.remove_pod_sandbox(&sandbox).await?;
            return Err(error);
        }
        Ok(sandbox)
    }

    async fn isolate(
        &self,
        runtime: &dyn Runtime,
        sandbox: &str,
        config: v1::PodSandboxConfig,
        claims: &AddressClaims,
    ) -> Result<(), RuntimeError> {
        let status = runtime.pod_sandbox_status(sandbox).await?.network.unwrap_or_default();
        let addresses = status.additional_ips.iter().map(|other| &other.ip).chain([&status.ip]);
        let addresses: Vec<IpAddr> = addresses.filter_map(|ip| ip.parse().ok()).collect();
        let pod = config.metadata.unwrap_or_default();
        let checked = self.claims.check(claims, &pod.uid, &addresses);
        checked.map_err(|error| RuntimeError::Failed(error.0))?;
        let source = config.annotations.get(CONFIG_SOURCE).map(String::as_str);
        let isolated = network::isolate(&self.proxy, &pod.namespace, &pod.name, &addresses, source).await;
        isolated.map_err(|error| RuntimeError::Failed(error.0))
    }
}

/// Implements the listed methods by calling the inner runtime.
macro_rules! delegate {
    ($($method:ident($($name:ident: $kind:ty),*) -> $output:ty;)*) => {
        #[async_trait::async_trait]
        impl Runtime for IsolatingRuntime {
            async fn run_pod_sandbox(&self, config: v1::PodSandboxConfig, handler: &str) -> Result<String, RuntimeError> {
                match &self.isolation {
                    Isolation::Drill(client) => drill::admit(client, &config).await?,
                    Isolation::Policies(policies) if !has_host_network(&config) => {
                        return policies.run_pod_sandbox(&*self.inner, config, handler).await;
                    }
                    Isolation::Policies(_) => {}
                }
                self.inner.run_pod_sandbox(config, handler).await
            }

            async fn create_container(
                &self,
                id: &str,
                config: v1::ContainerConfig,
                pod: v1::PodSandboxConfig,
            ) -> Result<String, RuntimeError> {
                if let Isolation::Drill(client) = &self.isolation {
                    drill::admit(client, &pod).await?;
                }
                self.inner.create_container(id, config, pod).await
            }

            async fn pull_image(
                &self,
                image: v1::ImageSpec,
                auth: Option<v1::AuthConfig>,
                pod: Option<v1::PodSandboxConfig>,
            ) -> Result<String, RuntimeError> {
                if matches!(self.isolation, Isolation::Drill(_))
                    && let Some(present) = self.inner.image_status(&image).await?
                {
                    return Ok(present.id);
                }
                self.inner.pull_image(image, auth, pod).await
            }

            $(async fn $method(&self, $($name: $kind),*) -> Result<$output, RuntimeError> {
                self.inner.$method($($name),*).await
            })*
        }
    };
}

delegate! {
    verbose_info(subject: InfoSubject) -> BTreeMap<String, String>;
    version() -> v1::VersionResponse;
    status() -> v1::StatusResponse;
    stop_pod_sandbox(id: &str) -> ();
    remove_pod_sandbox(id: &str) -> ();
    pod_sandbox_status(id: &str) -> v1::PodSandboxStatus;
    list_pod_sandboxes(filter: Option<v1::PodSandboxFilter>) -> Vec<v1::PodSandbox>;
    start_container(id: &str) -> ();
    stop_container(id: &str, grace: Duration) -> ();
    remove_container(id: &str) -> ();
    list_containers(filter: Option<v1::ContainerFilter>) -> Vec<v1::Container>;
    container_status(id: &str) -> v1::ContainerStatus;
    update_container_resources(id: &str, resources: v1::LinuxContainerResources) -> ();
    reopen_container_log(id: &str) -> ();
    exec_sync(id: &str, command: Vec<String>, timeout: Duration) -> v1::ExecSyncResponse;
    exec_sync_limited(id: &str, command: Vec<String>, timeout: Duration, bytes_max: usize) -> v1::ExecSyncResponse;
    exec(request: v1::ExecRequest) -> Session;
    attach(request: v1::AttachRequest) -> Session;
    port_forward(id: &str, port: u16) -> Pin<Box<dyn Duplex>>;
    container_stats(filter: Option<v1::ContainerStatsFilter>) -> Vec<v1::ContainerStats>;
    pod_sandbox_stats(filter: Option<v1::PodSandboxStatsFilter>) -> Vec<v1::PodSandboxStats>;
    events() -> Option<Events>;
    list_images() -> Vec<v1::Image>;
    image_status(image: &v1::ImageSpec) -> Option<v1::Image>;
    remove_image(image: &v1::ImageSpec) -> ();
    image_fs_info() -> v1::ImageFsInfoResponse;
}
