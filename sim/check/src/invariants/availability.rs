//! Availability under a Byzantine node or witness: no other member halts, and a majority of control members keeps
//! accepting writes. See the member classes in docs/SECURITY.md.

use super::Violation;
use crate::history::History;
use crate::record::{Op, Outcome};

/// Name of the invariant.
pub const NAME: &str = "availability: a dishonest member stops nobody";

/// Time for which a plan with a Byzantine member keeps all control members running before its faults end, in
/// milliseconds.
const QUIET_MS: u64 = 10_000;

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    let Some((since, attacker)) = record.byzantine.since else {
        return Ok(());
    };
    if let Some(halt) = record
        .halts
        .iter()
        .find(|halt| halt.at > since && halt.machine != attacker)
    {
        return Err(Violation::new(
            NAME,
            halt.at,
            format!("machine {} halted: {}", halt.machine, halt.message),
        ));
    }
    let is_late_write = |op: &Op| {
        matches!(op.outcome, Outcome::Written { .. })
            && op
                .returned
                .is_some_and(|at| at < record.faults_end && at.at_ms + QUIET_MS > record.faults_end.at_ms)
    };
    match record.ops.iter().any(is_late_write) {
        true => Ok(()),
        false => Err(Violation::new(
            NAME,
            record.faults_end,
            format!("no write was acknowledged for {QUIET_MS} ms"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Incident, Timestamp};
    use crate::testing::valid_record;

    #[test]
    fn halted_honest_member_and_missing_writes_are_detected() {
        let mut record = valid_record();
        record.byzantine.since = Some((Timestamp::default(), 1));
        record.halts.push(Incident {
            at: record.ended,
            machine: 0,
            message: "cloned".into(),
        });
        assert!(check(&History::new(&record)).unwrap_err().message.contains("cloned"));
        record.halts[0].machine = 1;
        record.ops.clear();
        assert!(check(&History::new(&record)).unwrap_err().message.contains("no write"));
    }
}
