//! Plan validation: a plan refers only to machines that exist, and a correct cluster can survive it.

use std::collections::BTreeSet;

use crate::plan::{Action, Plan, Target};

/// Maximum number of machines.
pub const MACHINES_MAX: usize = 16;
/// Latest time at which the faults may end, in milliseconds.
pub const FAULTS_END_MS_MAX: u64 = 90_000;
/// Maximum number of steps.
pub const STEPS_MAX: usize = 64;
/// Maximum clock jump or offset, in milliseconds.
pub const CLOCK_MS_MAX: i64 = 15 * 60_000;

/// Validates a plan and describes the first problem found.
///
/// Crashed machines come back with all synced data, so any number may crash. Machines that leave or are expelled do not
/// come back, so at least two data-bearing members must remain. Recovery is allowed only when a majority of the
/// machines is permanently down; [`Action::RecoverAlone`] covers the other case.
pub fn check(plan: &Plan) -> Result<(), String> {
    world(plan)?;
    let mut before_ms = 0;
    for step in &plan.steps {
        if step.at_ms < before_ms || step.at_ms >= plan.faults_end_ms {
            return Err(format!("step is out of order or after the end of the faults: {step}"));
        }
        before_ms = step.at_ms;
        let exists = machines(&step.action)
            .iter()
            .all(|n| usize::from(*n) < plan.machines.len());
        if !exists || !values(&step.action) {
            return Err(format!("step has an unknown machine or an invalid parameter: {step}"));
        }
    }
    departures(plan)?;
    recovery(plan)
}

fn world(plan: &Plan) -> Result<(), String> {
    let fail = |problem: &str| Err(format!("{}: {problem}", plan.name));
    let Some(founder) = plan.machines.first() else {
        return fail("no machines");
    };
    if plan.machines.len() > MACHINES_MAX || plan.steps.len() > STEPS_MAX || plan.faults_end_ms > FAULTS_END_MS_MAX {
        return fail("too many machines or steps, or the faults last too long");
    }
    if founder.witness || !founder.at_start {
        return fail("the founder is a witness or does not join at the start");
    }
    let skewed = |machine: &crate::Machine| machine.skew_ms.abs() > CLOCK_MS_MAX;
    if plan.machines.iter().any(skewed) {
        return fail("clock offset exceeds the limit");
    }
    if plan
        .formation
        .is_some_and(|(voters, standbys)| !shape(voters, standbys))
    {
        return fail("invalid formation");
    }
    if plan.network.latency_min_ms > plan.network.latency_max_ms || plan.network.loss_permille > 500 {
        return fail("invalid network conditions");
    }
    if plan.workload.clients > 0 && plan.workload.keys == 0 || plan.workload.reads_percent > 100 {
        return fail("invalid workload");
    }
    Ok(())
}

fn shape(voters: u16, standbys: u16) -> bool {
    voters % 2 == 1 && voters <= 7 && standbys <= 7
}

/// Returns true if the parameters of `action` are valid.
fn values(action: &Action) -> bool {
    match action {
        Action::Formation { voters, standbys } => shape(*voters, *standbys),
        Action::Weather { network } => network.latency_min_ms <= network.latency_max_ms && network.loss_permille <= 500,
        Action::ClockJump { by_ms, .. } => by_ms.abs() <= CLOCK_MS_MAX,
        Action::Partition { groups } => {
            let all: Vec<_> = groups.iter().flatten().collect();
            all.iter().collect::<BTreeSet<_>>().len() == all.len()
        }
        Action::CrashMany { targets, .. } => !targets.is_empty(),
        _ => true,
    }
}

/// Returns the machines that `action` refers to by number.
pub(crate) fn machines(action: &Action) -> Vec<u16> {
    let number = |target: &Target| match target {
        Target::Machine(n) => Some(*n),
        _ => None,
    };
    match action {
        Action::Crash { target, .. }
        | Action::Restart { target, .. }
        | Action::Disk { target, .. }
        | Action::ClockJump { target, .. }
        | Action::Leave { target }
        | Action::Expel { target }
        | Action::Drain { target }
        | Action::Undrain { target }
        | Action::Finalize { target }
        | Action::UpgradeKubernetes { target }
        | Action::LoseLog { target, .. }
        | Action::Restore { target }
        | Action::Snapshot { target } => number(target).into_iter().collect(),
        Action::CrashMany { targets, .. } => targets.iter().filter_map(number).collect(),
        Action::Start { target } | Action::Readdress { target } => target.iter().filter_map(number).collect(),
        Action::OneWay { from, to } => [from, to].into_iter().filter_map(number).collect(),
        Action::Hold { a, b } => [a, b].into_iter().filter_map(number).collect(),
        Action::Join { machine }
        | Action::Return { machine }
        | Action::Recover { machine }
        | Action::Upgrade { machine }
        | Action::Corrupt { machine }
        | Action::RecoverAlone { machine } => vec![*machine],
        Action::Partition { groups } => groups.iter().flatten().copied().collect(),
        Action::IsolateLeader
        | Action::Heal
        | Action::Weather { .. }
        | Action::DiskHeal
        | Action::JoinAll
        | Action::Formation { .. }
        | Action::SlowDisks { .. }
        | Action::ExpectWrite { .. }
        | Action::Settle
        | Action::Transfer => Vec::new(),
    }
}

/// Checks that two data-bearing members remain after all leaves and expulsions, and that no expelled machine joins
/// again.
fn departures(plan: &Plan) -> Result<(), String> {
    let mut expelled = BTreeSet::new();
    let (mut named, mut unnamed) = (BTreeSet::new(), 0);
    for step in &plan.steps {
        match &step.action {
            Action::Expel { target } | Action::Leave { target } => {
                let Target::Machine(n) = target else {
                    unnamed += 1;
                    continue;
                };
                named.insert(*n);
                if matches!(step.action, Action::Expel { .. }) {
                    expelled.insert(*n);
                }
            }
            Action::RecoverAlone { machine } => {
                named.insert(*machine);
                expelled.insert(*machine);
            }
            Action::Join { machine } if expelled.contains(machine) => {
                return Err(format!("an expelled machine joins again: {step}"));
            }
            _ => {}
        }
    }
    let members = plan.machines.iter().enumerate();
    let stay = members
        .filter(|(n, machine)| machine.at_start && !machine.witness && !named.contains(&(*n as u16)))
        .count();
    let someone_goes = unnamed > 0 || !named.is_empty();
    if someone_goes && stay < unnamed + 2 {
        return Err(format!(
            "fewer than two members remain: {stay} minus {unnamed} departures by role"
        ));
    }
    Ok(())
}

/// Checks that recovery runs only on a machine that is up, after a majority of the machines was crashed by number.
fn recovery(plan: &Plan) -> Result<(), String> {
    let at_start = plan.machines.iter().filter(|machine| machine.at_start).count();
    let mut down = BTreeSet::new();
    for step in &plan.steps {
        match &step.action {
            Action::Crash { .. } | Action::CrashMany { .. } => down.extend(machines(&step.action)),
            Action::Start { target: Some(_) } | Action::Return { .. } => {
                for machine in machines(&step.action) {
                    down.remove(&machine);
                }
            }
            Action::Start { target: None } => down.clear(),
            Action::Recover { machine } if down.len() * 2 <= at_start || down.contains(machine) => {
                return Err(format!("recovery while a majority may be alive: {step}"));
            }
            _ => {}
        }
    }
    Ok(())
}
