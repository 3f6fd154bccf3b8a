//! Startup options of the kubelet.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_client::Client;
use engenho_cri::Runtime;
use engenho_features::{Feature, Features};
use engenho_podspec::{MemoryPolicy, NodeSettings};
use tokio_util::sync::CancellationToken;

use crate::eviction::Thresholds;
use crate::images::ImageStoreLookup;
use crate::images::gc_policy::ImageGcPolicy;
use crate::images::providers::CredentialProvider;
use crate::images::verification::PullVerification;
use crate::logs::LogRotation;
use crate::shutdown::ShutdownGrace;
use crate::volume_store::VolumeStore;

/// Options for [`Kubelet::start`](crate::Kubelet::start).
pub struct KubeletSetup {
    /// API client, authenticated as `system:node:NAME`.
    pub client: Client,
    /// API client that may read Namespaces, whose annotations allow pods more on this node.
    pub reader: Client,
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
    /// The member's image store, if the runtime gets its images from it. Containers then start from the cluster's latest
    /// build of a tag, or with a warning Event.
    pub image_store: ImageStoreLookup,
    /// The member's volumes. On a shared disk, their snapshots make room before the node has disk pressure.
    pub volume_store: Option<Arc<dyn VolumeStore>>,
    /// Stops the kubelet. Pods keep running.
    pub stop: CancellationToken,
}

impl KubeletSetup {
    /// Creates options with the default tuning, and without static pods, log symlinks or an image store.
    pub fn new(
        client: Client,
        runtime: Arc<dyn Runtime>,
        settings: NodeSettings,
        dir: PathBuf,
        stop: CancellationToken,
    ) -> Self {
        Self {
            reader: client.clone(),
            client,
            runtime,
            settings,
            dir,
            static_pods: None,
            log_links: None,
            tuning: Tuning::default(),
            image_store: Arc::new(|| None),
            volume_store: None,
            stop,
        }
    }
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
    /// The cached images that need a pod's credentials.
    pub pull_verification: PullVerification,
    /// Grace periods for graceful node shutdown.
    pub shutdown: ShutdownGrace,
    /// True if a node shutdown fails the pods, as upstream's does once `shutdownGracePeriod` is set. Otherwise they run
    /// again after the next boot.
    pub shutdown_fails_pods: bool,
    /// Grace periods by lowest pod priority (`shutdownGracePeriodByPodPriority`). If set, they replace `shutdown`.
    pub shutdown_by_priority: BTreeMap<i32, Duration>,
    /// Maximum CrashLoopBackOff delay (`crashLoopBackOff.maxContainerRestartPeriod`); `None` for 5 minutes.
    pub restart_delay_max: Option<Duration>,
    /// CFS period of CPU limits in microseconds (`cpuCFSQuotaPeriod`). If set, it overrides the node settings.
    pub cpu_period_us: Option<i64>,
    /// Swap, throttling and protection of the pods' memory. It replaces that of the node settings.
    pub memory: MemoryPolicy,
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
            pull_verification: PullVerification::default(),
            shutdown: ShutdownGrace::default(),
            shutdown_fails_pods: false,
            shutdown_by_priority: BTreeMap::new(),
            restart_delay_max: None,
            cpu_period_us: None,
            memory: MemoryPolicy::default(),
            credential_providers: Vec::new(),
        }
    }
}

impl Tuning {
    /// Returns the time that a graceful node shutdown may take.
    pub fn shutdown_period(&self) -> Duration {
        self.shutdown.total_with(&self.shutdown_by_priority)
    }

    /// Drops the settings whose feature gate is off. They are no error, because the same configuration file has to work
    /// before and after the cluster's version is raised.
    pub(crate) fn drop_disabled(&mut self, features: Features) {
        let is_ignored = |key: &str, gate: Feature| {
            let is_off = !features.enabled(gate);
            if is_off {
                tracing::warn!(key, %gate, "ignoring a kubelet setting whose feature gate is off");
            }
            is_off
        };
        self.restart_delay_max
            .take_if(|_| is_ignored("crashLoopBackOff", Feature::KubeletCrashLoopBackOffMax));
        self.cpu_period_us
            .take_if(|_| is_ignored("cpuCFSQuotaPeriod", Feature::CustomCPUCFSQuotaPeriod));
        self.images
            .age_ms_max
            .take_if(|_| is_ignored("imageMaximumGCAge", Feature::ImageMaximumGCAge));
        self.memory
            .throttling_factor
            .take_if(|_| is_ignored("memoryThrottlingFactor", Feature::MemoryQoS));
        if self.memory.protects_requests && is_ignored("memoryReservationPolicy", Feature::MemoryQoS) {
            self.memory.protects_requests = false;
        }
        let gate = Feature::KubeletEnsureSecretPulledImages;
        if self.pull_verification != PullVerification::default()
            && is_ignored("imagePullCredentialsVerificationPolicy", gate)
        {
            self.pull_verification = PullVerification::default();
        }
        let gate = Feature::GracefulNodeShutdownBasedOnPodPriority;
        if !self.shutdown_by_priority.is_empty() && is_ignored("shutdownGracePeriodByPodPriority", gate) {
            self.shutdown_by_priority.clear();
        }
    }
}
