//! A dishonest node or witness stops no member, and control members that are a majority go on taking writes
//! (docs/SECURITY.md, "Member classes").

use super::Broken;
use crate::facts::Facts;
use crate::record::{Op, Outcome};

/// Name of the invariant.
pub const NAME: &str = "availability: a dishonest member stops nobody";

/// A plan with a dishonest member has all control members running for this long before its faults end, milliseconds.
const QUIET_MS: u64 = 10_000;

pub(super) fn check(facts: &Facts<'_>) -> Result<(), Broken> {
    let record = facts.record;
    let Some((since, liar)) = record.dishonesty.since else {
        return Ok(());
    };
    if let Some(halt) = record.halts.iter().find(|halt| halt.at > since && halt.machine != liar) {
        return Err(Broken::new(
            NAME,
            halt.at,
            format!("machine {} halted: {}", halt.machine, halt.what),
        ));
    }
    let is_late_write = |op: &Op| {
        matches!(op.outcome, Outcome::Written { .. })
            && op
                .returned
                .is_some_and(|at| at < record.calm && at.at_ms + QUIET_MS > record.calm.at_ms)
    };
    match record.ops.iter().any(is_late_write) {
        true => Ok(()),
        false => Err(Broken::new(
            NAME,
            record.calm,
            format!("no write was acknowledged for {QUIET_MS} ms"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Incident, Stamp};
    use crate::testing::good;

    #[test]
    fn halt_of_an_honest_member_and_no_writes() {
        let mut record = good();
        record.dishonesty.since = Some((Stamp::default(), 1));
        record.halts.push(Incident {
            at: record.ended,
            machine: 0,
            what: "cloned".into(),
        });
        assert!(check(&Facts::new(&record)).unwrap_err().what.contains("cloned"));
        record.halts[0].machine = 1;
        record.ops.clear();
        assert!(check(&Facts::new(&record)).unwrap_err().what.contains("no write"));
    }
}
