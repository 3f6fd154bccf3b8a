//! The state that all requests to one API server share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use engenho_catalog::Catalog;
use engenho_features::Features;
use engenho_protobuf::Codec;
use foundation::sync::KeyedMutex;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::deps::Deps;
use super::recent_heartbeats::RecentHeartbeats;
use super::usage::UsageCache;
use crate::admission_config::policies::Policies;
use crate::admission_config::webhooks::Webhooks;
use crate::authorizer::Identity;
use crate::base::ttl_cache::TtlCache;
use crate::cache::encodings::Encodings;
use crate::cache::index::Indexes;
use crate::cache::summaries::Summaries;
use crate::discovery::aggregated::Aggregator;
use crate::discovery::custom::{CustomResources, ServedApis};
use crate::flowcontrol::FlowController;
use crate::flowcontrol::shares::{Share, Shares, client_of};
use crate::metrics::Metrics;
use crate::outbound::Egress;
use crate::protocol::body::Body;
use crate::protocol::status::Status;
use crate::storage::Storage;
use crate::storage::decoded::DecodedCache;

/// Maximum number of users whose impersonation mode is remembered.
const IMPERSONATORS_MAX: usize = 10_000;

/// Maximum number of one client's tokens whose verification waits for another server.
const CLIENT_VERIFICATIONS_MAX: usize = 64;
/// Maximum number of one client's exec, log and proxy streams. Each takes one of the mesh's 1,024 streams to a member.
const CLIENT_STREAMS_MAX: usize = 256;

/// The entry point of the filter chain.
type Loopback = for<'a> fn(&'a Arc<ServerState>, Request<Body>) -> BoxFuture<'a, Response<Body>>;

/// State shared by all requests.
pub(crate) struct ServerState {
    pub deps: Deps,
    /// Permits of read-only and of mutating requests, if they replace APF and have a limit.
    pub in_flight: [Option<Semaphore>; 2],
    pub storage: Storage,
    pub decoded: DecodedCache,
    pub workloads: Summaries,
    pub metrics: Metrics,
    pub flowcontrol: Arc<FlowController>,
    /// Limits the bearer tokens whose verification waits for another server.
    pub verifications: Arc<Shares>,
    watches: Arc<Shares>,
    streams: Arc<Shares>,
    pub drain: CancellationToken,
    /// Serialises creations in a namespace that has quotas, by namespace, and updates, by storage key. The
    /// locks only save retries: the transaction checks whatever must hold.
    pub write_locks: KeyedMutex<String>,
    /// The active admission policies.
    pub policies: Policies,
    /// The active admission webhooks.
    pub webhooks: Webhooks,
    /// The aggregation layer's APIServices.
    pub aggregator: Aggregator,
    /// Cache of node and pod usage, for `metrics.k8s.io`.
    pub usages: UsageCache,
    /// The sources of recent virtual Leases.
    pub recent_heartbeats: Mutex<RecentHeartbeats>,
    /// Secondary indexes for lists with selectors.
    pub indexes: Indexes,
    /// Cached encodings of stored objects.
    pub encodings: Encodings,
    /// The impersonation mode that last succeeded, by the hash of the requester's name. Entries do not expire.
    pub impersonation_modes: Mutex<TtlCache<&'static str>>,
    /// Time at which this server was created.
    pub start_unix_ms: u64,
    /// One bit for each startup health check that has passed.
    pub started: AtomicU64,
    /// Sends a request through this server's own filter chain, like upstream's loopback client.
    pub loopback: Loopback,
    customs: Arc<CustomResources>,
}

impl ServerState {
    /// Creates the state with empty caches.
    pub(crate) fn new(mut deps: Deps, loopback: Loopback) -> Self {
        let version = deps.options.features.version();
        if deps.version.minor.parse::<u32>() != Ok(version.minor()) {
            deps.version = deps.version.for_version(version);
        }
        let timeout = Duration::from_millis(deps.options.consensus_timeout_ms);
        let storage = Storage::new(
            deps.store.clone(),
            deps.encryption.clone(),
            timeout,
            deps.member_name.clone(),
        );
        let metrics = Metrics::default();
        let customs = Arc::new(CustomResources::new(
            deps.options.features,
            deps.outbound.is_some() && !deps.options.without_metrics_api,
            &deps.options.extensions.kinds,
        ));
        let flowcontrol = FlowController::new(
            deps.options.requests_max,
            metrics.flow.clone(),
            deps.store.store.clone(),
            deps.clock.clone(),
            customs.clone(),
        );
        let permits = |limit: u32| (limit > 0).then(|| Semaphore::new(limit as usize));
        Self {
            in_flight: deps.options.max_in_flight.unwrap_or_default().map(permits),
            storage,
            decoded: DecodedCache::default(),
            workloads: Summaries::default(),
            verifications: Shares::new(deps.options.requests_max, CLIENT_VERIFICATIONS_MAX),
            flowcontrol: Arc::new(flowcontrol),
            metrics,
            watches: Shares::new(deps.options.watches_max, usize::MAX),
            streams: Shares::new(deps.options.watches_max, CLIENT_STREAMS_MAX),
            drain: CancellationToken::new(),
            write_locks: KeyedMutex::default(),
            policies: Policies::default(),
            webhooks: Webhooks::default(),
            aggregator: Aggregator::new(Catalog::for_features(deps.options.features)),
            usages: UsageCache::default(),
            recent_heartbeats: Mutex::default(),
            indexes: Indexes::default(),
            encodings: Encodings::default(),
            impersonation_modes: Mutex::new(TtlCache::new(IMPERSONATORS_MAX)),
            start_unix_ms: deps.clock.unix_ms(),
            started: AtomicU64::new(0),
            loopback,
            customs,
            deps,
        }
    }

    /// Returns the Kubernetes version and the feature gates.
    pub(crate) fn features(&self) -> Features {
        self.deps.options.features
    }

    /// Returns the built-in resources of the served Kubernetes version.
    pub(crate) fn builtin(&self) -> &'static Catalog {
        Catalog::for_features(self.features())
    }

    /// Returns the protobuf codec of the served Kubernetes version.
    pub(crate) fn protobuf(&self) -> Codec {
        Codec::for_version(self.features().version())
    }

    /// Returns the state needed for outgoing requests.
    pub(crate) fn egress(&self) -> Egress<'_> {
        Egress {
            outbound: self.deps.outbound.as_deref(),
            storage: &self.storage,
            entropy: &*self.deps.entropy,
            drain: &self.drain,
            catalog: self.builtin(),
            cluster_domain: &self.deps.options.cluster_domain,
        }
    }

    /// Returns the currently served resources, with the CRDs of the custom ones.
    pub(crate) fn served(&self) -> Arc<ServedApis> {
        self.customs.served(&self.deps.store.store)
    }

    /// Returns the number of open watches.
    pub(crate) fn open_watches(&self) -> usize {
        self.watches.used()
    }

    /// Counts a watch of `user`, or returns a 429.
    pub(crate) fn open_watch(&self, user: &Identity) -> Result<Share, Status> {
        take_one(&self.watches, user)
    }

    /// Counts an exec, log or proxy stream of `user`, or returns a 429.
    pub(crate) fn open_stream(&self, user: &Identity) -> Result<Share, Status> {
        take_one(&self.streams, user)
    }

    /// Returns the currently served resources.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.served().catalog.clone()
    }
}

/// As in APF, `system:masters` has no limit of its own.
fn take_one(shares: &Arc<Shares>, user: &Identity) -> Result<Share, Status> {
    let client = (!user.in_group("system:masters")).then(|| client_of(user));
    shares.try_take(client, 1).ok_or_else(Status::too_many_requests)
}
