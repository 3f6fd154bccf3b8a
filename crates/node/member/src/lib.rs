//! The control plane of one member: the API server, the store and the controllers on top of the distribution layer
//! (revoada).
//!
//! The binary and the simulation both run this composition. It does not depend on the kubelet or the image store, so
//! that the simulation builds without their libraries.

pub mod api;
pub mod certificates;
pub mod clock;
pub mod etcd;
mod hold;
mod host_probes;
pub mod keys;
pub mod kubernetes;
mod leader;
pub mod os;
pub mod passthrough;
mod proxy_certificates;
pub mod revocation;
pub mod rotation;
pub mod settings;
pub mod tls;

use std::sync::Arc;

use engenho_control::{Extension, Settings};
use engenho_features::KubernetesVersion;
pub use engenho_host::announce::{self, ports};
pub use engenho_pki::keyfile as copy;
use revoada::Member;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::api::{LocalApi, NodeServices, Stores};
use self::keys::KeyStore;

/// The Kubernetes version of a new cluster. [`settings::ClusterSettings`] has that of a running one.
pub const KUBERNETES_VERSION: &str = KubernetesVersion::DEFAULT.release();

/// The reasons for which the leader holds its controllers back.
pub struct Holds {
    /// Runs in place of the extension in the settings, during an import.
    pub during_import: Extension,
    /// No controller runs on this member until it is cancelled, so that a restore can adapt the objects first.
    pub released: CancellationToken,
}

/// Spawns the control plane's tasks, which run until `stop`: the API server of this member's replica, the handler of
/// requests that other members forward, and the controllers while this member is the leader.
///
/// `config` is `None` on a witness, which runs no API server.
pub fn serve_requests(
    member: &Member,
    stores: &Arc<Stores>,
    key_store: &Arc<KeyStore>,
    config: Option<api::ApiServerConfig>,
    (settings, holds): (Settings, Option<Holds>),
    node: Option<Arc<dyn NodeServices>>,
    stop: &CancellationToken,
) -> Arc<LocalApi> {
    let settings = Settings {
        further_grants: Some(engenho_routing::missing_grants),
        ..settings
    };
    let local = Arc::new(LocalApi::default());
    if let Some(config) = config {
        member.supervise(
            "API server",
            api::run_local(
                member.clone(),
                Arc::clone(stores),
                Arc::clone(key_store),
                Arc::clone(&local),
                config,
                stop.clone(),
            ),
        );
    }
    let serving = api::serve_forwarded(member.clone(), Arc::clone(&local), node, stop.clone());
    member.supervise("forwarded requests", serving);
    let dead_machines = watch::Sender::default();
    let probes = host_probes::run(member.clone(), dead_machines.clone(), stop.clone());
    member.supervise("host probes", probes);
    member.supervise(
        "controllers",
        leader::run(
            member.clone(),
            Arc::clone(&local),
            Arc::clone(stores),
            Arc::clone(key_store),
            settings,
            holds,
            dead_machines.subscribe(),
            stop.clone(),
        ),
    );
    local
}
