//! Format levels: the level rises only when every member's binary supports it.

use super::Violation;
use crate::history::History;

/// Name of the invariant.
pub const NAME: &str = "levels: every member supports the cluster's format level";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    for view in &record.views {
        let level = view.state.level();
        let members = view.state.chain().into_iter().flat_map(|chain| chain.admitted().keys());
        for member in members {
            let mut binaries = record.binaries.iter();
            let running = binaries.rfind(|binary| binary.member == *member && binary.at < view.at);
            if let Some(binary) = running.filter(|binary| binary.level < level) {
                let message = format!(
                    "the format level is {level}, but {} supports only {}",
                    member.short(),
                    binary.level
                );
                return Err(Violation::new(NAME, view.at, message));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Binary, Timestamp};
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn level_above_a_members_binary_is_detected() {
        let mut record = valid_record();
        let (at, member) = (Timestamp::default(), record.leading[0].member);
        record.binaries.push(Binary { at, member, level: 0 });
        assert_only(&record, NAME);
    }
}
