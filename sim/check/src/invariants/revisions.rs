//! After a restore or a recovery, no revision is used twice.
//!
//! Informers resume from the last resourceVersion that they saw, and would miss changes otherwise. etcd's
//! `snapshot restore --bump-revision` exists for the same reason.

use super::Broken;
use crate::facts::Facts;

/// Name of the invariant.
pub const NAME: &str = "revisions: a new epoch uses no revision again";

pub(super) fn check(facts: &Facts<'_>) -> Result<(), Broken> {
    let record = facts.record;
    for epoch in facts.forks.keys() {
        let earlier = record
            .applied
            .iter()
            .filter(|a| facts.branch(a.machine, a.epoch, a.at) < *epoch);
        let highest = earlier.map(|applied| applied.revision).max().unwrap_or(0);
        for applied in record.applied.iter().filter(|applied| applied.epoch == *epoch) {
            if let Some(change) = applied.changes.iter().find(|change| change.revision <= highest) {
                let what = format!(
                    "epoch {epoch} changes {} at revision {}, and an earlier one reached {highest}",
                    change.key, change.revision
                );
                return Err(Broken::new(NAME, applied.at, what));
            }
        }
    }
    Ok(())
}
