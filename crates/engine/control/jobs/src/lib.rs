//! Controllers for Jobs, CronJobs, HorizontalPodAutoscalers and PodDisruptionBudgets.

mod batch;
mod cron;
mod disruption;
mod events;
mod hpa;
mod job;
mod pods;
mod scales;
mod selector;
mod ttl;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

use engenho_controller_runtime::Manager;

pub use cron::schedule::Schedule as CronSchedule;

/// Adds all controllers of this crate.
pub fn add(manager: &mut Manager) {
    let context = manager.context().clone();
    manager.add_reconciler(job::JobController::new(&context));
    manager.add_reconciler(job::OrphanPods::new(&context));
    manager.add_reconciler(cron::CronJobs::new(&context));
    manager.add_reconciler(ttl::TtlAfterFinished::new(&context));
    manager.add_reconciler(disruption::DisruptionController::new(&context));
    manager.add_reconciler(disruption::StaleConditions::new(&context));
    manager.add_reconciler(hpa::HpaController::new(&context));
}
