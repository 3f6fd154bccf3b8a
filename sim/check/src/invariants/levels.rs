//! The format level rises only when every member's binary supports it (docs/UPGRADES.md).

use super::Broken;
use crate::facts::Facts;

/// Name of the invariant.
pub const NAME: &str = "levels: every member supports the cluster's format level";

pub(super) fn check(facts: &Facts<'_>) -> Result<(), Broken> {
    let record = facts.record;
    for picture in &record.pictures {
        let level = picture.state.level();
        let members = picture
            .state
            .chain()
            .into_iter()
            .flat_map(|chain| chain.admitted().keys());
        for member in members {
            let mut binaries = record.binaries.iter();
            let running = binaries.rfind(|binary| binary.member == *member && binary.at < picture.at);
            if let Some(binary) = running.filter(|binary| binary.level < level) {
                let what = format!(
                    "the level is {level}, and {} supports only {}",
                    member.short(),
                    binary.level
                );
                return Err(Broken::new(NAME, picture.at, what));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Binary, Stamp};
    use crate::testing::{assert_only, good};

    #[test]
    fn member_with_too_old_a_binary() {
        let mut record = good();
        let (at, member) = (Stamp::default(), record.leading[0].member);
        record.binaries.push(Binary { at, member, level: 0 });
        assert_only(&record, NAME);
    }
}
