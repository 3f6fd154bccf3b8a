//! What volumes need to know, and what is told of them.

use std::path::PathBuf;
use std::sync::Arc;

use engenho_apimachinery::quantity::amounts::Amounts;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::mpsc;

/// Where volumes are, and what of.
pub struct VolumesOptions {
    /// Root directory of the agent, e.g. `/var/lib/kubelet`. It is made if need be. Storage drivers have it in their
    /// manifests.
    pub dir: PathBuf,
    /// Client of the API with the rights of the node.
    pub client: kube::Client,
    /// Name of the Node.
    pub node_name: String,
    /// What pods can have of this node together: directories in memory hold no more than that, and it is what files of the
    /// downward API say of containers without limits.
    pub allocatable: Amounts,
    /// Gets what comes up while pods run. If it is full, that is only logged.
    pub events: mpsc::Sender<VolumeEvent>,
}

/// Something to tell the users of a pod.
#[derive(Debug, Clone)]
pub struct VolumeEvent {
    /// The pod that it is about.
    pub pod: Arc<Pod>,
    /// Whether something is wrong.
    pub is_warning: bool,
    /// Reason of the event, e.g. `FailedMount`.
    pub reason: &'static str,
    /// For people.
    pub message: String,
}
