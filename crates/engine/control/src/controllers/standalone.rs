//! The controllers of an API server that belongs to no cluster, as in `engenho envtest`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlDeps, Manager};
use engenho_lifecycle::Authority;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{ClusterAuthenticationTrust, Controllers, FakeNodes, Namespaces, Protection, Settings};

/// The controllers to run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ControllerSet {
    /// Those that upstream runs inside kube-apiserver.
    #[default]
    ApiServer,
    /// Also those that finish deletions: namespaces, the garbage collector, and the protection of claims and volumes.
    Deletion,
    /// Also those of kube-controller-manager, and the scheduler.
    All,
}

/// Configuration of the controllers of a standalone API server.
#[derive(Clone, Default)]
pub struct StandaloneControllers {
    /// The controllers to run.
    pub set: ControllerSet,
    /// Simulated nodes.
    pub fake_nodes: FakeNodes,
    /// Retention of old revisions before compaction; `None` means five minutes.
    pub retention: Option<Duration>,
    /// Lifetime of an Event after its last change; `None` means one hour.
    pub event_ttl: Option<Duration>,
    /// The entries of the ConfigMap `extension-apiserver-authentication`.
    pub authentication: BTreeMap<String, String>,
    /// Signs approved CertificateSigningRequests.
    pub authority: Option<Arc<dyn Authority>>,
}

impl StandaloneControllers {
    /// Starts the controllers, which run until `stop` is cancelled. The bootstrap objects must exist.
    pub fn start(self, deps: ControlDeps, stop: CancellationToken, tasks: &TaskTracker) -> Controllers {
        let is_partial = self.set != ControllerSet::All;
        let settings = Settings {
            fake_nodes: self.fake_nodes,
            retention: self.retention,
            event_ttl: self.event_ttl,
            without_controllers: is_partial,
            without_core_controllers: is_partial,
            without_scheduler: is_partial,
            // These need real nodes.
            without_load_balancer: true,
            without_dns: true,
            without_local_path: true,
            ..Settings::default()
        };
        let mut manager = Manager::new(deps, stop, tasks);
        let context = manager.context().clone();
        let trust = ClusterAuthenticationTrust::publishing(&context, self.authentication);
        let scheduler = Controllers::add_after_bootstrap(&mut manager, &settings, trust);
        if is_partial {
            engenho_endpoints::add_kubernetes_service(&mut manager);
        }
        if self.set == ControllerSet::Deletion {
            manager.add_reconciler(Namespaces::new(&context));
            manager.add_reconciler(Protection::new(&context));
            engenho_lifecycle::add_garbage_collector(&mut manager);
        }
        if let Some(authority) = self.authority {
            engenho_lifecycle::add_signer(&mut manager, authority);
        }
        Controllers::run(manager, scheduler)
    }
}
