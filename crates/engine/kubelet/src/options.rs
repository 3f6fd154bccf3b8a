//! Startup options of the kubelet.

use std::path::PathBuf;
use std::sync::Arc;

use engenho_cri::Runtime;
use engenho_podspec::NodeSettings;
use tokio_util::sync::CancellationToken;

use crate::eviction::Thresholds;
use crate::images::gc_policy::ImageGcPolicy;
use crate::images::providers::CredentialProvider;
use crate::logs::LogRotation;
use crate::shutdown::ShutdownGrace;

/// Options for [`Kubelet::start`](crate::Kubelet::start).
pub struct KubeletOptions {
    /// API client, authenticated as `system:node:NAME`.
    pub client: kube::Client,
    /// The container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// Node settings: name, addresses, resources and DNS.
    pub settings: NodeSettings,
    /// Root directory for kubelet state and pod volumes, such as `/var/lib/kubelet`.
    pub dir: PathBuf,
    /// Directory of static pod manifests.
    pub static_pods: Option<PathBuf>,
    /// Directory of the container log symlinks for log collectors, such as `/var/log/containers`.
    pub log_links: Option<PathBuf>,
    /// Settings that rarely need changing.
    pub tuning: Tuning,
    /// Stops the kubelet. Pods keep running.
    pub stop: CancellationToken,
}

/// Tunable settings. Most defaults are those of upstream's kubelet.
#[derive(Debug, Clone, PartialEq)]
pub struct Tuning {
    /// Eviction thresholds.
    pub eviction: Thresholds,
    /// Image garbage collection policy.
    pub images: ImageGcPolicy,
    /// Container log rotation.
    pub logs: LogRotation,
    /// Maximum number of parallel image pulls.
    pub parallel_pulls: usize,
    /// Grace periods for graceful node shutdown.
    pub shutdown: ShutdownGrace,
    /// Image credential provider plugins.
    pub credential_providers: Vec<CredentialProvider>,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            eviction: Thresholds::default(),
            images: ImageGcPolicy::default(),
            logs: LogRotation::default(),
            parallel_pulls: 4,
            shutdown: ShutdownGrace::default(),
            credential_providers: Vec::new(),
        }
    }
}
