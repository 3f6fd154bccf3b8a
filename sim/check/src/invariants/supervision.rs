//! Supervisors count each exit once across leader changes.
//!
//! Under two nested budgets of N restarts, each child starts (N + 1)² times. An exit that is counted twice gives fewer
//! starts, and one that is missed gives more.

use crate::history::History;
use crate::invariants::Violation;
use crate::record::Supervision;

pub(super) const NAME: &str = "each restart is counted once";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let Some(Supervision {
        max_restarts,
        has_given_up,
    }) = history.record.supervision
    else {
        return Ok(());
    };
    let (lineage, expected) = (history.lineage(), usize::from(max_restarts + 1).pow(2));
    for child in Supervision::CHILDREN {
        let prefix = format!("/registry/core/pods/default/{child}-");
        let starts = lineage
            .changes
            .iter()
            .filter(|one| !one.existed && one.change.key.starts_with(&prefix))
            .count();
        if starts != expected || !has_given_up {
            let message = format!("{child} had {starts} of {expected} starts; the root has given up: {has_given_up}");
            return Err(Violation::new(NAME, history.record.ended, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn giving_up_too_early_is_detected() {
        let mut record = valid_record();
        record.supervision = Some(Supervision {
            max_restarts: 1,
            has_given_up: true,
        });
        assert_only(&record, NAME);
    }
}
