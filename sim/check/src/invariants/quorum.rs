//! Only a recovery from a lost majority fences members. One beside a live quorum is refused (docs/DISTRIBUTED.md).

use super::Broken;
use crate::facts::Facts;
use crate::record::RECOVER;

/// Name of the invariant.
pub const NAME: &str = "quorum: a live majority is never fenced";

pub(super) fn check(facts: &Facts<'_>) -> Result<(), Broken> {
    let record = facts.record;
    if record.faults.iter().any(|note| note.kind == RECOVER) {
        return Ok(());
    }
    for last in &record.finals {
        if let Some(reason) = last
            .halted
            .as_ref()
            .filter(|reason| reason.starts_with("this member is fenced:"))
        {
            return Err(Broken::new(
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
    use crate::testing::good;

    #[test]
    fn member_that_is_fenced_without_a_lost_majority() {
        let mut record = good();
        record.finals[0].halted = Some("this member is fenced: the cluster went on".into());
        assert!(check(&Facts::new(&record)).is_err());
    }
}
