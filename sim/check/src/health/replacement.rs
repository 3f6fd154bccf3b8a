//! Replacement: a spare takes the vote of a member whose disk hangs, and the chain names that cause.

use revoada_core::Role;
use revoada_core::health::Cause;

use super::{DiskState, MachineSample, Run, Sample, throughout, violation};
use crate::Violation;

/// Name of the invariant.
pub const NAME: &str = "replacement: a hung voter is replaced within 30 s";

const REPLACED_MS: u64 = 30_000;

fn can_replace(sample: &Sample) -> bool {
    let is_spare = |it: &MachineSample| {
        it.is_control && it.is_working() && !it.is_held && it.role.is_some_and(|role| !role.votes())
    };
    sample.has_working_quorum()
        && sample.machines.iter().any(is_spare)
        && sample.most(|it| it.is_control && it.is_running, MachineSample::is_working)
}

pub(super) fn check(run: &Run<'_>) -> Result<bool, Violation> {
    for period in run.calm_periods(REPLACED_MS) {
        if let Some(machine) = throughout(period, |it| it.is_hung() && it.role == Some(Role::Voter))
            && period.iter().all(can_replace)
        {
            let message = format!("machine {machine} keeps its vote for {REPLACED_MS} ms, although there is a spare");
            return violation(NAME, period[0].at, message);
        }
    }
    // This reason is for a full disk, or a member that has halted.
    let unexplained = run
        .role_losses
        .iter()
        .filter(|it| it.reason.ends_with("cannot write its log"));
    for loss in unexplained {
        let earlier = run.samples.iter().take_while(|sample| sample.at < loss.at);
        let mut faults = earlier
            .map(|sample| &sample.machines[loss.machine])
            .filter(|it| !it.is_working());
        let is_hung = |it: &MachineSample| it.disk == DiskState::Hung;
        if faults.clone().any(is_hung) && faults.all(is_hung) {
            return violation(
                NAME,
                loss.at,
                format!("the block does not name the cause: {}", loss.reason),
            );
        }
    }
    let mut voters = run.role_losses.iter().filter(|loss| loss.reason.starts_with("voter "));
    Ok(voters.any(|loss| loss.cause() == Some(Cause::DiskStalled) && loss.at < run.history.record.faults_end))
}
