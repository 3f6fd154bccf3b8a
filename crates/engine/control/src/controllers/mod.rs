//! The controllers, one folder each, and the list of all that run.

mod active;
mod apiservices;
mod authentication;
mod bootstrap;
mod clusterroles;
mod compaction;
mod definitions;
mod events;
mod fake;
mod flowcontrol;
mod leases;
mod namespaces;
mod nodes;
mod policies;
mod protection;
mod quota;
mod resourceclaims;
mod rootca;
mod serviceaccounts;
mod tokens;

use apiservices::ApiServices;
use authentication::Authentication;
use bootstrap::Bootstrap;
use clusterroles::ClusterRoles;
use compaction::Compaction;
use definitions::Definitions;
use events::Events;
pub use fake::FakeNodes;
use flowcontrol::FlowControl;
use leases::Leases;
use namespaces::Namespaces;
use nodes::Nodes;
use policies::Policies;
use protection::Protection;
use quota::Quotas;
use rootca::RootCa;
use serviceaccounts::ServiceAccounts;
use tokens::Tokens;

use std::sync::Arc;

use engenho_controller_runtime::{ControlDeps, ControllerHealth, Running, Starter};
use engenho_lifecycle::Authority;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::scheduler::Scheduler;

/// What is set for the controllers.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// Of the scheduler.
    pub scheduler: Arc<engenho_scheduler::Config>,
    /// Simulated nodes.
    pub fake_nodes: FakeNodes,
    /// Leave what upstream's kube-controller-manager does to somebody else. What the cluster needs for itself runs all the
    /// same: nodes, namespaces, accounts, quotas.
    pub without_controllers: bool,
    /// Also stop those, so that only the controllers run that upstream has inside kube-apiserver. For tests of the API.
    pub without_core_controllers: bool,
    /// Leave Pods without a node to somebody else.
    pub without_scheduler: bool,
    /// Leaves the addresses of LoadBalancer Services to another controller.
    pub without_load_balancer: bool,
    /// Leaves the Service `kube-dns` to another DNS server.
    pub without_dns: bool,
    /// Provisions no local-path volumes.
    pub without_local_path: bool,
    /// How long old revisions stay readable; `None` for five minutes.
    pub retention: Option<std::time::Duration>,
    /// How long a member may be silent before its Node is NotReady.
    pub node_monitor_grace_period: std::time::Duration,
}

/// The controllers and the scheduler of one term. Dropping it stops nothing: that is what the token is for.
#[derive(Clone)]
pub struct Controllers {
    running: Running,
    scheduler: Option<Arc<Scheduler>>,
    events: engenho_controller_runtime::Recorder,
}

impl Controllers {
    /// Starts all controllers. They end when `stop` is cancelled, at once, or when a newer term shows; what they wrote
    /// in vain until then is refused by the fence. To be called once a term, on the leader.
    ///
    /// `authority` signs the certificates that approved requests ask for.
    pub fn start(
        deps: ControlDeps,
        settings: &Settings,
        authority: Arc<dyn Authority>,
        stop: CancellationToken,
        tasks: &TaskTracker,
    ) -> Self {
        let mut starter = Starter::new(deps, stop, tasks);
        if !settings.without_controllers {
            engenho_lifecycle::add_signer(&mut starter, authority);
        }
        let scheduler = Self::add(&mut starter, settings);
        Self {
            events: starter.frame().recorder_as("engenho", "node-controller"),
            running: starter.run(),
            scheduler,
        }
    }

    /// Records a warning Event about a Node.
    pub fn warn_about_node(&self, name: &str, reason: &'static str, message: String) {
        let node = k8s_openapi::api::core::v1::ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Node".to_owned()),
            name: Some(name.to_owned()),
            // As the kubelet does: `kubectl describe node` looks for it.
            uid: Some(name.to_owned()),
            ..Default::default()
        };
        self.events
            .about(node, engenho_controller_runtime::EventKind::Warning, reason, message);
    }

    /// How each of them fares, by name.
    pub fn health(&self) -> Vec<ControllerHealth> {
        self.running.health()
    }

    /// The scheduler, if there is one.
    pub fn scheduler(&self) -> Option<&Scheduler> {
        self.scheduler.as_deref()
    }

    /// Adds all controllers to what is to be started.
    pub fn add(starter: &mut Starter, settings: &Settings) -> Option<Arc<Scheduler>> {
        let deps = &starter.frame().deps.clone();
        starter.whole(Bootstrap::new(deps));
        if !settings.without_core_controllers {
            starter.whole(Nodes::new(deps));
            starter.whole(Namespaces::new(deps));
            starter.whole(ServiceAccounts::new(deps));
            starter.whole(Tokens::new(deps));
            starter.whole(RootCa::new(deps));
            starter.whole(Quotas::new(deps));
            starter.whole(Protection::new(deps));
            starter.whole(ClusterRoles::new(deps));
            starter.whole(Policies::new(deps));
        }
        starter.whole(Compaction::new(deps, settings.retention));
        starter.whole(Definitions::new(deps));
        starter.whole(ApiServices::new(deps));
        starter.whole(Authentication::new(deps));
        starter.whole(FlowControl::new(deps));
        starter.whole(Leases::new(deps));
        starter.whole(Events::new(deps));
        if !settings.without_controllers {
            engenho_workloads::add(starter);
            engenho_jobs::add(starter);
            engenho_endpoints::add_endpoints(starter);
            engenho_endpoints::add_dns_service(starter, !settings.without_dns);
            if !settings.without_load_balancer {
                engenho_endpoints::add_load_balancer(starter);
            }
            engenho_lifecycle::add(starter);
            engenho_volumes::add_binding(starter);
            if !settings.without_local_path {
                engenho_volumes::add_local_path(starter);
            }
            resourceclaims::add(starter);
        }
        fake::add(starter, settings.fake_nodes);
        (!settings.without_scheduler).then(|| Scheduler::add(starter, Arc::clone(&settings.scheduler)))
    }
}
