//! Lifecycle controllers: garbage collector, pod GC, node lifecycle, taint eviction, pod failover, pod replacement,
//! rebalancing, certificates, bootstrap tokens and legacy service account tokens.

mod bootstrap_tokens;
mod certificates;
mod csr;
mod garbage_collector;
mod leases;
mod legacy_tokens;
mod node_lifecycle;
mod pod_failover;
mod podgc;
mod pods;
mod rebalance;
pub mod replacement;
mod taint_eviction;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

use std::sync::Arc;

use engenho_controller_runtime::Manager;

pub use csr::{Authority, AuthorityError};
pub use pod_failover::{Misfit, Placer};

/// Upstream's ServiceAccount for the node controllers.
const NODE_CONTROLLER: &str = "node-controller";
/// Grace period in milliseconds before a new leader acts on an earlier leader's NotReady verdict. Within it, the new
/// leader learns which nodes are alive.
const FAILOVER_GRACE_MS: u64 = 40_000;

/// Adds all controllers of this crate except the CSR signer and those that need the scheduler. `terminated_max` is
/// the number of terminated Pods to keep, or 0 for all; `None` means upstream's default.
pub fn add(manager: &mut Manager, terminated_max: Option<usize>) {
    let context = manager.context().clone();
    manager.add_reconciler(garbage_collector::GarbageCollector::new(&context));
    manager.add_reconciler(podgc::PodCollector::new(&context, terminated_max));
    manager.add_reconciler(taint_eviction::TaintEviction::new(&context));
    manager.add_reconciler(node_lifecycle::NodeLifecycle::new(&context));
    manager.add_reconciler(replacement::PodReplacement::new(&context));
    manager.add_reconciler(csr::Approver::new(&context));
    manager.add_reconciler(csr::Cleaner::new(&context));
    manager.add_reconciler(bootstrap_tokens::BootstrapSigner::new(&context));
    manager.add_reconciler(bootstrap_tokens::TokenCleaner::new(&context));
    manager.add_reconciler(legacy_tokens::LegacyTokenCleaner::new(&context));
    manager.add_reconciler(leases::LeaseCollector::new(&context));
    certificates::add(manager);
}

/// Adds only the garbage collector, which is part of [`add`].
pub fn add_garbage_collector(manager: &mut Manager) {
    let context = manager.context().clone();
    manager.add_reconciler(garbage_collector::GarbageCollector::new(&context));
}

/// Adds the controller that signs approved CertificateSigningRequests.
pub fn add_signer(manager: &mut Manager, authority: Arc<dyn Authority>) {
    let context = manager.context().clone();
    manager.add_reconciler(csr::Signer::new(&context, authority));
}

/// Adds the controllers that move pods: off dead and unhealthy machines, and onto those that return or join.
pub fn add_pod_failover(manager: &mut Manager, placer: Arc<dyn Placer>) {
    let context = manager.context().clone();
    manager.add_reconciler(rebalance::Rebalancer::new(&context, Arc::clone(&placer)));
    manager.add_reconciler(pod_failover::PodFailover::new(&context, placer));
}
