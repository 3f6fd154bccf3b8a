//! What the agent is told at its start.

use std::path::PathBuf;
use std::sync::Arc;

use engenho_cri::Runtime;
use engenho_podspec::NodeSettings;
use tokio_util::sync::CancellationToken;

use crate::eviction::Thresholds;
use crate::images::collect::Marks;
use crate::images::providers::CredentialProvider;
use crate::logs::Rotation;
use crate::shutdown::ShutdownGrace;

/// Everything that an agent needs.
pub struct AgentOptions {
    /// The API, with the rights of `system:node:NAME`.
    pub client: kube::Client,
    /// What runs the containers.
    pub runtime: Arc<dyn Runtime>,
    /// The node: names, addresses, resources, DNS.
    pub settings: NodeSettings,
    /// Where the agent keeps its state and the volumes of pods, such as `/var/lib/kubelet`.
    pub dir: PathBuf,
    /// Directory of manifests of pods that run without the API.
    pub static_pods: Option<PathBuf>,
    /// Where links to the logs of containers are made for collectors, such as `/var/log/containers`.
    pub log_links: Option<PathBuf>,
    /// Figures that seldom need a change.
    pub tuning: Tuning,
    /// Ends the agent. Pods go on.
    pub stop: CancellationToken,
}

/// Figures with the kubelet's defaults, or nearly.
#[derive(Debug, Clone, PartialEq)]
pub struct Tuning {
    /// When pods are evicted.
    pub eviction: Thresholds,
    /// When images are removed.
    pub images: Marks,
    /// When logs are moved away.
    pub logs: Rotation,
    /// Images that are pulled at the same time.
    pub parallel_pulls: usize,
    /// How long pods may take when the machine goes down.
    pub shutdown: ShutdownGrace,
    /// Plugins that supply credentials for registries.
    pub credential_providers: Vec<CredentialProvider>,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            eviction: Thresholds::default(),
            images: Marks::default(),
            logs: Rotation::default(),
            parallel_pulls: 4,
            shutdown: ShutdownGrace::default(),
            credential_providers: Vec::new(),
        }
    }
}
