//! Handover: hung disks do not stop a majority that works, even if one of them is the leader's.

use super::{MachineSample, Run, Sample, throughout, violation};
use crate::Violation;

/// Name of the invariant.
pub const NAME: &str = "handover: a hung leader hands over, and writes resume";

const RESUMED_MS: u64 = 15_000;

pub(super) fn check(run: &Run<'_>) -> Result<bool, Violation> {
    let mut has_handed_over = false;
    for period in run.calm_periods(RESUMED_MS) {
        let (first, last) = (&period[0], &period[period.len() - 1]);
        if throughout(period, MachineSample::is_hung).is_none() || !period.iter().all(Sample::has_working_quorum) {
            continue;
        }
        if let Some(machine) = throughout(period, |it| it.is_hung() && it.leads) {
            let message = format!("machine {machine} leads for {RESUMED_MS} ms with a hung disk");
            return violation(NAME, first.at, message);
        }
        if first.applied() == last.applied() {
            return violation(NAME, first.at, format!("no entry is committed for {RESUMED_MS} ms"));
        }
        has_handed_over |= first.machines.iter().any(|it| it.is_hung() && it.leads) && last.has_working_leader();
    }
    Ok(has_handed_over)
}
