//! Integrity under a Byzantine node or witness: it changes no replicated state other than its own Node and pods. See
//! the member classes in docs/SECURITY.md.

use revoada_core::state::MeshState;

use super::Violation;
use crate::history::History;
use crate::record::{FORGED, VICTIM};

/// Name of the invariant.
pub const NAME: &str = "integrity: a dishonest member changes only its own Node and pods";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    let Some((since, attacker)) = record.byzantine.since else {
        return Ok(());
    };
    for applied in record
        .applied
        .iter()
        .filter(|applied| applied.at > since && applied.machine != attacker)
    {
        // A restarted replica reapplies old entries.
        let is_old = |index| record.applied.iter().any(|old| old.at < since && old.index == index);
        let mut keys = applied.changes.iter().map(|change| &change.key);
        if let Some(key) = keys.find(|key| key.contains(FORGED) || (key.contains(VICTIM) && !is_old(applied.index))) {
            let message = format!(
                "machine {} applied entry {}, which changes {key}",
                applied.machine, applied.index
            );
            return Err(Violation::new(NAME, applied.at, message));
        }
    }
    let earlier = record.views.iter().filter(|view| view.at < since);
    if let Some(before) = earlier.map(|view| &*view.state).max_by_key(|state| position(state)) {
        let later = record.views.iter().filter(|view| view.machine != attacker);
        for view in later.filter(|view| position(&view.state) > position(before)) {
            if let Some(change) = difference(before, &view.state) {
                return Err(Violation::new(
                    NAME,
                    view.at,
                    format!("machine {} has {change}", view.machine),
                ));
            }
        }
    }
    match record.byzantine.trusted.first() {
        Some(asked) => Err(Violation::new(
            NAME,
            asked.at,
            format!("machine {attacker} was trusted: {}", asked.message),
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
        return Some("different tickets".to_owned());
    }
    let held = after.members().find(|(id, _)| after.hold(id) != before.hold(id));
    held.map(|(_, member)| format!("a different hold on {}", member.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Change, Timestamp};
    use crate::testing::valid_record;

    #[test]
    fn forged_key_and_new_ticket_are_detected() {
        let mut record = valid_record();
        record.byzantine.since = Some((record.ended, 9));
        assert_eq!(check(&History::new(&record)), Ok(()));

        record.byzantine.since = Some((record.views[1].at, 9));
        assert!(
            check(&History::new(&record))
                .unwrap_err()
                .message
                .contains("different tickets")
        );

        record.byzantine.since = Some((Timestamp::default(), 9));
        record.applied[0].changes.push(Change {
            key: format!("/{FORGED}"),
            value: None,
            revision: 1,
        });
        assert!(
            check(&History::new(&record))
                .unwrap_err()
                .message
                .contains("changes /forged")
        );
    }
}
