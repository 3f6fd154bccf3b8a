//! What a running member is told by its command line, environment and file.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use engenho_apiconfig::authentication::AuthenticationFiles;
use engenho_engine::kubelet::KubeletConfig;
use engenho_host::runtime::Runtime;
use engenho_images::ContentConfig;
use engenho_pods::NetworkConfig;
use revoada_core::ticket::Ticket;

/// A taint of the Node, `key=value:effect`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taint {
    /// Key.
    pub key: String,
    /// Value, may be empty.
    pub value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: String,
}

/// Whether the member may found a cluster, or joins one.
#[derive(Debug, Clone)]
pub enum Mode {
    /// `engenho up`: continue in the data directory's cluster, or found one.
    Up,
    /// `engenho join`: continue if the data directory is in the ticket's cluster already, else join it.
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
    /// Found, continue or join.
    pub mode: Mode,
    /// Data directory.
    pub data_dir: PathBuf,
    /// Member name, a DNS label.
    pub name: String,
    /// The name was given by a person rather than taken from the host.
    pub name_is_explicit: bool,
    /// TCP address of the API listener.
    pub api: SocketAddr,
    /// UDP address of the mesh.
    pub mesh: SocketAddr,
    /// Addresses or host names at which others reach this member; empty: found out.
    pub advertise: Vec<String>,
    /// InternalIPs of the Node; empty: detected.
    pub node_ips: Vec<std::net::IpAddr>,
    /// Addresses of mesh peers to try besides those remembered.
    pub peers: Vec<SocketAddr>,
    /// Multicast beacons that find members whose addresses all changed.
    pub discovery: bool,
    /// Failure domain.
    pub zone: String,
    /// Node labels.
    pub labels: Vec<(String, String)>,
    /// Node taints.
    pub taints: Vec<Taint>,
    /// Pods.
    pub runtime: Runtime,
    /// Why it is not the usual one although nobody chose another.
    pub no_pods: Option<&'static str>,
    /// How pods are linked.
    pub network: NetworkConfig,
    /// What the owner of this machine decides about the pods on it.
    pub kubelet: Arc<KubeletConfig>,
    /// Use the kubelet's directories with any data directory.
    pub standard_paths: bool,
    /// Ranges of pod addresses, separated by a comma; only the founder's counts.
    pub pod_cidr: String,
    /// Ranges of service addresses, separated by a comma; only the founder's counts.
    pub service_cidr: String,
    /// Images.
    pub content: ContentConfig,
    /// The store as etcd.
    pub etcd: EtcdConfig,
    /// Size of the store above which users can only shrink it; `None` for one that follows the replicas' memory.
    pub store_quota: Option<u64>,
    /// How the cluster's keys are stored here.
    pub key_protection: engenho_member::material::Protection,
    /// Resources that are encrypted besides Secrets.
    pub encrypted_resources: Vec<String>,
    /// Automatic snapshots.
    pub snapshots: engenho_backup::SnapshotConfig,
    /// Whether `engenho upgrade` leaves this binary alone.
    pub no_self_upgrade: bool,
    /// Elections and reads.
    pub timing: revoada::Timing,
    /// Settings of the controllers.
    pub control: engenho_engine::control::Settings,
    /// Leaves `metrics.k8s.io` to metrics-server.
    pub without_metrics_api: bool,
    /// The initial values of the settings that can change.
    pub live: LiveConfig,
    /// Metrics listener; `None`: off.
    pub metrics: Option<SocketAddr>,
    /// Lifetime of serving and client certificates that this member issues or asks for, seconds.
    pub certificate_lifetime_s: u64,
}

/// Settings that are applied again when the configuration changes.
#[derive(Debug, Clone)]
pub struct LiveConfig {
    /// Log filter.
    pub log_level: String,
    /// Additional names in the API's certificate.
    pub tls_san: Vec<String>,
    /// The file with the settings of registries.
    pub registries: Option<PathBuf>,
    /// How requests prove who sends them.
    pub authentication: AuthenticationFiles,
    /// Audit policy, if requests are audited.
    pub audit_policy: Option<PathBuf>,
    /// An AuthorizationConfiguration.
    pub authorization: Option<PathBuf>,
    /// An AdmissionConfiguration.
    pub admission: Option<PathBuf>,
}

/// Settings of the store's service as etcd.
#[derive(Debug, Clone)]
pub struct EtcdConfig {
    /// TCP address, if it has one.
    pub address: Option<SocketAddr>,
    /// Whether that is without TLS.
    pub insecure: bool,
    /// Of the service itself.
    pub options: engenho_engine::etcd::EtcdOptions,
}
