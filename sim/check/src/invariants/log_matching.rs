//! Log matching: logs that agree at an index and term agree in all earlier entries.
//!
//! Raft (Ongaro and Ousterhout 2014), figure 3 and section 5.3. By induction it suffices to check that the same index
//! and term always have the same entry and the same predecessor.

use std::collections::BTreeMap;

use super::Violation;
use crate::history::History;
use crate::record::Digest;

/// Name of the invariant.
pub const NAME: &str = "log matching: same index and term, same log";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let mut seen: BTreeMap<(u64, u64, u64), (Digest, u16)> = BTreeMap::new();
    let mut before: BTreeMap<(u64, u64, u64), (u64, u16)> = BTreeMap::new();
    for image in &history.record.logs {
        let branch = history.branch(image.machine, image.epoch, image.at);
        let mut last: Option<(u64, u64)> = None;
        for (index, (term, digest)) in &image.entries {
            let key = (branch, *index, *term);
            let (known, whose) = *seen.entry(key).or_insert((*digest, image.machine));
            if known != *digest {
                let message = format!(
                    "machines {whose} and {} have different entries {index} of term {term}",
                    image.machine
                );
                return Err(Violation::new(NAME, image.at, message));
            }
            let previous = last.replace((*index, *term)).filter(|(at, _)| at + 1 == *index);
            let Some((_, previous)) = previous else { continue };
            if previous > *term {
                let message = format!("machine {}: the term decreases at entry {index}", image.machine);
                return Err(Violation::new(NAME, image.at, message));
            }
            let (known, whose) = *before.entry(key).or_insert((previous, image.machine));
            if known != previous {
                let message = format!(
                    "machines {whose} and {} have the same entry {index} of term {term}, preceded by entries of \
                     terms {known} and {previous}",
                    image.machine
                );
                return Err(Violation::new(NAME, image.at, message));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn different_entry_at_same_index_and_term_is_detected() {
        let mut record = valid_record();
        let image = &mut record.logs[1];
        let last = image.entries.values_mut().next_back().unwrap();
        last.1 = [0xee; 32];
        assert_only(&record, NAME);
    }

    #[test]
    fn different_preceding_term_is_detected() {
        let mut record = valid_record();
        let image = &mut record.logs[1];
        let n = image.entries.len();
        // Keep terms non-decreasing.
        let before = image.entries.values_mut().nth(n - 2).unwrap();
        assert!(before.0 > 0);
        before.0 -= 1;
        let earlier: Vec<_> = image.entries.keys().take(n - 2).copied().collect();
        for index in earlier {
            image.entries.remove(&index);
        }
        assert_only(&record, NAME);
    }
}
