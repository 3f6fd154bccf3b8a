//! Configuration of the volume manager, and the Events that it emits.

use std::path::PathBuf;
use std::sync::Arc;

use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_client::Client;
use engenho_features::KubernetesVersion;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::mpsc;

/// Configuration of [`Volumes`](crate::Volumes).
pub struct VolumesSetup {
    /// Kubelet root directory, such as `/var/lib/kubelet`; created if missing. CSI driver manifests refer to this path.
    pub dir: PathBuf,
    /// API client with the node's credentials.
    pub client: Client,
    /// The cluster's Kubernetes version, which decides the API version of `certificates.k8s.io`.
    pub kubernetes: KubernetesVersion,
    /// Name of the Node.
    pub node_name: String,
    /// Node allocatable. It caps memory-backed volumes, and is the downward API's default for containers without
    /// limits.
    pub allocatable: Amounts,
    /// Receives Events that occur while pods run. If the channel is full, the Event is only logged.
    pub events: mpsc::Sender<VolumeEvent>,
}

impl VolumesSetup {
    /// Creates the configuration from its required fields.
    pub fn new(
        dir: PathBuf,
        client: Client,
        kubernetes: KubernetesVersion,
        node_name: String,
        allocatable: Amounts,
        events: mpsc::Sender<VolumeEvent>,
    ) -> Self {
        Self {
            dir,
            client,
            kubernetes,
            node_name,
            allocatable,
            events,
        }
    }
}

/// An Event to record for a pod.
#[derive(Debug, Clone)]
pub struct VolumeEvent {
    /// The involved pod.
    pub pod: Arc<Pod>,
    /// True for type `Warning`, false for `Normal`.
    pub is_warning: bool,
    /// Event reason, such as `FailedMount`.
    pub reason: &'static str,
    /// Event message.
    pub message: String,
}

impl VolumeEvent {
    pub(crate) fn warning(pod: &Pod, reason: &'static str, message: String) -> Self {
        Self {
            pod: Arc::new(pod.clone()),
            is_warning: true,
            reason,
            message,
        }
    }

    /// Sends the Event, and logs it if it is a warning.
    pub(crate) fn record(self, events: &mpsc::Sender<Self>) {
        let pod = self.pod.metadata.name.clone();
        if self.is_warning {
            tracing::warn!(pod, reason = self.reason, "{}", self.message);
        }
        if events.try_send(self).is_err() {
            tracing::debug!(pod, "dropped volume event: the queue is full or closed");
        }
    }
}
