//! Validated configuration of a running member, from its flags, environment and configuration file.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use engenho_cli::values::Taint;
use engenho_kubelet::KubeletConfig;
use revoada_core::ticket::Ticket;

pub use engenho_apiconfig::authentication::AuthenticationFiles;
pub use engenho_host::runtime::Runtime;
pub use engenho_images::{ContentConfig, Sharing};
pub use engenho_pods::NetworkConfig;

/// The startup mode, which applies if the member is not in a cluster yet.
#[derive(Debug, Clone)]
pub enum Mode {
    /// `engenho up`: resume in the data directory's cluster, or create one.
    Up,
    /// `engenho join`: resume if the data directory is already in the ticket's cluster, otherwise join that cluster.
    Join {
        /// The ticket.
        ticket: Ticket,
        /// Serve only as a witness.
        witness: bool,
    },
}

/// Settings of one running member.
#[derive(Debug, Clone)]
pub struct RunConfig {
    /// Startup mode.
    pub mode: Mode,
    /// Data directory.
    pub data_dir: PathBuf,
    /// Member name.
    pub name: String,
    /// The name was configured, not derived from the hostname.
    pub name_is_explicit: bool,
    /// TCP address of the API listener.
    pub api: SocketAddr,
    /// UDP address of the mesh.
    pub mesh: SocketAddr,
    /// Addresses or hostnames to advertise to other members. Auto-detected if empty.
    pub advertise: Vec<String>,
    /// InternalIPs of the Node. Auto-detected if empty.
    pub node_ips: Vec<IpAddr>,
    /// Mesh addresses to try in addition to the saved ones.
    pub peers: Vec<SocketAddr>,
    /// Enables multicast discovery, which finds members whose addresses have all changed.
    pub discovery: bool,
    /// Failure domain.
    pub zone: String,
    /// Node labels.
    pub labels: Vec<(String, String)>,
    /// Node taints.
    pub taints: Vec<Taint>,
    /// Container runtime.
    pub runtime: Runtime,
    /// The reason that the runtime defaulted to `none`, if it did.
    pub no_pods: Option<&'static str>,
    /// Pod network settings.
    pub network: NetworkConfig,
    /// Virtual IPs and the gateway.
    pub traffic: engenho_traffic::TrafficConfig,
    /// Kubelet configuration.
    pub kubelet: Arc<KubeletConfig>,
    /// Uses the kubelet's standard directories even with a custom data directory.
    pub standard_paths: bool,
    /// Comma-separated pod CIDRs. Used only when the cluster is created.
    pub pod_cidr: String,
    /// Comma-separated Service CIDRs. Used only when the cluster is created.
    pub service_cidr: String,
    /// The range of Services' node ports.
    pub node_ports: RangeInclusive<u16>,
    /// Image store settings.
    pub content: ContentConfig,
    /// Settings of the etcd API.
    pub etcd: EtcdConfig,
    /// Store size in bytes above which API clients can only shrink the store. `None` derives it from the replicas'
    /// memory.
    pub store_quota: Option<u64>,
    /// The limits of the history of changes.
    pub history: engenho_history::Limits,
    /// Encryption of the cluster's keys on this member's disk.
    pub key_protection: engenho_member::keys::Protection,
    /// Resources that are encrypted at rest in addition to Secrets.
    pub encrypted_resources: Vec<String>,
    /// Automatic snapshots.
    pub snapshots: engenho_backup::SnapshotConfig,
    /// Disables the provisioner `engenho.io/volume` and its snapshots.
    pub without_volumes: bool,
    /// Backups of volumes.
    pub volume_backups: engenho_volume_backup::BackupConfig,
    /// Format level. Used only when the cluster is created.
    pub format_level: u32,
    /// Prevents `engenho upgrade` from replacing this binary.
    pub no_self_upgrade: bool,
    /// Raft election timeout and lease reads.
    pub timing: revoada::Timing,
    /// Settings of the controllers.
    pub control: engenho_control::Settings,
    /// Settings of the HelmChart controller.
    pub helm: engenho_helm::Options,
    /// Leaves `metrics.k8s.io` to metrics-server.
    pub without_metrics_api: bool,
    /// True with `--profile hardened`.
    pub is_hardened: bool,
    /// The initial values of the settings that can change.
    pub live: LiveConfig,
    /// Address of the metrics listener, or `None` if it is off.
    pub metrics: Option<SocketAddr>,
    /// Lifetime of the serving and client certificates that this member issues or requests, in seconds.
    pub certificate_lifetime_s: u64,
}

/// Settings that are applied again when the configuration changes.
#[derive(Debug, Clone)]
pub struct LiveConfig {
    /// Log filter.
    pub log_level: String,
    /// Additional SANs of the API server certificate.
    pub tls_san: Vec<String>,
    /// Registry configuration file.
    pub registries: Option<PathBuf>,
    /// Authentication configuration files.
    pub authentication: AuthenticationFiles,
    /// Audit policy, if requests are audited.
    pub audit_policy: Option<PathBuf>,
    /// An AuthorizationConfiguration.
    pub authorization: Option<PathBuf>,
    /// An AdmissionConfiguration.
    pub admission: Option<PathBuf>,
}

/// Settings of the etcd v3 API.
#[derive(Debug, Clone)]
pub struct EtcdConfig {
    /// TCP listen address, if any.
    pub address: Option<SocketAddr>,
    /// Serves the TCP address without TLS.
    pub insecure: bool,
    /// Options of the etcd service.
    pub options: engenho_etcd::EtcdOptions,
}

/// Returns whether a socket that is bound to `bound` accepts connections to a virtual IP.
pub fn listens_at(bound: IpAddr, virtual_ip: IpAddr) -> bool {
    bound.is_unspecified() && (bound.is_ipv6() || virtual_ip.is_ipv4())
}
