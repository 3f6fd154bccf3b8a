//! The ResourceClaim controller, as two reconcilers that share upstream's service account and role.
//!
//! `pods` gives a pod its claims. `release` takes them back when the pod is done. Allocation is the scheduler's job.

mod plan;
#[cfg(test)]
mod plan_tests;
mod pods;
mod release;

use engenho_controller_runtime::Starter;

/// The service account in kube-system.
const ACCOUNT: &str = "resource-claim-controller";

/// Registers both reconcilers.
pub(crate) fn add(starter: &mut Starter) {
    let frame = starter.frame().clone();
    starter.keyed(pods::PodClaims::new(&frame));
    starter.keyed(release::ClaimRelease::new(&frame));
}
