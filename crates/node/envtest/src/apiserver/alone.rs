//! The cluster as a standalone API server sees it: itself, without a Node.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use engenho_apiserver::heartbeat::ControllersError;
use engenho_apiserver::{ApiServer, EncryptionError, Encryptor, Heartbeat, Heartbeats, RemoteApi, Router, Target};
use engenho_control::{Controllers, MemberInfo, Members, NodeReport};
use engenho_member::os::OsClock;
use futures_util::future::BoxFuture;
use revoada_core::env::Clock as _;
use revoada_core::{Class, MemberId, Role};
use tokio::sync::watch;

/// The only member.
pub(super) struct Alone {
    name: String,
    /// The address for the endpoints of the Service `kubernetes`.
    endpoint: Option<SocketAddr>,
    started_unix_ms: u64,
    changes: watch::Sender<u64>,
    pub controllers: OnceLock<Controllers>,
}

impl Alone {
    pub(crate) fn new(endpoint: Option<SocketAddr>) -> Arc<Self> {
        Arc::new(Self {
            name: hostname::get().unwrap_or_default().to_string_lossy().to_lowercase(),
            endpoint,
            started_unix_ms: OsClock.unix_ms(),
            changes: watch::Sender::new(0),
            controllers: OnceLock::new(),
        })
    }
}

impl Members for Alone {
    fn watch(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn nodes(&self) -> Vec<MemberInfo> {
        vec![MemberInfo {
            name: self.name.clone(),
            member_id: MemberId([0; 32]),
            role: Role::Voter,
            // The class that gets no Node.
            class: Class::Witness,
            is_alive: true,
            liveness_since_unix_ms: self.started_unix_ms,
            pod_cidr: None,
            report: Some(NodeReport {
                api: self.endpoint,
                ..NodeReport::default()
            }),
        }]
    }
}

impl Heartbeats for Alone {
    fn heartbeats(&self) -> Vec<Heartbeat> {
        vec![Heartbeat {
            node: self.name.clone(),
            holder: self.name.clone(),
            acquire_unix_ms: self.started_unix_ms,
            renew_unix_ms: OsClock.unix_ms(),
            duration_s: 40,
            serves: true,
        }]
    }

    fn running_controllers(&self) -> BoxFuture<'_, Result<Vec<String>, ControllersError>> {
        let running = self.controllers.get().into_iter().flat_map(Controllers::health);
        let names: Vec<String> = running.map(|health| health.name.to_owned()).collect();
        Box::pin(async move { Ok(names) })
    }
}

/// Sends every request to one API server.
pub(super) struct LocalRouter(pub ApiServer);

impl Router for LocalRouter {
    fn target(&self) -> Target {
        Target::Local(self.0.clone())
    }

    fn others(&self) -> Option<Arc<dyn RemoteApi>> {
        None
    }
}

/// The cipher of a server that, like envtest's, encrypts no resource.
pub(super) struct NoKeys;

impl Encryptor for NoKeys {
    fn seal(&self, _: &[u8], _: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let reason = "envtest stores objects unencrypted".to_owned();
        Err(EncryptionError::NoKey { reason })
    }

    fn open(&self, key: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        self.seal(key, ciphertext)
    }
}
