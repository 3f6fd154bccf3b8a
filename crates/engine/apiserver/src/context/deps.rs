//! Settings and external dependencies of the API server.

use std::sync::Arc;

use engenho_authn::Issuer;
use engenho_catalog::discovery::ServerAddress;
use engenho_catalog::version::VersionInfo;
use engenho_store::StoreClient;
use revoada_core::env::{Clock, Entropy};

use super::heartbeat::Heartbeats;
use super::observers::Observers;
use crate::authorizer::Authorizer;
use crate::outbound::{Outbound, ProxyCertificate};
use crate::storage::MemberName;
use crate::storage::seal::SealPolicy;
use crate::tokens::TokenAuthenticator;

/// Settings of the API server.
#[derive(Debug, Clone)]
pub struct Options {
    /// Range of cluster IPs of Services, e.g. `10.96.0.0/16`.
    pub service_cidr: String,
    /// Port at which members serve the API, for the Service `kubernetes`.
    pub advertised_port: u16,
    /// Addresses that `/api` advertises.
    pub addresses: Vec<ServerAddress>,
    /// Requests at once, watches aside: the seats that priority levels share. Further ones wait or get 429.
    pub requests_max: usize,
    /// Watches at once; further ones get 429.
    pub watches_max: usize,
    /// Deadline of a read index, milliseconds. A lost quorum is reported within it.
    pub consensus_timeout_ms: u64,
    /// Limit on the size of the store.
    pub store_quota: crate::storage::quota::StoreQuota,
    /// Leaves `metrics.k8s.io` to metrics-server.
    pub without_metrics_api: bool,
    /// Cluster-wide defaults and exemptions of Pod Security admission; `None` for none.
    pub pod_security: Option<tokio::sync::watch::Receiver<Arc<engenho_podsecurity::Config>>>,
    /// Set to the reason once the member cannot go on. All health endpoints fail then.
    pub halted: Option<tokio::sync::watch::Receiver<Option<String>>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            service_cidr: "10.96.0.0/16".into(),
            advertised_port: 6443,
            addresses: Vec::new(),
            requests_max: 600,
            watches_max: 20_000,
            consensus_timeout_ms: 2_500,
            store_quota: Default::default(),
            without_metrics_api: false,
            pod_security: None,
            halted: None,
        }
    }
}

/// What an API server needs from outside.
#[derive(Clone)]
pub struct Deps {
    /// The store and the way to write to it.
    pub store: StoreClient,
    /// Wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// Random bytes, for uids and generated names.
    pub entropy: Arc<dyn Entropy>,
    /// Who may do what.
    pub authorizer: Arc<dyn Authorizer>,
    /// Node heartbeats from membership.
    pub heartbeats: Arc<dyn Heartbeats>,
    /// What is sealed before it is proposed.
    pub seal: SealPolicy,
    /// Who stands behind static bearer tokens: asked first.
    pub tokens: Option<Arc<dyn TokenAuthenticator>>,
    /// Issues and verifies tokens of service accounts; `None` knows none.
    pub issuer: Option<Arc<Issuer>>,
    /// Who else may know a bearer token: asked last, in this order.
    pub further_tokens: Vec<Arc<dyn TokenAuthenticator>>,
    /// The way to webhooks and aggregated servers; `None` calls nobody.
    pub outbound: Option<Arc<dyn Outbound>>,
    /// What is shown to aggregated servers; without it they do not know who passes requests on.
    pub proxy_certificate: Option<Arc<dyn ProxyCertificate>>,
    /// Display name of a member, for error texts.
    pub member_name: MemberName,
    /// What `/version` says.
    pub version: VersionInfo,
    /// Figures and the audit log, which outlive this server.
    pub observers: Observers,
    /// Settings.
    pub options: Options,
}
