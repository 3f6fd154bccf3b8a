//! Plan shrinking: smaller plans that may reproduce the same failure.

use crate::plan::{Action, Network, Plan, Step};
use crate::rules;

/// Returns smaller variants of `plan`, largest reduction first. Run each one, and shrink it again if it still fails.
/// Returns nothing if the plan is minimal.
pub fn shrink(plan: &Plan) -> Vec<Plan> {
    let mut smaller = Vec::new();
    steps(plan, &mut smaller);
    faults_end(plan, &mut smaller);
    workload(plan, &mut smaller);
    world(plan, &mut smaller);
    smaller.retain(|plan| rules::check(plan).is_ok());
    smaller
}

/// Removes half of the steps, then a quarter, and so on down to single steps.
fn steps(plan: &Plan, smaller: &mut Vec<Plan>) {
    let count = plan.steps.len();
    let mut size = count;
    while size > 0 {
        for from in (0..count).step_by(size) {
            let without = from..(from + size).min(count);
            let rest = plan.steps.iter().enumerate().filter(|(n, _)| !without.contains(n));
            smaller.push(Plan {
                steps: rest.map(|(_, step)| step.clone()).collect(),
                ..plan.clone()
            });
        }
        size /= 2;
    }
}

/// Ends the faults earlier if there is idle time after the last step.
fn faults_end(plan: &Plan, smaller: &mut Vec<Plan>) {
    let last_ms = plan.steps.last().map_or(0, |step| step.at_ms);
    let faults_end_ms = last_ms + 2_000;
    if faults_end_ms < plan.faults_end_ms {
        smaller.push(Plan {
            faults_end_ms,
            ..plan.clone()
        });
    }
}

fn workload(plan: &Plan, smaller: &mut Vec<Plan>) {
    let now = plan.workload;
    let mut with = |workload| {
        if workload != now {
            smaller.push(Plan {
                workload,
                ..plan.clone()
            });
        }
    };
    with(crate::Workload {
        watchers: 0,
        listers: 0,
        leases: 0,
        ..now
    });
    with(crate::Workload { watchers: 0, ..now });
    with(crate::Workload { listers: 0, ..now });
    with(crate::Workload { leases: 0, ..now });
    with(crate::Workload {
        clients: now.clients.div_ceil(2),
        ..now
    });
    with(crate::Workload {
        keys: now.keys.div_ceil(2),
        ..now
    });
    with(crate::Workload { rollout: 0, ..now });
    with(crate::Workload {
        rollout: now.rollout.div_ceil(2),
        ..now
    });
}

fn world(plan: &Plan, smaller: &mut Vec<Plan>) {
    if plan.machines.iter().any(|machine| machine.skew_ms != 0) {
        let mut even = plan.clone();
        even.machines.iter_mut().for_each(|machine| machine.skew_ms = 0);
        smaller.push(even);
    }
    let network = Network {
        latency_min_ms: 1,
        latency_max_ms: 2,
        loss_permille: 0,
    };
    if plan.network != network {
        smaller.push(Plan {
            network,
            ..plan.clone()
        });
    }
    if plan.formation.is_some() {
        smaller.push(Plan {
            formation: None,
            ..plan.clone()
        });
    }
    // Remove the last machine if no step refers to it.
    let last = plan.machines.len().saturating_sub(1) as u16;
    let members = plan.machines.iter().filter(|machine| !machine.witness).count();
    if members > 3 && !plan.steps.iter().any(|step| names(step, last)) {
        let mut fewer = plan.clone();
        fewer.machines.pop();
        for step in &mut fewer.steps {
            if let Action::Partition { groups } = &mut step.action {
                groups
                    .iter_mut()
                    .for_each(|group| group.retain(|machine| *machine != last));
                groups.retain(|group| !group.is_empty());
            }
        }
        smaller.push(fewer);
    }
}

/// Returns true if `step` needs `machine` by number. A partition does not, because it also works without the machine.
fn names(step: &Step, machine: u16) -> bool {
    !matches!(step.action, Action::Partition { .. }) && rules::machines(&step.action).contains(&machine)
}
