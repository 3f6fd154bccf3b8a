//! Routing of API requests: to this member's own replica if it has one, otherwise forwarded over the mesh to another
//! replica.

mod components;
mod deps;
pub mod encryption;
mod forwarded;
mod heartbeats;
mod lanes;
pub(crate) mod replicas;
mod router;
mod streaming;
mod uploads;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engenho_apiserver::authorizer::AuthorizerChain;
use engenho_apiserver::body;
use engenho_apiserver::outbound::Outbound;
use engenho_apiserver::retry::take_unclear;
use engenho_apiserver::stale_read::take_behind;
use engenho_apiserver::{
    ApiServer, Attempt, Body, Deps, Observers, RemoteApi, RemoteError, Status, StoreQuota, TokenAuthenticator,
    VersionInfo, passes_through,
};
use engenho_control::{ControllerHealth, Controllers};
use engenho_features::Features;
use engenho_store::{Recorder, Store, StoreClient, StoreOptions};
use foundation::task;
use futures_util::future::OptionFuture;
use http::{HeaderName, Method, Request, Response, header};
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::{Mutex, RwLock};
use revoada::{ApplicationFactory, Member, ReplicaPhase};
use revoada_core::MemberId;
use revoada_core::consensus::Application;
use revoada_mesh::StreamClass;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::components::ClusterLiveness;
pub use self::components::ListControllerNames;
pub use self::forwarded::{NodeServices, ResponseEncoder, serve_forwarded};
pub use self::heartbeats::GossipHeartbeats;
use self::lanes::{Client, LANES};
pub use self::router::ApiRouter;
pub use self::streaming::session;
use super::keys::{KeyStore, LoadedKeys};
use super::proxy_certificates::ProxyCertificates;
use super::settings::{ClusterSettings, minor_version};
use super::{etcd, kubernetes};

/// Timeout for the response headers of a forwarded request. It is longer than the request timeout, which includes
/// webhook calls. Gossip detects a dead peer sooner.
const RESPONSE_HEADER_TIMEOUT: Duration = Duration::from_secs(65);

/// Time after the arrival of a write during which it may be retried on another replica.
const RETRY_WINDOW: Duration = Duration::from_secs(20);

/// Delay before another round of retries over all replicas.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Maximum number of concurrent forwarded writes: half of this member's deduplication window, so that later writes
/// cannot push a slow one out of the window.
const WRITES_MAX: usize = revoada_core::dedupe::WINDOW_MAX / 2;

/// Response header of a member that rejected a request unprocessed because it has no replica.
const NO_REPLICA: HeaderName = HeaderName::from_static("x-engenho-no-replica");

/// The default store quota is the smallest replica's memory divided by this. Caches of decoded objects take several
/// times as much memory as the store.
pub const QUOTA_MEMORY_DIVISOR: u64 = 8;

/// A replica that has had no leader for this long serves its local data to reads with `resourceVersion=0`.
const STALE_AFTER: Duration = Duration::from_secs(3);

/// Factory of the recorder of each store's changes.
pub trait Recorders: Send + Sync {
    /// Opens the recorder of the replica whose files are in `dir`, and closes an earlier one.
    fn open(&self, dir: &Path) -> Arc<dyn Recorder>;

    /// Closes the recorder, which then writes no more files.
    fn close(&self);
}

/// Factory of the store. Opens a new store each time the replica opens, and holds the current one.
pub struct Stores {
    history: bool,
    watch_cache_bytes: usize,
    recorders: Option<Arc<dyn Recorders>>,
    current: Mutex<Option<Arc<Store>>>,
    /// The history of the newest store, which a request can keep alive after its replica has closed.
    last_history: Mutex<Option<engenho_store::HistoryCloser>>,
}

impl Default for Stores {
    fn default() -> Self {
        Self {
            history: true,
            watch_cache_bytes: StoreOptions::default().rings_bytes_max,
            recorders: None,
            current: Mutex::default(),
            last_history: Mutex::default(),
        }
    }
}

impl Stores {
    /// Returns a factory of stores that keep no history on disk. Such a store cannot read at older revisions, and
    /// watches can start only from revisions that are still in memory.
    pub fn without_history() -> Self {
        Self {
            history: false,
            ..Self::default()
        }
    }

    /// Replaces the size of the watch cache with `scale` of it.
    #[must_use]
    pub fn scale_watch_cache(mut self, scale: fn(usize) -> usize) -> Self {
        self.watch_cache_bytes = scale(self.watch_cache_bytes);
        self
    }

    /// Gives each store a recorder.
    #[must_use]
    pub fn recorded_by(mut self, recorders: Arc<dyn Recorders>) -> Self {
        self.recorders = Some(recorders);
        self
    }

    /// Returns the store of the open replica.
    pub fn current(&self) -> Option<Arc<Store>> {
        self.current.lock().clone()
    }
}

impl ApplicationFactory for Stores {
    fn open(&self, dir: &Path) -> std::io::Result<Arc<dyn Application>> {
        let options = StoreOptions {
            history_dir: self.history.then(|| dir.join("history")),
            rings_bytes_max: self.watch_cache_bytes,
            recorder: self.recorders.as_ref().map(|recorders| recorders.open(dir)),
            ..StoreOptions::default()
        };
        let mut last_history = self.last_history.lock();
        if let Some(history) = last_history.take() {
            history.close();
        }
        let store = Store::open(options);
        *last_history = Some(store.history_closer());
        *self.current.lock() = Some(Arc::clone(&store));
        Ok(store)
    }

    fn close(&self) {
        *self.current.lock() = None;
        if let Some(recorders) = &self.recorders {
            recorders.close();
        }
    }
}

/// The API server and etcd service of one store. They are replaced when the replica is reopened.
struct Servers {
    api: ApiServer,
    etcd: (etcd::Service, DropGuard),
    store: Arc<Store>,
}

/// This member's own API server, present while its replica can serve, and its controllers.
#[derive(Default)]
pub struct LocalApi {
    server: RwLock<Option<Servers>>,
    /// The running controllers, while this member is the leader.
    controllers: RwLock<Option<Controllers>>,
    /// The features of the latest API server.
    pub(super) features: watch::Sender<Option<Features>>,
    /// See [`Self::hold_until`].
    released: OnceLock<CancellationToken>,
}

impl LocalApi {
    /// Keeps [`run_local`] from starting the API server until `released` is cancelled. The replica still fetches and
    /// releases its keys. Only the first call counts.
    pub fn hold_until(&self, released: CancellationToken) {
        let _ = self.released.set(released);
    }

    fn hold(&self) -> Option<&CancellationToken> {
        self.released.get().filter(|released| !released.is_cancelled())
    }

    /// Sets the controllers of the current term, or clears them.
    pub(super) fn set_controllers(&self, controllers: Option<Controllers>) {
        *self.controllers.write() = controllers;
    }

    /// Returns the controllers, or `None` unless this member is the leader.
    pub fn controllers(&self) -> Option<Controllers> {
        self.controllers.read().clone()
    }

    /// Returns the health of each controller. Empty unless this member is the leader.
    pub fn health(&self) -> Vec<ControllerHealth> {
        self.controllers
            .read()
            .as_ref()
            .map_or_else(Vec::new, Controllers::health)
    }

    /// Returns the local API server, if it is running.
    pub fn server(&self) -> Option<ApiServer> {
        self.server.read().as_ref().map(|servers| servers.api.clone())
    }

    /// Returns the Kubernetes minor version of the local API server, if it is running.
    pub fn minor_version(&self) -> Option<u32> {
        self.server().map(|server| server.options().features.version().minor())
    }

    /// Returns the local etcd service, if the API server is running.
    pub(super) fn etcd(&self) -> Option<etcd::Service> {
        self.server.read().as_ref().map(|servers| servers.etcd.0.clone())
    }
}

/// Configuration of the local API server, reused each time the replica opens.
#[derive(Clone)]
pub struct ApiServerConfig {
    /// Response of `/version`.
    pub version: VersionInfo,
    /// Address at which this member serves the API.
    pub address: SocketAddr,
    /// Authenticator of static bearer tokens.
    pub tokens: Arc<dyn TokenAuthenticator>,
    /// Additional bearer token authenticators: OIDC and the TokenReview webhook.
    pub further_tokens: Vec<Arc<dyn TokenAuthenticator>>,
    /// The authorizer chain.
    pub authorizers: Arc<AuthorizerChain>,
    /// Cluster-wide defaults and exemptions of Pod Security admission.
    pub pod_security: Option<watch::Receiver<Arc<engenho_apiserver::pod_security::Config>>>,
    /// The admission webhooks and policies from the operator's manifests.
    pub static_admission: engenho_apiserver::StaticAdmission,
    /// Egress dialer for webhooks and aggregated API servers.
    pub outbound: Option<Arc<dyn Outbound>>,
    /// Metrics and the audit log.
    pub observers: Observers,
    /// Options of the etcd API.
    pub etcd: engenho_etcd::EtcdOptions,
    /// Store quota in bytes; `None` derives it from the replicas' memory.
    pub store_quota: Option<u64>,
    /// The range of Services' node ports.
    pub node_ports: std::ops::RangeInclusive<u16>,
    /// Disables the built-in `metrics.k8s.io`, so that metrics-server can serve it.
    pub without_metrics_api: bool,
    /// Gives projected tokens only their requested lifetime.
    pub without_token_extension: bool,
    /// engenho's own APIs.
    pub extensions: engenho_apiserver::extension::Extensions,
    /// Resources that are encrypted at rest in addition to Secrets, as `resource` or `resource.group`.
    pub encrypted_resources: Vec<String>,
}

/// Starts the local API server when the replica is ready, replaces it when the cluster's Kubernetes version changes,
/// and drains it when the replica closes or stalls. Runs until `stop`.
pub async fn run_local(
    member: Member,
    stores: Arc<Stores>,
    key_store: Arc<KeyStore>,
    local: Arc<LocalApi>,
    config: ApiServerConfig,
    stop: CancellationToken,
) {
    let mut phase = member.watch_phase();
    let mut leadership = member.watch_leadership();
    let mut health = member.watch_health();
    let mut opening_since = None;
    let quota = StoreQuota::default();
    let mut peer_states = member.watch_peer_states();
    let mut views = member.watch_membership_view();
    views.mark_changed();
    loop {
        let (now, hold) = (*phase.borrow_and_update(), local.hold());
        let has_news = peer_states.has_changed().unwrap_or(false) || views.has_changed().unwrap_or(false);
        if now != ReplicaPhase::None && has_news {
            peer_states.mark_unchanged();
            views.mark_unchanged();
            quota.set(config.store_quota.unwrap_or_else(|| default_quota(&member)));
        }
        let opening = now == ReplicaPhase::Opening;
        let since = *opening_since.get_or_insert_with(tokio::time::Instant::now);
        if !opening {
            opening_since = None;
        }
        let yields = replicas::must_yield(&member);
        if yields && let Some(servers) = local.server.write().take() {
            servers.api.drain();
            tracing::warn!("stopped the local API server because the replica has stalled; forwarding requests");
        }
        let serve = !yields && (now == ReplicaPhase::Ready || (opening && since.elapsed() > STALE_AFTER));
        // The watch may have skipped `ReplicaPhase::None`, so compare the stores to detect a reopened replica.
        let over = {
            let current = stores.current();
            let server = local.server.read();
            server
                .as_ref()
                .is_some_and(|servers| current.is_none_or(|current| !Arc::ptr_eq(&servers.store, &current)))
        };
        if over && let Some(servers) = local.server.write().take() {
            servers.api.drain();
            tracing::info!("stopped the local API server because the replica closed");
        }
        let minor = minor_version(&member.membership_view());
        if serve
            && local.minor_version() != Some(minor)
            && let Err(error) = open(&member, &stores, &key_store, &local, &config, &quota, opening).await
        {
            tracing::error!(error = %format!("{error:#}"), "failed to start the local API server");
        }
        let is_retired = now == ReplicaPhase::None
            && !member.membership_view().config().contains(&member.id())
            && !becoming(&member);
        if is_retired {
            key_store.release_keys(&member);
        }
        tokio::select! {
            changed = phase.changed() => if changed.is_err() { break },
            changed = leadership.changed() => if changed.is_err() { break },
            Ok(()) = health.changed() => {}
            Some(()) = OptionFuture::from(hold.map(CancellationToken::cancelled)) => {}
            () = kubernetes::changed_from(&member, minor) => {}
            () = member.tick(Duration::from_millis(if local.server().is_some() { 1_000 } else { 400 })) => {}
            () = stop.cancelled() => break,
        }
    }
    if let Some(servers) = local.server.write().take() {
        servers.api.drain();
    }
}

/// Returns the default store quota in bytes, or zero (no limit) until a replica has announced its memory.
fn default_quota(member: &Member) -> u64 {
    let peer_states = member.watch_peer_states().borrow().clone();
    let replicas = member
        .membership_view()
        .replicas()
        .into_iter()
        .filter_map(|id| peer_states.get(&id));
    let memories =
        replicas.map(|peer_state| crate::announce::NodeAnnouncement::of(&peer_state.announcement).memory_bytes);
    memories.filter(|bytes| *bytes > 0).min().unwrap_or(0) / QUOTA_MEMORY_DIVISOR
}

fn becoming(member: &Member) -> bool {
    member
        .membership_view()
        .state()
        .in_flight()
        .is_some_and(|transition| transition.spec.member == member.id())
}

async fn open(
    member: &Member,
    stores: &Stores,
    key_store: &Arc<KeyStore>,
    local: &Arc<LocalApi>,
    config: &ApiServerConfig,
    quota: &StoreQuota,
    stale: bool,
) -> anyhow::Result<()> {
    let phase = member.watch_phase();
    let Some(opened) = key_store
        .fetch(member, || *phase.borrow() != ReplicaPhase::None)
        .await?
    else {
        return Ok(());
    };
    let Some(store) = stores.current().filter(|_| local.hold().is_none()) else {
        return Ok(());
    };
    let cluster = ClusterSettings::of(&member.membership_view())?;
    let mut deps = deps(
        member,
        local,
        Arc::clone(&store),
        key_store,
        &opened,
        &cluster,
        config.clone(),
    );
    deps.options.store_quota = quota.clone();
    deps.options.halted = Some(member.watch_halted());
    let server = ApiServer::new(deps);
    // Do not serve from a store that is not bootstrapped. The leader is the exception, because it creates the bootstrap
    // objects.
    if !is_bootstrapped(&server) && member.watch_leadership().borrow().is_none() {
        return Ok(());
    }
    let mut slot = local.server.write();
    local.features.send_replace(Some(cluster.features));
    if let Some(servers) = slot.as_mut().filter(|servers| Arc::ptr_eq(&servers.store, &store)) {
        // Requests in flight finish on the old server. Watches end, and resume on the new one.
        std::mem::replace(&mut servers.api, server).drain();
        tracing::info!(version = %cluster.features.version(), "replaced the API server for a new Kubernetes version");
        return Ok(());
    }
    if let Some(closed) = slot.take() {
        closed.api.drain();
    }
    let etcd = etcd::Service::start(member, Arc::clone(&store), config.etcd.clone());
    *slot = Some(Servers {
        api: server,
        etcd,
        store,
    });
    tracing::info!(stale, "serving API requests from the local replica");
    Ok(())
}

fn deps(
    member: &Member,
    local: &Arc<LocalApi>,
    store: Arc<Store>,
    key_store: &Arc<KeyStore>,
    opened: &LoadedKeys,
    cluster: &ClusterSettings,
    config: ApiServerConfig,
) -> Deps {
    let names = member.clone();
    let encrypted = config.encrypted_resources.clone();
    let mut deps = config.into_deps(
        StoreClient::new(store, member.consensus()),
        cluster.features,
        encryption::policy(Arc::clone(key_store), member.entropy(), encrypted),
        member.clock(),
        member.entropy(),
    );
    deps.heartbeats = Arc::new(ClusterLiveness {
        gossip: GossipHeartbeats(member.clone()),
        local: Arc::downgrade(local),
    });
    deps.member_name = Arc::new(move |id: &MemberId| member_name(&names, id));
    deps.issuer = key_store.issuer(&cluster.issuer);
    deps.proxy_certificate = Some(Arc::new(ProxyCertificates::new(Arc::clone(key_store), &member.clock())));
    deps.options.cluster_domain = cluster.domain.clone();
    deps.options.service_cidr = opened.stored.info.service_cidr.clone();
    deps
}

/// Returns true if this replica has the bootstrap objects. The `kubernetes` Service is created last, so only it is
/// checked.
pub fn is_bootstrapped(server: &ApiServer) -> bool {
    let catalog = server.catalog();
    let last = catalog
        .resource("", "v1", "services")
        .map(|services| services.storage_key("default", "kubernetes"));
    last.is_none_or(|key| server.storage().revision_of(&key).is_some())
}

/// Returns a member's name, or its short ID if the chain does not list it.
pub fn member_name(member: &Member, id: &MemberId) -> String {
    member
        .membership_view()
        .chain()
        .member(id)
        .map_or_else(|| id.short(), |admitted| admitted.name.clone())
}

/// Client that forwards API requests to other replicas over the mesh.
pub struct MeshApi {
    member: Member,
    /// The connection of each replica and lane.
    sessions: Mutex<HashMap<(MemberId, usize), SendRequest<Body>>>,
    writes: Semaphore,
    /// Each lane's half of `writes`.
    lane_writes: Vec<Semaphore>,
    uploads: uploads::Uploads,
}

impl MeshApi {
    /// Creates a client that uses `member`'s mesh.
    pub fn new(member: Member) -> Self {
        Self {
            member,
            sessions: Mutex::default(),
            writes: Semaphore::new(WRITES_MAX),
            lane_writes: Vec::from_iter((0..LANES).map(|_| Semaphore::new(WRITES_MAX / 2))),
            uploads: uploads::Uploads::default(),
        }
    }

    pub(super) fn candidates(&self) -> Vec<MemberId> {
        replicas::candidates(&self.member)
    }

    fn unavailable_reason(&self) -> (String, Vec<String>) {
        let view = self.member.membership_view();
        let peer_states = self.member.watch_peer_states().borrow().clone();
        let missing = view
            .config()
            .voters
            .iter()
            .filter(|id| {
                !peer_states
                    .get(id)
                    .is_some_and(|peer_state| peer_state.liveness.is_alive())
            })
            .map(|id| member_name(&self.member, id))
            .collect();
        ("no member with a replica is reachable".to_owned(), missing)
    }

    async fn session(&self, peer: MemberId, lane: usize) -> Result<SendRequest<Body>, String> {
        if let Some(session) = self.sessions.lock().get(&(peer, lane))
            && !session.is_closed()
        {
            return Ok(session.clone());
        }
        let stream = self
            .member
            .mesh()
            .open(peer, StreamClass::Api)
            .await
            .map_err(|error| error.to_string())?;
        let (session, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(1024 * 1024)
            .initial_connection_window_size(4 * 1024 * 1024)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| error.to_string())?;
        let stop = self.member.stop_token();
        self.member.run(task::isolated("API forwarding connection", async move {
            tokio::select! {
                ended = connection => if let Err(error) = ended {
                    tracing::debug!(%error, "connection for forwarding API requests failed");
                },
                () = stop.cancelled() => {}
            }
        }));
        self.sessions.lock().insert((peer, lane), session.clone());
        Ok(session)
    }

    async fn exchange(
        &self,
        peer: MemberId,
        mut session: SendRequest<Body>,
        request: Request<Body>,
    ) -> Result<Response<Body>, RemoteError> {
        let reason = tokio::select! {
            biased;
            answer = session.send_request(request) => match answer {
                Ok(response) => return Ok(response.map(body::boxed)),
                Err(error) => error.to_string(),
            },
            reason = replicas::lost(&self.member, peer) => {
                self.sessions.lock().retain(|(of, _), _| *of != peer);
                reason.to_owned()
            }
            () = tokio::time::sleep(RESPONSE_HEADER_TIMEOUT) => {
                format!("no response within {} s", RESPONSE_HEADER_TIMEOUT.as_secs())
            }
        };
        let member = member_name(&self.member, &peer);
        Err(RemoteError::Broken { member, reason })
    }
}

#[async_trait::async_trait]
impl RemoteApi for MeshApi {
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, RemoteError> {
        if passes_through(&request) {
            return self.send_streaming(request).await;
        }
        let (parts, body) = request.into_parts();
        let client = Client::of(&parts.headers);
        // Buffer the body, so that the request can be retried on another replica.
        let (body, _permit) = match self.uploads.read(&client, body).await {
            Ok(read) => read,
            Err(refusal) => return Ok(refusal.into_response()),
        };
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let uri: http::Uri = match format!("http://member.mesh{path}").parse() {
            Ok(uri) => uri,
            Err(_) => {
                return Err(RemoteError::NoReplica {
                    reason: format!("failed to forward the request: invalid path {path:?}"),
                    missing: Vec::new(),
                });
            }
        };
        let outgoing = BufferedRequest::new(parts, uri, body, client.lane());
        if matches!(outgoing.parts.method, Method::GET | Method::HEAD | Method::OPTIONS) {
            self.send_read(&outgoing).await
        } else {
            self.send_write(&outgoing).await
        }
    }
}

/// A buffered request that can be forwarded more than once.
struct BufferedRequest {
    parts: http::request::Parts,
    body: bytes::Bytes,
    lane: usize,
}

impl BufferedRequest {
    fn new(mut parts: http::request::Parts, uri: http::Uri, body: bytes::Bytes, lane: usize) -> Self {
        // Remove the headers that belong to the client's connection.
        for name in [
            header::HOST,
            header::CONNECTION,
            header::TRANSFER_ENCODING,
            header::UPGRADE,
        ] {
            parts.headers.remove(name);
        }
        parts.uri = uri;
        Self { parts, body, lane }
    }

    fn request(&self, attempt: Option<Attempt>) -> Request<Body> {
        let mut request = Request::new(body::full(self.body.clone()));
        *request.method_mut() = self.parts.method.clone();
        *request.headers_mut() = self.parts.headers.clone();
        *request.uri_mut() = self.parts.uri.clone();
        if let Some(attempt) = attempt {
            attempt.to_headers(request.headers_mut());
        }
        request
    }
}

/// Outcome of forwarding a request to one replica.
enum ForwardOutcome {
    /// The replica responded.
    Answered(Response<Body>),
    /// The replica responded that it cannot determine whether the write was applied.
    Indeterminate(Response<Body>),
    /// The request was certainly not processed.
    Refused(RemoteError),
    /// The replica declined a read because its data may be stale.
    Behind(Response<Body>),
    /// No response arrived; the request may have been applied.
    Broken(RemoteError),
}

impl MeshApi {
    async fn send_to(&self, peer: MemberId, outgoing: &BufferedRequest, attempt: Option<Attempt>) -> ForwardOutcome {
        let unreachable = |reason| {
            ForwardOutcome::Refused(RemoteError::Unreachable {
                member: member_name(&self.member, &peer),
                reason,
            })
        };
        let session = match self.session(peer, outgoing.lane).await {
            Ok(session) => session,
            Err(reason) => return unreachable(reason),
        };
        match self.exchange(peer, session, outgoing.request(attempt)).await {
            Ok(response) if response.headers().contains_key(NO_REPLICA) => {
                unreachable("the member no longer has a replica".into())
            }
            Ok(mut response) => {
                if take_behind(response.headers_mut()) {
                    ForwardOutcome::Behind(response)
                } else if take_unclear(response.headers_mut()) {
                    ForwardOutcome::Indeterminate(response)
                } else {
                    ForwardOutcome::Answered(response)
                }
            }
            Err(error) => ForwardOutcome::Broken(error),
        }
    }

    /// Forwards a read. Any failure is retried on the next replica.
    async fn send_read(&self, outgoing: &BufferedRequest) -> Result<Response<Body>, RemoteError> {
        let (reason, missing) = self.unavailable_reason();
        let mut last = RemoteError::NoReplica { reason, missing };
        let mut declined = None;
        for peer in self.candidates() {
            match self.send_to(peer, outgoing, None).await {
                ForwardOutcome::Answered(response) | ForwardOutcome::Indeterminate(response) => return Ok(response),
                ForwardOutcome::Refused(error) | ForwardOutcome::Broken(error) => last = error,
                ForwardOutcome::Behind(response) => declined = Some(response),
            }
        }
        declined.ok_or(last)
    }

    /// Forwards a write with idempotent retry. All attempts share one range of request numbers, so the replicas apply
    /// the write at most once. Each attempt is processed by at most one replica. See [`Attempt`].
    async fn send_write(&self, outgoing: &BufferedRequest) -> Result<Response<Body>, RemoteError> {
        let (reason, missing) = self.unavailable_reason();
        let mut last = RemoteError::NoReplica { reason, missing };
        let permits = async {
            let of_lane = self.lane_writes[outgoing.lane].acquire().await;
            (of_lane, self.writes.acquire().await)
        };
        let Ok((Ok(_of_lane), Ok(_permit))) = tokio::time::timeout(RESPONSE_HEADER_TIMEOUT, permits).await else {
            return Ok(Status::too_many_requests().into_response());
        };
        let started = tokio::time::Instant::now();
        let first = Attempt::first(self.member.reserve_requests(Attempt::NUMBERS));
        let mut next = Some(first);
        // The result of the latest attempt that may have been applied.
        let mut unclear: Option<Result<Response<Body>, RemoteError>> = None;
        loop {
            for peer in self.candidates() {
                let Some(attempt) = next else { break };
                if unclear.is_some() && started.elapsed() > RETRY_WINDOW {
                    next = None;
                    break;
                }
                match self.send_to(peer, outgoing, Some(attempt)).await {
                    ForwardOutcome::Answered(response) => return Ok(response),
                    ForwardOutcome::Refused(error) => {
                        last = error;
                        continue;
                    }
                    ForwardOutcome::Behind(_) => {
                        last = RemoteError::Unreachable {
                            member: member_name(&self.member, &peer),
                            reason: "the member's replica is not up to date".into(),
                        };
                        continue;
                    }
                    ForwardOutcome::Indeterminate(response) => unclear = Some(Ok(response)),
                    ForwardOutcome::Broken(error) => {
                        tracing::debug!(%error, "failed to forward a write; retrying on the next replica");
                        unclear = Some(Err(error));
                    }
                }
                next = attempt.next();
            }
            // No attempt was applied, so the client can safely retry.
            let Some(found) = unclear else { return Err(last) };
            if next.is_none() || started.elapsed() > RETRY_WINDOW {
                return found;
            }
            unclear = Some(found);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
