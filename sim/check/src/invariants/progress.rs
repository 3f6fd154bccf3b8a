//! Progress: a live majority accepts writes even on slow disks and networks (docs/DISTRIBUTED.md).

use super::Violation;
use crate::history::History;
use crate::record::Outcome;

/// Name of the invariant.
pub const NAME: &str = "progress: a slow cluster takes writes";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    for (from_ms, to_ms) in &record.expected_writes {
        let mut written = record
            .ops
            .iter()
            .filter(|op| matches!(op.outcome, Outcome::Written { .. }));
        if !written.any(|op| op.invoked.at_ms >= *from_ms && op.returned.is_some_and(|at| at.at_ms <= *to_ms)) {
            let message = format!("no write was sent and acknowledged between {from_ms} and {to_ms} ms");
            return Err(Violation::new(NAME, record.ended, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn interval_without_acknowledged_write_is_detected() {
        let mut record = valid_record();
        record.expected_writes.push((0, record.ended.at_ms));
        assert_eq!(check(&History::new(&record)), Ok(()));
        record.expected_writes.push((record.ended.at_ms + 1, u64::MAX));
        assert_only(&record, NAME);
    }
}
