//! Leader completeness: a leader has every entry that was committed in an earlier term.
//!
//! Raft (Ongaro and Ousterhout 2014), figure 3 and section 5.4. A member counts as leading once it has applied all
//! entries before its own term. By then it must have applied every entry of an older term in the same epoch that any
//! replica applied earlier.

use super::Violation;
use crate::history::History;

/// Name of the invariant.
pub const NAME: &str = "leader completeness: a leader has everything that was committed before";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    for leading in &history.record.leading {
        let branch = history.branch(leading.machine, leading.epoch, leading.at);
        let Some(entries) = history.entries.get(&branch) else {
            continue;
        };
        let missing = entries
            .range(leading.applied + 1..)
            .flat_map(|(_, all)| all)
            .find(|applied| applied.term < leading.term && applied.at < leading.at);
        if let Some(missing) = missing {
            let message = format!(
                "machine {} leads term {} with {} entries applied; machine {} had applied entry {} of term {} before",
                leading.machine, leading.term, leading.applied, missing.machine, missing.index, missing.term
            );
            return Err(Violation::new(NAME, leading.at, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn leader_missing_a_committed_entry_is_detected() {
        let mut record = valid_record();
        let second = record.leading.last_mut().unwrap();
        assert!(second.term > 1);
        second.applied -= 1;
        assert_only(&record, NAME);
    }
}
