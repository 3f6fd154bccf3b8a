//! A dishonest node or witness changes no replicated state beyond its own Node and pods (docs/SECURITY.md, "Member classes").

use revoada_core::state::MeshState;

use super::Broken;
use crate::facts::Facts;
use crate::record::{FORGED, VICTIM};

/// Name of the invariant.
pub const NAME: &str = "integrity: a dishonest member changes only its own Node and pods";

pub(super) fn check(facts: &Facts<'_>) -> Result<(), Broken> {
    let record = facts.record;
    let Some((since, liar)) = record.dishonesty.since else {
        return Ok(());
    };
    for applied in record
        .applied
        .iter()
        .filter(|applied| applied.at > since && applied.machine != liar)
    {
        // A replica that restarts applies old entries again.
        let is_old = |index| record.applied.iter().any(|old| old.at < since && old.index == index);
        let mut keys = applied.changes.iter().map(|change| &change.key);
        if let Some(key) = keys.find(|key| key.contains(FORGED) || (key.contains(VICTIM) && !is_old(applied.index))) {
            let what = format!(
                "machine {} applied entry {}, which changes {key}",
                applied.machine, applied.index
            );
            return Err(Broken::new(NAME, applied.at, what));
        }
    }
    let earlier = record.pictures.iter().filter(|picture| picture.at < since);
    if let Some(before) = earlier
        .map(|picture| &*picture.state)
        .max_by_key(|state| position(state))
    {
        let later = record.pictures.iter().filter(|picture| picture.machine != liar);
        for picture in later.filter(|picture| position(&picture.state) > position(before)) {
            if let Some(change) = difference(before, &picture.state) {
                return Err(Broken::new(
                    NAME,
                    picture.at,
                    format!("machine {} has {change}", picture.machine),
                ));
            }
        }
    }
    match record.dishonesty.trusted.first() {
        Some(asked) => Err(Broken::new(
            NAME,
            asked.at,
            format!("machine {liar} was trusted: {}", asked.what),
        )),
        None => Ok(()),
    }
}

fn position(state: &MeshState) -> Option<u64> {
    state.applied().map(|at| at.index)
}

fn difference(before: &MeshState, after: &MeshState) -> Option<String> {
    if let Some(block) = after.blocks().get(before.blocks().len()) {
        return Some(format!("a new block: {:?}", block.event));
    }
    if after.tickets(0) != before.tickets(0) {
        return Some("other tickets".to_owned());
    }
    let held = after.members().find(|(id, _)| after.hold(id) != before.hold(id));
    held.map(|(_, member)| format!("another hold on {}", member.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Change, Stamp};
    use crate::testing::good;

    #[test]
    fn forged_key_and_new_ticket() {
        let mut record = good();
        record.dishonesty.since = Some((record.ended, 9));
        assert_eq!(check(&Facts::new(&record)), Ok(()));

        record.dishonesty.since = Some((record.pictures[1].at, 9));
        assert!(check(&Facts::new(&record)).unwrap_err().what.contains("other tickets"));

        record.dishonesty.since = Some((Stamp::default(), 9));
        record.applied[0].changes.push(Change {
            key: format!("/{FORGED}"),
            value: None,
            revision: 1,
        });
        assert!(
            check(&Facts::new(&record))
                .unwrap_err()
                .what
                .contains("changes /forged")
        );
    }
}
