//! In-process test cluster, like envtest: store, API server, controllers, and a membership that the test controls.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engenho_apiserver::{
    ApiServer, Deps, EncryptionError, EncryptionPolicy, Encryptor, Fence, Identity, NoHeartbeats, Observers, Options,
    StoreAuthorizer, VersionInfo, body,
};
use engenho_authn::{Issuer, TokenKeys};
pub use engenho_client::typed::testing::assert_kept;
use engenho_client::typed::testing::{samples_of, schemas};
use engenho_controller_runtime::{
    Capacity, ClusterHealth, ControlDeps, ControllerHealth, Kind, Machine, Manager, ManagerHandle, MemberInfo, Members,
    NodeReport, NodeVersions,
};
use engenho_features::Features;
use engenho_store::testing::SingleNode;
use engenho_store::{Store, StoreClient};
use foundation::Wait;
use http::Request;
use parking_lot::Mutex;
use revoada_core::env::{Clock, Entropy};
use revoada_core::health::{Cause, Finding, Report, Subject, Verdicts};
use revoada_core::view::Liveness;
use revoada_core::{MemberId, Role};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Placeholder for the cluster's CA bundle.
pub const ROOT_CA: &str = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";
const DEADLINE: Duration = Duration::from_secs(8);
/// The store counts as quiescent after this long without a new revision.
const REST: Duration = Duration::from_millis(150);
/// Like [`REST`], for a test that does not ask the controllers whether they have work left.
const LONG_REST: Duration = Duration::from_millis(300);

pub struct TestClock(pub AtomicU64);

impl Clock for TestClock {
    fn unix_ms(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

struct Counter(AtomicU64);

impl Entropy for Counter {
    fn fill(&self, out: &mut [u8]) {
        for byte in out {
            // splitmix64, so that UIDs within a test are distinct.
            let n = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::SeqCst);
            let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            *byte = (n >> 56) as u8;
        }
    }
}

/// Fake encryption at rest. Inverts the bits, so that stored values are not valid JSON.
struct Flip;

impl Encryptor for Flip {
    fn seal(&self, _: &[u8], plain: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        Ok(plain.iter().map(|b| !b).collect())
    }

    fn open(&self, _: &[u8], sealed: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        Ok(sealed.iter().map(|b| !b).collect())
    }
}

pub struct TestMembers {
    nodes: Mutex<Vec<MemberInfo>>,
    health: Mutex<ClusterHealth>,
    counter: watch::Sender<u64>,
}

impl Members for TestMembers {
    fn watch(&self) -> watch::Receiver<u64> {
        self.counter.subscribe()
    }

    fn nodes(&self) -> Vec<MemberInfo> {
        self.nodes.lock().clone()
    }

    fn health(&self) -> ClusterHealth {
        self.health.lock().clone()
    }
}

impl TestMembers {
    pub fn change(&self, change: impl FnOnce(&mut Vec<MemberInfo>)) {
        change(&mut self.nodes.lock());
        self.counter.send_modify(|n| *n += 1);
    }

    pub fn set_health(&self, health: ClusterHealth) {
        *self.health.lock() = health;
        self.counter.send_modify(|n| *n += 1);
    }
}

/// Returns the health of `members`, of which those with these names have a confirmed fault.
pub fn health_with(members: &[MemberInfo], faults: &[(&str, Cause)]) -> ClusterHealth {
    let reports = Vec::from_iter(members.iter().map(|member| {
        let mut report = Report::default();
        let own = faults.iter().filter(|(name, _)| *name == member.name);
        report.findings.extend(own.map(|(_, cause)| Finding::new(*cause, "")));
        report
    }));
    let subjects = Vec::from_iter(members.iter().zip(&reports).map(|(member, report)| {
        let liveness = match member.is_alive {
            true => Liveness::Alive { since_ms: 0 },
            false => Liveness::Dead { since_ms: 0 },
        };
        Subject::new(member.member_id, true, liveness, report)
    }));
    let silent = members.iter().filter(|member| !member.is_alive);
    ClusterHealth {
        verdicts: Arc::new(Verdicts::default().judge(&subjects, 0).judge(&subjects, 60_000)),
        silent: silent.map(|member| member.member_id).collect(),
        ..ClusterHealth::default()
    }
}

pub fn member(number: u8, role: Role) -> MemberInfo {
    MemberInfo {
        name: format!("n{number}"),
        member_id: MemberId([number; 32]),
        role,
        class: match role {
            Role::Witness => revoada_core::Class::Witness,
            _ => revoada_core::Class::Control,
        },
        is_alive: true,
        liveness_since_unix_ms: 0,
        pod_cidr: Some(format!("10.244.{number}.0/24")),
        report: Some(NodeReport {
            internal_addresses: vec![[10, 0, 0, number].into()],
            api: Some(([10, 0, 0, number], 6443).into()),
            hostname: format!("host-{number}"),
            labels: vec![("disk".into(), "ssd".into())],
            capacity: Capacity {
                cpu_milli: 2000,
                memory_bytes: 4 << 30,
                pods: 110,
                ephemeral_bytes: 10 << 30,
            },
            machine: Machine {
                os: "linux".into(),
                arch: "amd64".into(),
                ..Machine::default()
            },
            versions: NodeVersions {
                kubelet: "v1.34.0+engenho".into(),
                runtime: None,
            },
            ..NodeReport::default()
        }),
    }
}

pub struct World {
    pub consensus: Arc<SingleNode>,
    pub store: StoreClient,
    pub api: ApiServer,
    pub members: Arc<TestMembers>,
    pub clock: Arc<TestClock>,
    /// The CA bundle of the terms that start later.
    pub root_ca_pem: Arc<str>,
}

/// The controllers of one term.
pub struct Term {
    pub controllers: ManagerHandle,
    pub stop: CancellationToken,
    pub tasks: TaskTracker,
}

impl Term {
    pub fn health(&self, name: &str) -> ControllerHealth {
        self.controllers
            .health()
            .into_iter()
            .find(|row| row.name == name)
            .unwrap()
    }

    /// Stops the controllers. Panics if that takes more than a second.
    pub async fn stop(self) {
        self.stop.cancel();
        self.tasks.close();
        tokio::time::timeout(Duration::from_secs(1), self.tasks.wait())
            .await
            .unwrap();
    }
}

impl World {
    pub fn new(nodes: Vec<MemberInfo>) -> Self {
        Self::with_extensions(nodes, Default::default())
    }

    /// Creates a cluster that also serves these kinds and plugins.
    pub fn with_extensions(nodes: Vec<MemberInfo>, extensions: engenho_apiserver::extension::Extensions) -> Self {
        Self::with_changed_options(nodes, |options| options.extensions = extensions)
    }

    /// Creates a cluster with this Kubernetes version and these feature gates.
    pub fn with_features(nodes: Vec<MemberInfo>, features: Features) -> Self {
        let options = Options::new(features);
        Self::with_options(nodes, options)
    }

    /// Creates a cluster whose API server has the default options after `change`.
    pub fn with_changed_options(nodes: Vec<MemberInfo>, change: impl FnOnce(&mut Options)) -> Self {
        let mut options = Options::new(Features::V1_34);
        change(&mut options);
        Self::with_options(nodes, options)
    }

    fn with_options(nodes: Vec<MemberInfo>, options: Options) -> Self {
        let store = Store::open(engenho_store::StoreOptions::default());
        let consensus = SingleNode::new(store.clone());
        let client = StoreClient::new(store.clone(), consensus.clone());
        let clock = Arc::new(TestClock(AtomicU64::new(1_700_000_000_000)));
        let deps = Deps {
            store: client.clone(),
            clock: clock.clone(),
            entropy: Arc::new(Counter(AtomicU64::new(1))),
            authorizer: Arc::new(StoreAuthorizer::new(store, Arc::default(), options.features)),
            heartbeats: Arc::new(NoHeartbeats),
            encryption: EncryptionPolicy::secrets(Arc::new(Flip)),
            tokens: None,
            issuer: Some(Arc::new(Issuer::new(
                TokenKeys::generate().unwrap(),
                "https://issuer.test",
            ))),
            further_tokens: Vec::new(),
            outbound: Some(Arc::new(engenho_apiserver::outbound::Https::new())),
            proxy_certificate: None,
            observers: Observers::default(),
            member_name: Arc::new(|id| id.short()),
            version: VersionInfo::new(
                "v1.34.0+engenho".into(),
                "0".into(),
                "clean",
                "1970-01-01T00:00:00Z".into(),
                "rust".into(),
            ),
            options,
        };
        Self {
            consensus,
            store: client,
            api: ApiServer::new(deps),
            members: Arc::new(TestMembers {
                nodes: Mutex::new(nodes),
                health: Mutex::default(),
                counter: watch::Sender::new(0),
            }),
            clock,
            root_ca_pem: ROOT_CA.into(),
        }
    }

    /// Starts the controllers that `add` adds, for one term.
    pub fn run(&self, term: u64, add: impl FnOnce(&mut Manager)) -> Term {
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let mut manager = Manager::new(self.deps(term), stop.clone(), &tasks);
        add(&mut manager);
        Term {
            controllers: manager.run(),
            stop,
            tasks,
        }
    }

    /// Returns the controllers' dependencies for a term.
    pub fn deps(&self, term: u64) -> ControlDeps {
        ControlDeps {
            api: self.api.clone().into(),
            store: self.store.clone(),
            members: self.members.clone(),
            clock: self.clock.clone(),
            root_ca_pem: self.root_ca_pem.clone(),
            front_proxy_ca_pem: Some("PROXY".into()),
            pod_cidr: "10.244.0.0/16".into(),
            term,
        }
    }

    pub async fn send(&self, method: &str, path: &str, sent: Value) -> (u16, Value) {
        self.send_fenced(method, path, sent, None).await
    }

    pub async fn send_fenced(&self, method: &str, path: &str, sent: Value, fence: Option<u64>) -> (u16, Value) {
        let kind = if method == "PATCH" {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let mut request = Request::builder().method(method).uri(path).header("content-type", kind);
        if let Some(fence) = fence {
            request = request.extension(Fence(fence));
        }
        self.send_as(("admin", "system:masters"), request, sent).await
    }

    /// Sends a request as a user with one group.
    pub async fn send_as(&self, user: (&str, &str), request: http::request::Builder, sent: Value) -> (u16, Value) {
        let sent = if sent.is_null() {
            body::empty()
        } else {
            body::full(sent.to_string())
        };
        let identity = Identity {
            user: user.0.into(),
            groups: vec![user.1.into(), "system:authenticated".into()],
            ..Identity::default()
        };
        let request = request.header("user-agent", "test").extension(identity).body(sent);
        let (head, incoming) = self.api.handle(request.unwrap()).await.into_parts();
        let bytes = body::read(incoming, 16 << 20).await.unwrap();
        (head.status.as_u16(), serde_json::from_slice(&bytes).unwrap())
    }

    pub async fn get(&self, path: &str) -> Option<Value> {
        match self.send("GET", path, Value::Null).await {
            (200, value) => Some(value),
            (404, _) => None,
            other => panic!("{path}: {other:?}"),
        }
    }

    pub async fn create(&self, path: &str, object: Value) -> Value {
        let (code, created) = self.send("POST", path, object).await;
        assert_eq!(code, 201, "{created}");
        created
    }

    /// Creates a namespace and its default ServiceAccount.
    pub async fn create_namespace(&self, name: &str) {
        let named = |name: &str| json!({"metadata": {"name": name}});
        self.create("/api/v1/namespaces", named(name)).await;
        let accounts = format!("/api/v1/namespaces/{name}/serviceaccounts");
        self.create(&accounts, named("default")).await;
    }

    /// Applies a merge patch, which must succeed.
    pub async fn patch(&self, path: &str, patch: Value) -> Value {
        let (code, patched) = self.send("PATCH", path, patch).await;
        assert_eq!(code, 200, "{patched}");
        patched
    }

    /// Lists the collection at `path`.
    pub async fn list(&self, path: &str) -> Vec<Value> {
        self.get(path).await.unwrap()["items"].as_array().cloned().unwrap()
    }

    /// Waits until the object at `path` satisfies `check`.
    pub async fn wait_for(&self, path: &str, what: &str, check: impl Fn(&Value) -> bool) -> Value {
        until(what, || async { self.get(path).await.filter(|object| check(object)) }).await
    }

    /// Waits until the object at `path` is gone.
    pub async fn gone(&self, path: &str) {
        until(&format!("the deletion of {path}"), || async {
            self.get(path).await.is_none().then_some(())
        })
        .await;
    }

    pub async fn node(&self, name: &str) -> Option<Value> {
        self.get(&format!("/api/v1/nodes/{name}")).await
    }

    /// Waits until every controller has succeeded and writes have stopped. Returns the store's revision.
    ///
    /// Call it in paused time. In real time, a stalled process looks idle.
    pub async fn settled(&self, running: &Term) -> u64 {
        until("all controllers to succeed", || async {
            let rows = running.controllers.health();
            rows.iter()
                .all(|row| {
                    // A keyed reconciler may never have received a key.
                    let is_idle = row.queue.is_some_and(|queue| queue.added == 0);
                    (is_idle || row.last_success_unix_ms.is_some()) && row.failures_in_row == 0
                })
                .then_some(())
        })
        .await;
        self.quiet_for(REST).await
    }

    /// Waits until writes have stopped. Returns the store's revision.
    pub async fn idle(&self) -> u64 {
        self.quiet_for(LONG_REST).await
    }

    async fn quiet_for(&self, rest: Duration) -> u64 {
        let mut last = (0, Instant::now());
        let is_quiet = || {
            let revision = self.store.store.revision();
            if revision != last.0 {
                last = (revision, Instant::now());
            }
            last.1.elapsed() >= rest
        };
        let wait = Wait::new("writes to stop", DEADLINE).every(Duration::from_millis(5));
        wait.until_true(is_quiet).await.unwrap();
        last.0
    }
}

/// Polls `check` until it returns `Some`. Panics on timeout.
pub async fn until<T, F: Future<Output = Option<T>>>(what: &str, check: impl FnMut() -> F) -> T {
    let wait = Wait::new(what, DEADLINE).every(Duration::from_millis(5));
    wait.until_some(check).await.unwrap()
}

pub fn condition(object: &Value, name: &str) -> Value {
    let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
    conditions.into_iter().find(|c| c["type"] == name).unwrap_or_default()
}

/// Returns random objects with the fields of each known Kubernetes version, as JSON and as a controller reads them.
pub fn samples<T: Kind>() -> Vec<(Value, T)> {
    let mut samples = Vec::new();
    for mut json in schemas(T::GROUP, T::VERSION, T::KIND).into_iter().flat_map(samples_of) {
        // Controllers do not read them, and the API server keeps them.
        if let Some(Value::Object(metadata)) = json.get_mut("metadata") {
            metadata.remove("managedFields");
        }
        let typed = T::from_json(json.to_string().as_bytes()).unwrap();
        samples.push((json, typed));
    }
    samples
}

/// Returns an object as the typed client sends it.
pub fn sent<T: Kind>(object: &T) -> Value {
    object.to_json().unwrap().parse().unwrap()
}
