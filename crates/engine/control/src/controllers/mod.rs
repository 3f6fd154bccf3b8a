//! The core controllers, and the list of all controllers to start.

mod admission_policies;
mod apiservices;
mod authentication;
mod bootstrap;
mod clusterroles;
mod compaction;
mod crds;
mod device_taints;
mod event_ttl;
mod fake;
mod flowcontrol;
mod grants;
mod leases;
mod namespaces;
mod nodes;
mod quota;
mod resourceclaims;
mod rootca;
mod serviceaccounts;
mod standalone;
mod storage_migration;
mod storage_protection;
mod tokens;

use admission_policies::Policies;
use apiservices::ApiServices;
use authentication::ClusterAuthenticationTrust;
use bootstrap::Bootstrap;
use clusterroles::ClusterRoles;
use compaction::Compaction;
pub use compaction::CompactionSamples;
use crds::Crds;
use event_ttl::EventTtl;
pub use fake::FakeNodes;
use flowcontrol::FlowControl;
pub use grants::FindGrants;
use grants::Grants;
use leases::Leases;
use namespaces::Namespaces;
use nodes::{ExternalNodes, Nodes};
use quota::Quotas;
use rootca::RootCa;
use serviceaccounts::ServiceAccounts;
pub use standalone::{ControllerSet, StandaloneControllers};
use storage_migration::StorageMigrator;
use storage_protection::Protection;
use tokens::Tokens;

use std::sync::Arc;

use engenho_controller_runtime::{ControlDeps, ControllerHealth, Manager, ManagerHandle};
use engenho_features::Feature;
use engenho_lifecycle::Authority;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::scheduler::Scheduler;

/// Configuration of the controllers and the scheduler.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// Scheduler configuration.
    pub scheduler: Arc<engenho_scheduler::Config>,
    /// Simulated nodes.
    pub fake_nodes: FakeNodes,
    /// Disables most kube-controller-manager controllers, so that an external one can run them. The core controllers
    /// (nodes, namespaces, ServiceAccounts, quotas) keep running.
    pub without_controllers: bool,
    /// Disables the core controllers too, leaving only those that upstream runs inside kube-apiserver. For API tests.
    pub without_core_controllers: bool,
    /// Disables the scheduler.
    pub without_scheduler: bool,
    /// Leaves the addresses of LoadBalancer Services to another controller.
    pub without_load_balancer: bool,
    /// Leaves the Service `kube-dns` to another DNS server.
    pub without_dns: bool,
    /// Provisions no local-path volumes.
    pub without_local_path: bool,
    /// Retention of old revisions before compaction; `None` means five minutes.
    pub retention: Option<std::time::Duration>,
    /// The revisions that this member saw as the leader.
    pub compaction_samples: CompactionSamples,
    /// Lifetime of an Event after its last change; `None` means one hour.
    pub event_ttl: Option<std::time::Duration>,
    /// Number of terminated Pods to keep, or 0 for all; `None` means 12,500.
    pub terminated_pod_gc_threshold: Option<usize>,
    /// Time that a member may be unreachable before its Node is marked NotReady.
    pub node_monitor_grace_period: std::time::Duration,
    /// Controllers from other crates.
    pub extension: Extension,
    /// Finds the grants that the objects of those controllers need.
    pub further_grants: Option<FindGrants>,
}

/// A function that adds further controllers at the start of each term.
#[derive(Clone, Default)]
pub struct Extension(pub Option<Arc<dyn Fn(&mut Manager) + Send + Sync>>);

impl std::fmt::Debug for Extension {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Extension").field(&self.0.is_some()).finish()
    }
}

/// Handle to the controllers and the scheduler of one term. Dropping it does not stop them; cancel the token.
#[derive(Clone)]
pub struct Controllers {
    running: ManagerHandle,
    scheduler: Option<Arc<Scheduler>>,
}

impl Controllers {
    /// Starts all controllers. Call once per term, on the leader. They exit immediately when `stop` is cancelled, or
    /// when they observe a newer term; until then the fence rejects their stale writes.
    ///
    /// `authority` signs the certificates of approved CertificateSigningRequests.
    pub fn start(
        deps: ControlDeps,
        settings: &Settings,
        authority: Arc<dyn Authority>,
        stop: CancellationToken,
        tasks: &TaskTracker,
    ) -> Self {
        let mut manager = Manager::new(deps, stop, tasks);
        if !settings.without_controllers {
            engenho_lifecycle::add_signer(&mut manager, authority);
        }
        let scheduler = Self::add(&mut manager, settings);
        Self::run(manager, scheduler)
    }

    /// Like [`Self::start`], while an import holds the controllers back. Starts only `extension` and those of
    /// [`Self::add_held`].
    pub fn start_held(
        deps: ControlDeps,
        settings: &Settings,
        extension: &Extension,
        stop: CancellationToken,
        tasks: &TaskTracker,
    ) -> Self {
        let mut manager = Manager::new(deps, stop, tasks);
        Self::add_held(&mut manager, settings);
        extension.0.iter().for_each(|add| add(&mut manager));
        Self::run(manager, None)
    }

    /// Adds the controllers that members and the API server need, and that change no workload or data.
    pub fn add_held(manager: &mut Manager, settings: &Settings) {
        let deps = &manager.context().deps.clone();
        manager.add_reconciler(Bootstrap::new(deps));
        manager.add_reconciler(Grants::of_import(deps, settings.further_grants));
        if !settings.without_core_controllers {
            manager.add_reconciler(Nodes::new(deps));
        }
        manager.add_reconciler(Compaction::new(deps, settings));
        manager.add_reconciler(ApiServices::new(deps));
        manager.add_reconciler(Leases::new(deps));
        manager.add_reconciler(EventTtl::new(deps, settings.event_ttl));
        if !settings.without_controllers {
            engenho_endpoints::add_cluster_addresses(manager);
        }
    }

    fn run(manager: Manager, scheduler: Option<Arc<Scheduler>>) -> Self {
        Self {
            running: manager.run(),
            scheduler,
        }
    }

    /// Makes the controllers of schedules plan again, after a jump of the wall clock.
    pub fn clock_jumped(&self) {
        self.running.clock_jumped();
    }

    /// Returns the health of each controller, sorted by name.
    pub fn health(&self) -> Vec<ControllerHealth> {
        self.running.health()
    }

    /// Returns the scheduler, unless it is disabled.
    pub fn scheduler(&self) -> Option<&Scheduler> {
        self.scheduler.as_deref()
    }

    /// Adds all enabled controllers to the manager.
    pub fn add(manager: &mut Manager, settings: &Settings) -> Option<Arc<Scheduler>> {
        let context = manager.context().clone();
        manager.add_reconciler(Bootstrap::new(&context.deps));
        manager.add_reconciler(Grants::new(&context.deps, settings.further_grants));
        Self::add_after_bootstrap(manager, settings, ClusterAuthenticationTrust::new(&context))
    }

    fn add_after_bootstrap(
        manager: &mut Manager,
        settings: &Settings,
        trust: ClusterAuthenticationTrust,
    ) -> Option<Arc<Scheduler>> {
        let context = &manager.context().clone();
        let deps = &context.deps;
        if !settings.without_core_controllers {
            manager.add_reconciler(Nodes::new(deps));
            manager.add_reconciler(ExternalNodes::new(context));
            manager.add_reconciler(Namespaces::new(context));
            manager.add_reconciler(ServiceAccounts::new(context));
            manager.add_reconciler(Tokens::new(deps));
            manager.add_reconciler(RootCa::new(context));
            manager.add_reconciler(Quotas::new(deps));
            manager.add_reconciler(Protection::new(context));
            manager.add_reconciler(ClusterRoles::new(deps));
            manager.add_reconciler(Policies::new(deps));
        }
        manager.add_reconciler(Compaction::new(deps, settings));
        manager.add_reconciler(Crds::new(deps));
        manager.add_reconciler(ApiServices::new(deps));
        manager.add_reconciler(trust);
        manager.add_reconciler(FlowControl::new(deps));
        manager.add_reconciler(Leases::new(deps));
        manager.add_reconciler(EventTtl::new(deps, settings.event_ttl));
        if !settings.without_controllers {
            engenho_workloads::add(manager);
            engenho_jobs::add(manager);
            engenho_endpoints::add_endpoints(manager);
            engenho_endpoints::add_dns_service(manager, !settings.without_dns);
            if !settings.without_load_balancer {
                engenho_endpoints::add_load_balancer(manager);
            }
            engenho_lifecycle::add(manager, settings.terminated_pod_gc_threshold);
            engenho_volumes::add_binding(manager);
            if !settings.without_local_path {
                engenho_volumes::add_local_path(manager);
            }
            resourceclaims::add(manager);
            device_taints::add(manager);
            if deps
                .api
                .features()
                .enabled(Feature::PersistentVolumeClaimUnusedSinceTime)
            {
                engenho_volumes::add_unused_claims(manager);
            }
            if deps.api.features().enabled(Feature::StorageVersionMigrator) {
                manager.add_reconciler(StorageMigrator::new(context));
            }
        }
        if let Some(add) = &settings.extension.0 {
            add(manager);
        }
        fake::add(manager, settings.fake_nodes);
        let scheduler = (!settings.without_scheduler).then(|| Scheduler::add(manager, Arc::clone(&settings.scheduler)));
        if let Some(scheduler) = scheduler.clone().filter(|_| !settings.without_controllers) {
            engenho_lifecycle::add_pod_failover(manager, scheduler);
        }
        scheduler
    }
}
