//! Settings and external dependencies of the API server.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use engenho_admission::Plugins;
use engenho_authn::Issuer;
use engenho_catalog::discovery::ServerAddress;
use engenho_catalog::version::VersionInfo;
use engenho_features::Features;
use engenho_store::StoreClient;
use revoada_core::env::{Clock, Entropy};

use super::heartbeat::Heartbeats;
use super::observers::Observers;
use crate::admission_config::manifests::StaticAdmission;
use crate::authorizer::Authorizer;
use crate::outbound::{Outbound, ProxyCertificate};
use crate::storage::MemberName;
use crate::storage::encryption::EncryptionPolicy;
use crate::tokens::TokenAuthenticator;

/// The default node port range.
pub const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;
/// The default upper bound of the `timeout` parameter, and the parameter's default (as upstream).
pub(crate) const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Settings of the API server.
#[derive(Debug, Clone)]
pub struct Options {
    /// The Kubernetes version to serve, and its feature gates.
    pub features: Features,
    /// DNS domain of the cluster's Services, such as `cluster.local`.
    pub cluster_domain: String,
    /// CIDR of Service cluster IPs, such as `10.96.0.0/16`.
    pub service_cidr: String,
    /// API port of the members, used as the target port of the `kubernetes` Service.
    pub advertised_port: u16,
    /// Addresses that `/api` advertises.
    pub addresses: Vec<ServerAddress>,
    /// Total APF seats, shared by the priority levels. Further requests are queued or get a 429. Open watches hold no
    /// seat.
    pub requests_max: usize,
    /// Maximum number of open watches, and of exec, log and proxy streams. Further ones get a 429.
    pub watches_max: usize,
    /// Timeout of a read index request in milliseconds. Loss of quorum is reported within this time.
    pub consensus_timeout_ms: u64,
    /// Limit on the size of the store.
    pub store_quota: crate::storage::quota::StoreQuota,
    /// Refuses the objects that an etcd with this `--max-request-bytes` would refuse.
    pub etcd_request_bytes_max: Option<usize>,
    /// Disables the built-in `metrics.k8s.io`, leaving it to metrics-server.
    pub without_metrics_api: bool,
    /// Cluster-wide defaults and exemptions of Pod Security admission; `None` for none.
    pub pod_security: Option<tokio::sync::watch::Receiver<Arc<engenho_podsecurity::Config>>>,
    /// The admission webhooks and policies from the operator's manifests.
    pub static_admission: StaticAdmission,
    /// Set to the reason when the member halts. All health endpoints then fail.
    pub halted: Option<tokio::sync::watch::Receiver<Option<String>>>,
    /// Gives projected tokens their requested lifetime, like `--service-account-extend-token-expiration=false`.
    pub without_token_extension: bool,
    /// engenho's own APIs.
    pub extensions: super::extension::Extensions,
    /// The server belongs to no member. Bootstrap then creates the default ServiceCIDR and sets none of engenho's
    /// annotations, and a heartbeat yields no node Lease.
    pub is_standalone: bool,
    /// Leaves out the RBAC roles of engenho's own controllers.
    pub without_own_roles: bool,
    /// Rejects bootstrap tokens.
    pub without_bootstrap_tokens: bool,
    /// The enabled admission plugins.
    pub admission: Plugins,
    /// The range of Services' node ports.
    pub node_ports: RangeInclusive<u16>,
    /// Ports that are never picked as node ports and that no tenant may request, because members listen there.
    pub member_ports: Vec<u16>,
    /// Upper bound of the `timeout` parameter, and its default.
    pub request_timeout: Duration,
    /// Minimum duration of a watch without `timeoutSeconds`. The actual one is random, up to twice this, so that
    /// clients do not all reconnect at once.
    pub watch_timeout_min: Duration,
    /// Replaces APF with limits on the read-only and the mutating requests in flight. Zero is no limit.
    pub max_in_flight: Option<[u32; 2]>,
    /// Upper bound of a service account token's lifetime, in seconds.
    pub token_lifetime_s_max: Option<i64>,
    /// Replaces `jwks_uri` in the OpenID configuration.
    pub jwks_uri: Option<String>,
}

impl Options {
    /// Returns the default options for a Kubernetes version and its feature gates.
    pub fn new(features: Features) -> Self {
        Self {
            features,
            cluster_domain: "cluster.local".into(),
            service_cidr: "10.96.0.0/16".into(),
            advertised_port: 6443,
            addresses: Vec::new(),
            requests_max: 600,
            watches_max: 20_000,
            consensus_timeout_ms: 2_500,
            store_quota: Default::default(),
            etcd_request_bytes_max: None,
            without_metrics_api: false,
            pod_security: None,
            static_admission: StaticAdmission::default(),
            halted: None,
            without_token_extension: false,
            extensions: Default::default(),
            is_standalone: false,
            without_own_roles: false,
            without_bootstrap_tokens: false,
            admission: Plugins::default(),
            node_ports: NODE_PORTS,
            member_ports: Vec::new(),
            request_timeout: REQUEST_TIMEOUT_MAX,
            watch_timeout_min: Duration::from_secs(1800),
            max_in_flight: None,
            token_lifetime_s_max: None,
            jwks_uri: None,
        }
    }

    /// Returns the node ports that are picked first, and that a tenant may have. If the range reaches below the default
    /// one, these are only the ports in both, because Gateways usually listen on the others.
    pub fn usual_node_ports(&self) -> RangeInclusive<u16> {
        let first = *NODE_PORTS.start();
        match *self.node_ports.start() < first && self.node_ports.contains(&first) {
            true => first..=*self.node_ports.end().min(NODE_PORTS.end()),
            false => self.node_ports.clone(),
        }
    }
}

/// Dependencies of an API server.
#[derive(Clone)]
pub struct Deps {
    /// Client of the replicated store.
    pub store: StoreClient,
    /// Wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// Random bytes, for uids and generated names.
    pub entropy: Arc<dyn Entropy>,
    /// Authorizer of all requests.
    pub authorizer: Arc<dyn Authorizer>,
    /// Node heartbeats from cluster membership.
    pub heartbeats: Arc<dyn Heartbeats>,
    /// Encryption at rest, applied before a write is proposed.
    pub encryption: EncryptionPolicy,
    /// Authenticator of static bearer tokens, which is tried first.
    pub tokens: Option<Arc<dyn TokenAuthenticator>>,
    /// Issues and verifies service account tokens; `None` disables them.
    pub issuer: Option<Arc<Issuer>>,
    /// External token authenticators (OIDC, webhook), which are tried last and in this order.
    pub further_tokens: Vec<Arc<dyn TokenAuthenticator>>,
    /// Egress transport to webhooks, aggregated API servers and kubelets; `None` disables outgoing requests.
    pub outbound: Option<Arc<dyn Outbound>>,
    /// Client certificates for aggregated API servers and kubelets, which need them to authenticate this server.
    pub proxy_certificate: Option<Arc<dyn ProxyCertificate>>,
    /// Returns a member's display name, for error messages.
    pub member_name: MemberName,
    /// Response of `/version`.
    pub version: VersionInfo,
    /// Metrics and the audit log, which outlive this server.
    pub observers: Observers,
    /// Settings.
    pub options: Options,
}
