//! ResourceClaim controller for DRA, as two reconcilers that share upstream's ServiceAccount and role.
//!
//! `pods` creates a pod's claims. `release` releases them when the pod is done. The scheduler allocates them.

mod plan;
#[cfg(test)]
mod plan_tests;
mod pods;
mod release;

use engenho_controller_runtime::Manager;

/// The service account in kube-system.
const ACCOUNT: &str = "resource-claim-controller";

/// Registers both reconcilers.
pub(crate) fn add(manager: &mut Manager) {
    let context = manager.context().clone();
    manager.add_reconciler(pods::PodClaims::new(&context));
    manager.add_reconciler(release::ClaimRelease::new(&context));
}
