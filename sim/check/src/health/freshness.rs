//! Freshness: while the others have a quorum, no member serves requests or watches from a replica that stands still.

use std::collections::BTreeMap;

use super::{MachineSample, Run, SAMPLE_MS, Sample, throughout, violation};
use crate::Violation;
use crate::record::WatchEventKind;

/// Name of the invariant.
pub const NAME: &str = "freshness: no member serves old state beside a quorum";

/// Maximum age of the state that a member serves, and of an event when a watch delivers it, in milliseconds.
const STATE_AGE_MS: u64 = 15_000;
const EVENT_AGE_MS: u64 = 20_000;

pub(super) fn check(run: &Run<'_>) -> Result<bool, Violation> {
    for period in run.calm_periods(STATE_AGE_MS) {
        let (first, last) = (&period[0], &period[period.len() - 1]);
        let is_old = |it: &MachineSample| {
            it.is_running
                && it.role.is_some()
                && it.serves_locally
                && it.applied.is_some()
                && it.applied < first.applied()
        };
        if let Some(machine) = last.machines.iter().position(is_old)
            && period.iter().all(Sample::has_working_leader)
        {
            let message = format!("machine {machine} serves state that is more than {STATE_AGE_MS} ms old");
            return violation(NAME, last.at, message);
        }
    }
    watches(run)?;
    let has_yielded = |it: &MachineSample| it.is_hung() && it.is_control && it.applied.is_some() && !it.serves_locally;
    Ok(run.samples.iter().any(|sample| sample.machines.iter().any(has_yielded)))
}

/// Checks what clients see, which includes the watches that a healthy member forwards to a hung one.
fn watches(run: &Run<'_>) -> Result<(), Violation> {
    let changes = run.history.lineage().changes.iter();
    let committed: BTreeMap<u64, u64> = changes.map(|it| (it.change.revision, it.at.at_ms)).collect();
    for watch in &run.history.record.watches {
        for event in watch.seen.iter().filter(|it| it.kind != WatchEventKind::Bookmark) {
            let Some(since_ms) = committed.get(&event.revision).copied() else {
                continue;
            };
            let age_ms = event.at.at_ms.saturating_sub(since_ms);
            let is_waiting = |period: &[Sample]| {
                since_ms <= period[0].at.at_ms
                    && period[0].at.at_ms + EVENT_AGE_MS + SAMPLE_MS < event.at.at_ms
                    && throughout(period, MachineSample::is_hung).is_some()
                    && period.iter().all(Sample::has_working_leader)
            };
            if age_ms > EVENT_AGE_MS && run.calm_periods(EVENT_AGE_MS).any(is_waiting) {
                let message = format!(
                    "client {} got revision {} after {age_ms} ms",
                    watch.client, event.revision
                );
                return violation(NAME, event.at, message);
            }
        }
    }
    Ok(())
}
