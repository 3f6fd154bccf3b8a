//! Fencing: a fenced write takes effect only in the term for which it was issued.
//!
//! The Raft term is the fencing token, like Chubby's sequencers (Burrows 2006, section 2.4). Singleton work runs on the
//! leader, and the state machine rejects writes fenced with an older term.

use super::Violation;
use crate::history::History;

/// Name of the invariant.
pub const NAME: &str = "fences: a fenced write is never applied in another term";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    for applied in &history.record.applied {
        if let Some(fence) = applied.fence.filter(|fence| *fence != applied.term) {
            let message = format!(
                "machine {} applied entry {} of term {}, fenced with term {fence}",
                applied.machine, applied.index, applied.term
            );
            return Err(Violation::new(NAME, applied.at, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn write_with_stale_fence_is_detected() {
        let mut record = valid_record();
        let index = record.applied.iter().rfind(|a| a.fence.is_some()).unwrap().index;
        for applied in record.applied.iter_mut().filter(|a| a.index == index) {
            applied.fence = applied.fence.map(|fence| fence - 1);
        }
        assert_only(&record, NAME);
    }
}
