//! Controllers of Jobs, CronJobs, autoscalers and disruption budgets.

mod batch;
mod cron;
mod disruption;
mod hpa;
mod job;
mod note;
mod pods;
mod scales;
mod selector;
mod ttl;

use engenho_controller_runtime::Starter;

/// Adds all controllers of this crate.
pub fn add(starter: &mut Starter) {
    let frame = starter.frame().clone();
    starter.keyed(job::Jobs::new(&frame));
    starter.keyed(job::Strays::new(&frame));
    starter.keyed(cron::CronJobs::new(&frame));
    starter.keyed(ttl::Ttl::new(&frame));
    starter.keyed(disruption::Budgets::new(&frame));
    starter.keyed(disruption::Stale::new(&frame));
    starter.keyed(hpa::Autoscalers::new(&frame));
}
