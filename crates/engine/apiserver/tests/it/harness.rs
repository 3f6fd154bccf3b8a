//! Test harness: an API server over a single-replica store, and request helpers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use engenho_apiserver::heartbeat::ControllersError;
use engenho_apiserver::{
    ApiServer, Body, Deps, EncryptionError, EncryptionPolicy, Encryptor, Heartbeat, Heartbeats, Identity, Observers,
    Options, StoreAuthorizer, VersionInfo, bootstrap,
};
use engenho_authn::{Issuer, TokenKeys};
use engenho_features::{Features, KubernetesVersion};
use engenho_store::testing::SingleNode;
use engenho_store::{Store, StoreClient, StoreOptions};
use http::{Request, Response};
use http_body_util::BodyExt;
use revoada_core::consensus::Consensus;
use revoada_core::env::{Clock, Entropy};
use serde_json::Value;

/// Issuer of service account tokens.
pub(crate) const ISSUER: &str = "https://issuer.test";

pub(crate) struct Fixed;

impl Clock for Fixed {
    fn unix_ms(&self) -> u64 {
        1_700_000_000_000
    }
}

/// A clock that the test sets, in Unix milliseconds.
pub(crate) struct ManualClock(pub AtomicU64);

impl Clock for ManualClock {
    fn unix_ms(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

#[derive(Default)]
pub(crate) struct Counting(AtomicU64);

impl Entropy for Counting {
    fn fill(&self, out: &mut [u8]) {
        for byte in out {
            let n = self.0.fetch_add(1, Ordering::SeqCst);
            *byte = (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8;
        }
    }
}

/// Fake encryption that inverts the bytes and records the key's length.
pub(crate) struct Flip;

impl Encryptor for Flip {
    fn seal(&self, key: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        Ok([
            key.len().to_le_bytes().as_slice(),
            &plaintext.iter().map(|b| !b).collect::<Vec<_>>(),
        ]
        .concat())
    }

    fn open(&self, key: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let damaged = || EncryptionError::Damaged {
            reason: "another key".into(),
        };
        let rest = ciphertext
            .strip_prefix(key.len().to_le_bytes().as_slice())
            .ok_or_else(damaged)?;
        Ok(rest.iter().map(|b| !b).collect())
    }
}

pub(crate) struct OneNode;

impl Heartbeats for OneNode {
    fn heartbeats(&self) -> Vec<Heartbeat> {
        vec![Heartbeat {
            node: "n1".into(),
            holder: "n1".into(),
            acquire_unix_ms: 1_699_999_000_000,
            renew_unix_ms: 1_700_000_000_000,
            duration_s: 40,
            serves: true,
        }]
    }

    fn running_controllers(&self) -> futures_util::future::BoxFuture<'_, Result<Vec<String>, ControllersError>> {
        Box::pin(async { Ok(vec!["default-scheduler".to_owned()]) })
    }
}

pub(crate) struct World {
    pub api: ApiServer,
    pub store: Arc<Store>,
    pub consensus: Arc<SingleNode>,
    _history: tempfile::TempDir,
}

impl World {
    pub(crate) async fn new() -> Self {
        Self::with(Options::new(Features::V1_34)).await
    }

    /// Starts a server of a Kubernetes version, with its default feature gates.
    pub(crate) async fn at(version: KubernetesVersion) -> Self {
        Self::with_features(Features::for_version(version)).await
    }

    pub(crate) async fn with_features(features: Features) -> Self {
        Self::with(Options::new(features)).await
    }

    pub(crate) async fn with(options: Options) -> Self {
        Self::observed(options, Observers::default()).await
    }

    pub(crate) async fn observed(options: Options, observers: Observers) -> Self {
        let history = tempfile::tempdir().expect("a directory");
        let store = Store::open(StoreOptions::with_history(history.path()));
        let consensus = SingleNode::new(store.clone());
        let api = ApiServer::new(Deps {
            observers,
            ..deps(StoreClient::new(store.clone(), consensus.clone()), options)
        });
        assert!(bootstrap(&api, None).await.expect("bootstrap succeeds") > 100);
        let world = Self {
            api,
            store,
            consensus,
            _history: history,
        };
        // Create the `default` ServiceAccount, in place of its controller.
        let accounts = "/api/v1/namespaces/default/serviceaccounts";
        let account =
            serde_json::json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        let client = StoreClient::new(world.store.clone(), world.consensus.clone());
        let unbounded = ApiServer::new(deps(client, Options::new(Features::V1_34)));
        let create = request("POST", accounts, "application/json", Some(account));
        assert_eq!(unbounded.handle(create).await.status(), 201);
        world
    }

    /// Returns another server over the same store, which proposes through `consensus`.
    pub(crate) fn server(&self, consensus: Arc<dyn Consensus>) -> ApiServer {
        ApiServer::new(deps(
            StoreClient::new(self.store.clone(), consensus),
            Options::new(self.api.options().features),
        ))
    }

    pub(crate) async fn send(&self, request: Request<Body>) -> Response<Body> {
        self.api.handle(request).await
    }

    /// Sends a JSON request as a user in `system:masters`.
    pub(crate) async fn call(&self, method: &str, path: &str, body: Option<Value>) -> (u16, Value) {
        self.call_typed(method, path, "application/json", body).await
    }

    pub(crate) async fn call_typed(&self, method: &str, path: &str, kind: &str, body: Option<Value>) -> (u16, Value) {
        read(self.send(request(method, path, kind, body)).await).await
    }
}

/// Returns the service account token issuer, which has the same keys for all servers.
pub(crate) fn issuer() -> Issuer {
    static KEYS: OnceLock<TokenKeys> = OnceLock::new();
    let keys = KEYS.get_or_init(|| TokenKeys::generate().expect("keys"));
    Issuer::new(keys.clone(), ISSUER)
}

pub(crate) fn deps(store: StoreClient, options: Options) -> Deps {
    Deps {
        clock: Arc::new(Fixed),
        entropy: Arc::new(Counting::default()),
        authorizer: Arc::new(StoreAuthorizer::new(
            store.store.clone(),
            Arc::default(),
            options.features,
        )),
        store,
        heartbeats: Arc::new(OneNode),
        encryption: EncryptionPolicy::secrets(Arc::new(Flip)),
        tokens: None,
        issuer: Some(Arc::new(issuer())),
        further_tokens: Vec::new(),
        outbound: Some(Arc::new(engenho_apiserver::outbound::Https::new())),
        proxy_certificate: None,
        observers: Observers::default(),
        member_name: Arc::new(|_| "web-2".into()),
        version: VersionInfo::new("v1.34.0+t".into(), "c".into(), "clean", "d".into(), "r".into()),
        options,
    }
}

pub(crate) fn admin() -> Identity {
    user("admin", &["system:masters"])
}

pub(crate) fn user(name: &str, groups: &[&str]) -> Identity {
    Identity {
        user: name.to_owned(),
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
        ..Identity::default()
    }
}

/// Returns a response's status code and its body: JSON, or else a string.
pub(crate) async fn read(response: Response<Body>) -> (u16, Value) {
    let code = response.status().as_u16();
    let bytes = response.into_body().collect().await.expect("a body").to_bytes();
    let text = || Value::String(String::from_utf8_lossy(&bytes).into_owned());
    (code, serde_json::from_slice(&bytes).unwrap_or_else(|_| text()))
}

/// Creates an object as an administrator, which must succeed.
pub(crate) async fn create(world: &World, path: &str, object: Value) -> Value {
    let (code, created) = world.call("POST", path, Some(object)).await;
    assert_eq!(code, 201, "{path}: {created}");
    created
}

/// Sends a JSON merge patch as an administrator.
pub(crate) async fn merge_patch(world: &World, path: &str, patch: Value) -> (u16, Value) {
    let kind = "application/merge-patch+json";
    world.call_typed("PATCH", path, kind, Some(patch)).await
}

#[track_caller]
pub(crate) fn assert_refused((code, status): (u16, Value), expected: u16, part: &str) {
    assert_eq!(code, expected, "{status}");
    assert!(status["message"].as_str().unwrap().contains(part), "{status}");
}

pub(crate) fn request(method: &str, path: &str, kind: &str, body: Option<Value>) -> Request<Body> {
    let bytes = body.map(|b| Bytes::from(b.to_string())).unwrap_or_default();
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", kind)
        .header("user-agent", "test/1")
        .body(engenho_apiserver::body::full(bytes))
        .expect("a request");
    request.extensions_mut().insert(admin());
    request
}

pub(crate) fn config_map(name: &str) -> Value {
    serde_json::json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "v"}})
}

/// Returns the protobuf codec of the tests' default version.
pub(crate) fn codec() -> engenho_protobuf::Codec {
    engenho_protobuf::Codec::for_version(engenho_features::KubernetesVersion::V1_34)
}
