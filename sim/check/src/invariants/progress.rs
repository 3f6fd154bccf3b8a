//! A live majority takes writes also on slow disks and networks (docs/OPERATIONS.md, "Limits").

use super::Broken;
use crate::facts::Facts;
use crate::record::Outcome;

/// Name of the invariant.
pub const NAME: &str = "progress: a slow cluster takes writes";

pub(super) fn check(facts: &Facts<'_>) -> Result<(), Broken> {
    let record = facts.record;
    for (from_ms, to_ms) in &record.expected_writes {
        let mut written = record
            .ops
            .iter()
            .filter(|op| matches!(op.outcome, Outcome::Written { .. }));
        if !written.any(|op| op.invoked.at_ms >= *from_ms && op.returned.is_some_and(|at| at.at_ms <= *to_ms)) {
            let what = format!("no write was sent and acknowledged between {from_ms} and {to_ms} ms");
            return Err(Broken::new(NAME, record.ended, what));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_only, good};

    #[test]
    fn span_without_a_write() {
        let mut record = good();
        record.expected_writes.push((0, record.ended.at_ms));
        assert_eq!(check(&Facts::new(&record)), Ok(()));
        record.expected_writes.push((record.ended.at_ms + 1, u64::MAX));
        assert_only(&record, NAME);
    }
}
