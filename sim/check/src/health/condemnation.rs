//! Condemnation: a member is found unhealthy, or loses a role for ill health, only for a fault of its own. A slow disk
//! is none, and neither is anything that a node says or does.

use std::collections::BTreeMap;

use revoada_core::health::Cause;

use super::{DiskState, MachineSample, Run, Sample, violation};
use crate::Violation;

/// Name of the invariant.
pub const NAME: &str = "condemnation: only a member with a fault is found unhealthy";

/// Time after the end of a fault within which all members must know that it has ended, in milliseconds.
const CLEARED_MS: u64 = 15_000;

fn has_fault(sample: &Sample, machine: &MachineSample, cause: Cause) -> bool {
    machine.lies
        || match cause {
            Cause::DiskStalled => machine.disk == DiskState::Hung,
            Cause::DiskFailed => machine.disk == DiskState::Failing,
            Cause::ReplicaStalled => machine.disk != DiskState::Working || sample.is_partitioned,
            _ => cause.is_network() && machine.drops_probes,
        }
}

pub(super) fn check(run: &Run<'_>) -> Result<bool, Violation> {
    // The last time at which each machine had a fault that justifies each cause.
    let mut faulty_ms: BTreeMap<(usize, Cause), u64> = BTreeMap::new();
    let (mut leaderless_ms, mut has_verdicts) = (0, false);
    let mut losses = run.role_losses.iter().peekable();
    for sample in run.samples {
        let now_ms = sample.at.at_ms;
        for (number, machine) in sample.machines.iter().enumerate() {
            for cause in Cause::ALL {
                // A stopped member cannot withdraw its report. That of a failed disk also outlasts a partition.
                let is_unheard = !machine.is_running || (sample.is_partitioned && *cause == Cause::DiskFailed);
                let stands = is_unheard && faulty_ms.contains_key(&(number, *cause));
                if stands || has_fault(sample, machine, *cause) {
                    faulty_ms.insert((number, *cause), now_ms);
                }
            }
        }
        if !sample.has_working_leader() {
            leaderless_ms = now_ms;
        }
        while let Some(loss) = losses.next_if(|loss| loss.at < sample.at) {
            if loss
                .cause()
                .is_some_and(|cause| !faulty_ms.contains_key(&(loss.machine, cause)))
            {
                let message = format!(
                    "machine {} lost its role without that fault: {}",
                    loss.machine, loss.reason
                );
                return violation(NAME, loss.at, message);
            }
        }
        let observers = sample.machines.iter().enumerate();
        for (observer, seen) in observers.filter(|(_, it)| it.is_running && it.role.is_some() && !it.lies) {
            for (id, verdict) in seen.verdicts.iter().filter(|(_, it)| !it.finding.is_recovering) {
                let (Some(machine), cause) = (run.history.machines.get(id), verdict.cause()) else {
                    continue;
                };
                has_verdicts = true;
                let is_recent = |ms: u64| now_ms <= ms + CLEARED_MS;
                // A replica that is briefly behind only forwards requests. Without a leader, it cannot catch up.
                let is_harmless = cause == Cause::ReplicaStalled && (!verdict.is_confirmed || is_recent(leaderless_ms));
                let faulty_ms = faulty_ms.get(&(usize::from(*machine), cause));
                if !is_harmless && !faulty_ms.is_some_and(|ms| is_recent(*ms)) {
                    let message = format!("machine {observer} finds that machine {machine} {}", cause.predicate());
                    return violation(NAME, sample.at, message);
                }
            }
        }
    }
    Ok(has_verdicts)
}
