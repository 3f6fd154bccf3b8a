//! Startup and supervision of a member's kubelet, container runtime, pod network, Service proxy and cluster DNS.
//!
//! Failures here are retried while the member keeps running: a host that cannot run pods can still vote and serve the
//! API. The reason why pods cannot run is reported in the Node's `Ready` condition.

mod api_wait;
mod claims;
mod client;
mod component_metrics;
mod condition;
mod config;
pub mod cri_socket;
mod deleted_claims;
mod dialer;
pub mod dns;
pub mod drill;
mod encryption;
mod external;
mod isolating_runtime;
pub mod kubelet_marker;
mod local_volumes;
mod metrics;
mod nat;
mod network;
mod no_quorum;
mod node_settings;
mod node_shutdown;
mod node_status;
mod paths;
mod ports;
mod reset;
pub mod runtime_classes;
mod slot;
mod startup;
mod tokens;
mod volume_agent;

use std::sync::Arc;
use std::time::Duration;

use engenho_cni::Network;
use engenho_dns::Dns;
use engenho_host::announcer::Announcer;
use engenho_host::runtime::Runtime;
use engenho_images::ImageService;
use engenho_kubelet::{Kubelet, KubeletConfig, KubeletHandle};
use engenho_member::announce::KubeletReport;
use engenho_member::api::ApiRouter;
use engenho_member::certificates::Certificates;
use engenho_member::keys::ClusterInfo;
use engenho_member::kubernetes;
use engenho_member::revocation::ChainRevocations;
use engenho_proxy::Proxy;
use engenho_runtime::Embedded;
use foundation::finding::Findings;
use foundation::paths::Paths;
use futures_util::future::BoxFuture;
use revoada::Member;
use rustls::server::ResolvesServerCert;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use self::client::clients;
pub use self::component_metrics::ComponentMetrics;
pub use self::config::NetworkConfig;
pub use self::dialer::EgressDialer;
pub use self::encryption::EncryptionSetting;
use self::external::ExternalComponents;
pub use self::local_volumes::{guard_uninstallers, protected_paths, volume_inventory};
pub use self::no_quorum::{observe_readiness, register_calls};
pub use self::node_settings::huge_pages;
pub use self::node_shutdown::{announce_shutdown, container_shutdown, graceful_node_shutdown};
pub use self::paths::probe_paths;
pub use self::ports::{OpenPorts, PortDeps, open_ports, reserve_ports};
pub use self::reset::reset;
pub use self::slot::{KubeletHandles, KubeletSlot};
pub use self::volume_agent::run_volume_agent;

/// Delay before a restart after a failure.
const RETRY: Duration = Duration::from_secs(10);
/// Timeout for the components to stop.
const STOP_DEADLINE: Duration = Duration::from_secs(5);

/// The kubelet's dependencies on the rest of the member.
#[derive(Clone)]
pub struct KubeletDeps {
    /// The member.
    pub member: Member,
    /// Router of API requests.
    pub router: Arc<ApiRouter>,
    /// Name of the Node.
    pub name: String,
    /// Holds the machine's addresses and resources, and publishes the kubelet's health.
    pub announcer: Arc<Announcer>,
    /// Signals each change of the host that needs a restart of the kubelet.
    pub host_changes: watch::Sender<()>,
    /// The registry of findings.
    pub findings: Arc<Findings>,
    /// Source of the certificate renewal metrics.
    pub renewals: Arc<Certificates>,
    /// The container runtime.
    pub runtime: Runtime,
    /// Settings of the pod network.
    pub network: NetworkConfig,
    /// The kubelet configuration.
    pub kubelet: Arc<KubeletConfig>,
    /// Directories and cgroups.
    pub paths: Paths,
    /// The image store.
    pub content: Arc<ImageService>,
    /// The cluster's pod and Service CIDRs.
    pub info: Arc<ClusterInfo>,
    /// The cluster's current trust bundle and revoked certificates.
    pub revocations: ChainRevocations,
    /// This member's serving certificate.
    pub certificates: Arc<dyn ResolvesServerCert>,
    /// Receives the handles of the running kubelet, for the member's other components.
    pub slot: Arc<KubeletSlot>,
}

/// Runs the kubelet and its companions until `stop`. Pods keep running afterwards.
pub fn run(deps: KubeletDeps, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let api = api_wait::wait(|| deps.router.is_open(), || deps.router.is_bootstrapping());
        stop.run_until_cancelled(api).await;
        while let Err(error) = deps.slot.claim() {
            fail(&deps, &error);
            if stop.run_until_cancelled(tokio::time::sleep(RETRY)).await.is_none() {
                return;
            }
        }
        // Like the upstream kubelet, make the OOM killer prefer pods. Some hosts do not allow this.
        let _ = std::fs::write("/proc/self/oom_score_adj", "-999");
        while !stop.is_cancelled() {
            let (ending, mut changes) = (stop.child_token(), deps.host_changes.subscribe());
            match Box::pin(startup::start(&deps, &ending)).await {
                Ok(running) => {
                    let runtime = match &deps.runtime {
                        Runtime::Cri(socket) => format!("cri:{}", socket.display()),
                        _ => "embedded".to_owned(),
                    };
                    tracing::info!(%runtime, "started the kubelet");
                    tokio::select! {
                        () = Box::pin(node_status::report_status(&deps, &running)) => {}
                        () = tokens::renew_pod_tokens(&running.handle, deps.revocations.info.clone()) => {}
                        _ = changes.changed() => tracing::info!("host addresses or resources changed; restarting the kubelet, pods keep running"),
                        () = version_changed(&deps, &running) => tracing::info!("the Kubernetes version changed; restarting the kubelet, pods keep running"),
                        () = stop.cancelled() => {}
                    }
                    deps.slot.set(None);
                    ending.cancel();
                    if tokio::time::timeout(STOP_DEADLINE, running.stopped()).await.is_err() {
                        tracing::warn!("timed out waiting for the kubelet to stop; pods keep running");
                    }
                    continue;
                }
                Err(_) if stop.is_cancelled() => return,
                Err(error) => fail(&deps, &error),
            }
            ending.cancel();
            stop.run_until_cancelled(tokio::time::sleep(RETRY)).await;
        }
    })
}

/// Completes once the API servers have another Kubernetes version than the kubelet.
async fn version_changed(deps: &KubeletDeps, running: &RunningKubelet) {
    let minor = running.handle.settings().features.version().minor();
    kubernetes::changed_from(&deps.member, minor).await;
    kubernetes::wait_for_api_servers(&deps.member).await;
}

fn fail(deps: &KubeletDeps, error: &anyhow::Error) {
    let reason = format!("{error:#}");
    tracing::error!(reason, "failed to start the kubelet; retrying");
    deps.member.report_runtime(Some(reason.clone()));
    node_status::announce(
        deps,
        KubeletReport {
            not_ready: Some(reason),
            ..KubeletReport::default()
        },
    );
}

/// The running kubelet and its companions.
struct RunningKubelet {
    handle: KubeletHandle,
    /// Port of the kubelet's HTTPS server; 0 if it is not listening.
    port: u16,
    kubelet: Kubelet,
    /// The kubelet's client.
    client: engenho_client::Client,
    network: Network,
    /// Host problems that only a reboot fixes.
    lasting_problems: Vec<String>,
    /// The task that holds the kubelet's port.
    listening: Option<tokio::task::JoinHandle<()>>,
    dns: Option<(Dns, dns::StandInTask)>,
    proxy: Proxy,
    embedded: Option<Embedded>,
}

impl RunningKubelet {
    async fn stopped(self) {
        if let Some((dns, stand_in)) = self.dns {
            dns.stopped().await;
            drop(stand_in.await);
        }
        self.kubelet.stop().await;
        self.proxy.stopped().await;
        if let Some(embedded) = self.embedded {
            embedded.stopped().await;
        }
        if let Some(listening) = self.listening {
            let _ = listening.await;
        }
    }
}

fn ranges(listed: &str) -> Vec<ipnet::IpNet> {
    listed.split(',').filter_map(|cidr| cidr.trim().parse().ok()).collect()
}
