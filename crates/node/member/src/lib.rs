//! The control plane of one member: the engine's API, store and controllers on top of the distribution layer.
//!
//! The binary and the simulation both run this composition. It knows nothing of pods and images, so that the simulation
//! is built without their libraries.

pub mod announce;
pub mod api;
pub mod certificates;
pub mod copy;
pub mod etcd;
mod leader;
pub mod material;
pub mod os;
pub mod passthrough;
mod proxy_certificates;
pub mod revocation;
pub mod rotation;
pub mod tls;

use std::sync::Arc;

use engenho_control::Settings;
use revoada::Member;
use tokio_util::sync::CancellationToken;

use self::api::{Local, Node, Stores};
use self::material::Vault;

/// The Kubernetes version that is served.
pub const KUBERNETES_VERSION: &str = "v1.34.5";

/// Starts what serves requests, until `stop`: the server of the member's own replica (with `shared`; a witness has
/// none), the answers to what others forward, and the controllers while it leads.
pub fn serve_requests(
    member: &Member,
    stores: &Arc<Stores>,
    vault: &Arc<Vault>,
    shared: Option<api::Shared>,
    settings: Settings,
    node: Option<Arc<dyn Node>>,
    stop: &CancellationToken,
) -> Arc<Local> {
    let local = Arc::new(Local::default());
    if let Some(shared) = shared {
        member.supervise(
            "API server",
            api::run_local(
                member.clone(),
                Arc::clone(stores),
                Arc::clone(vault),
                Arc::clone(&local),
                shared,
                stop.clone(),
            ),
        );
    }
    let serving = api::serve_forwarded(member.clone(), Arc::clone(&local), node, stop.clone());
    member.supervise("forwarded requests", serving);
    member.supervise(
        "controllers",
        leader::run(
            member.clone(),
            Arc::clone(&local),
            Arc::clone(stores),
            Arc::clone(vault),
            settings,
            stop.clone(),
        ),
    );
    local
}
