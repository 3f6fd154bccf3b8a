//! Dependencies of the pod workers.

use std::sync::Arc;
use std::time::Duration;

use engenho_cri::Runtime;
use engenho_mounts::Volumes;
use tokio_util::sync::CancellationToken;

use super::cleanup::PodCleanup;
use super::kill::Killer;
use super::sandbox::SandboxCreator;
use super::start::ContainerStarter;
use super::state::{CheckpointDeps, ResizeDeps, StatusDeps};
use crate::devices::DeviceManager;
use crate::events::Recorder;
use crate::metrics::Metrics;
use crate::node_state::NodeState;
use crate::prober;
use crate::user_namespaces::UserNamespaces;
use crate::volume_store::VolumeStore;

/// The services that pod workers call, and the dependencies of their state types.
pub(crate) struct WorkerDeps {
    pub runtime: Arc<dyn Runtime>,
    pub node: Arc<NodeState>,
    pub recorder: Recorder,
    pub metrics: Arc<Metrics>,
    pub volumes: Volumes,
    pub volume_store: Option<Arc<dyn VolumeStore>>,
    pub devices: Arc<DeviceManager>,
    pub user_namespaces: Arc<UserNamespaces>,
    pub stop: CancellationToken,
    pub restart_delay_max: Option<Duration>,
    pub sandboxes: SandboxCreator,
    pub starter: ContainerStarter,
    pub killer: Killer,
    pub cleanup: PodCleanup,
    pub prober: Arc<prober::Context>,
    pub resize: Arc<ResizeDeps>,
    pub status: Arc<StatusDeps>,
    pub checkpoint: Arc<CheckpointDeps>,
}
