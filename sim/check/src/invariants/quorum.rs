//! Quorum protection: only a recovery from a lost majority fences members. A recovery is rejected while a live quorum
//! exists (docs/DISTRIBUTED.md).

use super::Violation;
use crate::history::History;
use crate::record::RECOVER;

/// Name of the invariant.
pub const NAME: &str = "quorum: a live majority is never fenced";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    if record.faults.iter().any(|note| note.kind == RECOVER) {
        return Ok(());
    }
    for last in &record.finals {
        if let Some(reason) = last
            .halted
            .as_ref()
            .filter(|reason| reason.starts_with("this member is fenced:"))
        {
            return Err(Violation::new(
                NAME,
                record.ended,
                format!("machine {}: {reason}", last.machine),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::valid_record;

    #[test]
    fn fencing_without_lost_majority_is_detected() {
        let mut record = valid_record();
        record.finals[0].halted = Some("this member is fenced: the cluster went on".into());
        assert!(check(&History::new(&record)).is_err());
    }
}
