//! Kubernetes versions: a planned upgrade happens, an acknowledged one is never lost, and every API server ends at its
//! chain's version. See docs/UPGRADES.md.

use super::Violation;
use crate::history::History;

/// Name of the invariant.
pub const NAME: &str = "versions: every member ends at the cluster's Kubernetes version";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let required = history.record.upgraded_to.or(history.record.planned_version);
    for (machine, end) in &history.record.final_versions {
        let expected = required.unwrap_or(end.recorded);
        for (part, version) in [("chain", Some(end.recorded)), ("API server", end.served)] {
            if let Some(version) = version.filter(|version| *version != expected) {
                let message = format!("the {part} of machine {machine} is at 1.{version}, not 1.{expected}");
                return Err(Violation::new(NAME, end.at, message));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{FinalVersion, Timestamp};
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn planned_upgrade_that_never_happened_is_detected() {
        let mut record = valid_record();
        record.planned_version = Some(36);
        record.final_versions.entry(0).or_default().recorded = 34;
        assert_only(&record, NAME);
    }

    #[test]
    fn lost_upgrade_and_stale_api_server_are_detected() {
        for (upgraded_to, recorded, served) in [(Some(36), 34, None), (None, 36, Some(34))] {
            let (mut record, at) = (valid_record(), Timestamp::default());
            record.upgraded_to = upgraded_to;
            record.final_versions.insert(0, FinalVersion { at, recorded, served });
            assert_only(&record, NAME);
        }
    }
}
