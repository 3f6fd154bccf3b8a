//! In-process API server on a single-replica store, with one object of every kind.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use engenho_apiserver::{
    ApiServer, Body, Deps, EncryptionError, EncryptionPolicy, Encryptor, Identity, NoHeartbeats, Observers, Options,
    StoreAuthorizer, VersionInfo, body, bootstrap,
};
use engenho_store::testing::SingleNode;
use engenho_store::{Store, StoreClient, StoreOptions};
use http::Request;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use revoada_core::env::{Clock, Entropy};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::manifests::{Manifest, NAMESPACE, manifests};

struct FixedClock;

impl Clock for FixedClock {
    fn unix_ms(&self) -> u64 {
        1_800_000_000_000
    }
}

#[derive(Default)]
struct CountingEntropy(AtomicU64);

impl Entropy for CountingEntropy {
    fn fill(&self, out: &mut [u8]) {
        for byte in out {
            let next = self.0.fetch_add(1, Ordering::Relaxed);
            *byte = (next.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8;
        }
    }
}

/// No-op encryption at rest.
struct NoEncryption;

impl Encryptor for NoEncryption {
    fn seal(&self, _: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        Ok(plaintext.to_vec())
    }

    fn open(&self, _: &[u8], sealed: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        Ok(sealed.to_vec())
    }
}

/// An HTTP response.
#[derive(Debug)]
pub struct Response {
    /// HTTP status code.
    pub code: u16,
    /// The body, or empty for a streaming response.
    pub body: Bytes,
}

/// An in-process API server.
pub struct Server {
    runtime: Runtime,
    api: ApiServer,
    manifests: Vec<Manifest>,
}

impl Default for Server {
    fn default() -> Self {
        Self::new()
    }
}

impl Server {
    /// Bootstraps the server and creates one object of every kind.
    ///
    /// # Panics
    /// Panics if the bootstrap fails, or if five or more objects are rejected.
    pub fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("failed to build the runtime");
        let store = Store::open(StoreOptions::default());
        let consensus = SingleNode::new(store.clone());
        let options = Options {
            // There is no other writer, so waiting for a later revision is pointless.
            consensus_timeout_ms: 5,
            ..Options::new(engenho_features::Features::V1_34)
        };
        let api = ApiServer::new(Deps {
            authorizer: Arc::new(StoreAuthorizer::new(store.clone(), Arc::default(), options.features)),
            store: StoreClient::new(store, consensus),
            clock: Arc::new(FixedClock),
            entropy: Arc::new(CountingEntropy::default()),
            heartbeats: Arc::new(NoHeartbeats),
            encryption: EncryptionPolicy::secrets(Arc::new(NoEncryption)),
            tokens: None,
            issuer: None,
            further_tokens: Vec::new(),
            outbound: None,
            proxy_certificate: None,
            observers: Observers::default(),
            member_name: Arc::new(|_| "one".into()),
            version: VersionInfo::new("v1.34.0".into(), "c".into(), "clean", "d".into(), "r".into()),
            options,
        });
        runtime
            .block_on(bootstrap(&api, None))
            .expect("failed to bootstrap the API server");
        let server = Self {
            runtime,
            api,
            manifests: manifests(),
        };
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
        server.create("/api/v1/namespaces", &namespace);
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        let accounts = format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts");
        server.create(&accounts, &account);
        let refused: Vec<String> = server
            .manifests
            .iter()
            .filter(|manifest| server.create(&manifest.collection, &manifest.object) != 201)
            .map(|manifest| manifest.collection.clone())
            .collect();
        assert!(refused.len() < 5, "the API server rejected {refused:?}");
        server
    }

    fn create(&self, path: &str, object: &Value) -> u16 {
        let body = Bytes::from(object.to_string());
        self.send("POST", path, &[("content-type", "application/json")], body)
            .map_or(0, |response| response.code)
    }

    /// Returns the manifest that an input byte selects.
    pub fn manifest(&self, byte: u8) -> &Manifest {
        &self.manifests[usize::from(byte) % self.manifests.len()]
    }

    /// Sends a request as a member of `system:masters`. Returns `None` if it is not a valid HTTP request.
    pub fn send(&self, method: &str, uri: &str, headers: &[(&str, &str)], content: Bytes) -> Option<Response> {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let mut request: Request<Body> = request.body(body::full(content)).ok()?;
        request.extensions_mut().insert(Identity {
            user: "admin".into(),
            groups: vec!["system:masters".into()],
            ..Identity::default()
        });
        self.runtime.block_on(async {
            let response = self.api.handle(request).await;
            let code = response.status().as_u16();
            let content = response.into_body();
            let body = match content.size_hint().exact() {
                Some(_) => content.collect().await.ok()?.to_bytes(),
                None => Bytes::new(),
            };
            Some(Response { code, body })
        })
    }
}
