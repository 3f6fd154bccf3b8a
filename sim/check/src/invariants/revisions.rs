//! Revision uniqueness: no revision is reused after a restore or recovery.
//!
//! Informers resume from the last resourceVersion that they saw, and would otherwise miss changes. etcd's `snapshot
//! restore --bump-revision` exists for the same reason.

use super::Violation;
use crate::history::History;

/// Name of the invariant.
pub const NAME: &str = "revisions: a new epoch uses no revision again";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    for epoch in history.forks.keys() {
        let earlier = record
            .applied
            .iter()
            .filter(|a| history.branch(a.machine, a.epoch, a.at) < *epoch);
        let highest = earlier.map(|applied| applied.revision).max().unwrap_or(0);
        for applied in record.applied.iter().filter(|applied| applied.epoch == *epoch) {
            if let Some(change) = applied.changes.iter().find(|change| change.revision <= highest) {
                let message = format!(
                    "epoch {epoch} changes {} at revision {}, but an earlier epoch reached {highest}",
                    change.key, change.revision
                );
                return Err(Violation::new(NAME, applied.at, message));
            }
        }
    }
    Ok(())
}
