//! Pod sandbox creation: ResourceClaims, the RuntimeClass handler, the pod cgroup and RunPodSandbox.

use std::sync::Arc;

use engenho_apimachinery::pod_grants::{CDI_ANNOTATIONS, is_cdi_annotation};
use engenho_cri::{Runtime, v1};
use engenho_podspec::{PodContext, cgroups, log_directory, sandbox_config};
use k8s_openapi::api::core::v1::Pod;

use crate::api_objects::{ApiObjects, ReadError};
use crate::cgroups::Cgroups;
use crate::dra::Dra;
use crate::events::Recorder;
use crate::metrics::Metrics;
use crate::qos::QosCgroups;

/// A failure to create a sandbox, as the reason and message of a Warning Event.
pub(super) struct SandboxError {
    pub reason: &'static str,
    pub message: String,
}

impl SandboxError {
    pub(super) fn create_failed(message: String) -> Self {
        Self {
            reason: "FailedCreatePodSandBox",
            message,
        }
    }
}

/// The steps of creating a pod sandbox, in the order in which the pod worker calls them.
pub(crate) struct SandboxCreator {
    pub runtime: Arc<dyn Runtime>,
    pub recorder: Recorder,
    pub metrics: Arc<Metrics>,
    pub objects: Arc<ApiObjects>,
    pub dra: Arc<Dra>,
    pub cgroups: Cgroups,
    pub qos: Arc<QosCgroups>,
}

impl SandboxCreator {
    /// Prepares the pod's ResourceClaims. Cancel-safe.
    pub(super) async fn prepare_claims(&self, pod: &Pod) -> Result<(), SandboxError> {
        self.dra.prepare(pod).await.map_err(|error| SandboxError {
            reason: "FailedPrepareDynamicResources",
            message: format!("Failed to prepare dynamic resources: {error}"),
        })
    }

    /// Returns the handler of the pod's RuntimeClass, or an empty string for the default handler.
    pub(super) async fn runtime_handler(&self, pod: &Pod) -> Result<String, SandboxError> {
        let class = pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.as_deref());
        let Some(name) = class.filter(|name| !name.is_empty()) else {
            return Ok(String::new());
        };
        let message = match self.objects.runtime_class(name).await {
            Ok(Some(class)) => return Ok(class.handler.clone()),
            Ok(None) => format!("Failed to create pod sandbox: RuntimeClass \"{name}\" not found"),
            Err(error) => format!("Failed to create pod sandbox: {error}"),
        };
        Err(SandboxError::create_failed(message))
    }

    /// Returns whether the pod has CDI annotations, and its namespace may use them. Other pods need no API to start.
    pub(super) async fn passes_cdi_annotations(&self, pod: &Pod) -> Result<bool, ReadError> {
        let annotations = pod.metadata.annotations.as_ref();
        if !annotations.is_some_and(|all| all.keys().any(|key| is_cdi_annotation(key))) {
            return Ok(false);
        }
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        self.objects.is_granted(namespace, CDI_ANNOTATIONS).await
    }

    /// Builds the sandbox config, and creates the pod's log directory and cgroup.
    pub(super) async fn prepare(
        &self,
        context: PodContext<'_>,
        attempt: u32,
    ) -> Result<v1::PodSandboxConfig, SandboxError> {
        let (pod, settings) = (context.pod, context.node);
        let sandbox =
            sandbox_config(&context, attempt).map_err(|error| SandboxError::create_failed(error.to_string()))?;
        let logs = log_directory(&context);
        for notice in sandbox.notices {
            self.recorder.warning(pod, notice.reason, notice.message);
        }
        self.metrics.started_pods.inc();
        let (name, values) = (cgroups::pod_cgroup(pod, settings), cgroups::pod_values(pod, settings));
        let required = cgroups::required_controllers(pod, settings);
        let groups = self.cgroups.clone();
        let seconds = self.metrics.cgroup_seconds.with_label_values(&["create"]);
        let created = tokio::task::spawn_blocking(move || {
            std::fs::create_dir_all(logs)?;
            let _timer = seconds.start_timer();
            groups.make(&name, &values)?;
            groups.require(&name, &required)
        });
        if let Ok(Err(error)) = created.await {
            return Err(SandboxError {
                reason: "FailedCreatePodContainer",
                message: format!("unable to ensure pod container exists: {error}"),
            });
        }
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        self.qos.prepare_for_pod(uid).await;
        Ok(sandbox.config)
    }

    /// Calls RunPodSandbox.
    pub(super) async fn run(&self, config: v1::PodSandboxConfig, handler: &str) -> Result<(), SandboxError> {
        if let Err(error) = self.runtime.run_pod_sandbox(config, handler).await {
            self.metrics.failed_sandboxes.inc();
            return Err(SandboxError::create_failed(format!(
                "Failed to create pod sandbox: {error}"
            )));
        }
        Ok(())
    }
}
