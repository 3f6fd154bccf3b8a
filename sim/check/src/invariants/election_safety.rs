//! Election safety: at most one leader is elected per term.
//!
//! Raft (Ongaro and Ousterhout 2014), figure 3; proved in Ongaro's dissertation, appendix B. A recovery starts a new
//! epoch, and terms are compared only within an epoch.

use std::collections::BTreeMap;

use super::Violation;
use crate::history::History;

/// Name of the invariant.
pub const NAME: &str = "election safety: one leader a term";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    let led = record.leading.iter().map(|l| (l.at, l.machine, l.epoch, l.term));
    let held = record.raft.iter().filter(|note| note.leads);
    let mut all: Vec<_> = led
        .chain(held.map(|note| (note.at, note.machine, note.epoch, note.term)))
        .collect();
    all.sort();
    let mut leaders: BTreeMap<(u64, u64), u16> = BTreeMap::new();
    for (at, machine, epoch, term) in all {
        let branch = history.branch(machine, epoch, at);
        let first = *leaders.entry((branch, term)).or_insert(machine);
        if first != machine {
            let message = format!("machines {first} and {machine} both lead term {term} of epoch {branch}");
            return Err(Violation::new(NAME, at, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn two_leaders_in_raft_state_of_one_term_are_detected() {
        let mut record = valid_record();
        let mut note = record.raft.iter().rfind(|note| note.leads).unwrap().clone();
        note.machine = 2;
        record.raft.push(note.clone());
        note.leads = false;
        record.raft.push(note);
        assert_only(&record, NAME);
    }

    #[test]
    fn two_leaderships_in_one_term_are_detected() {
        let mut record = valid_record();
        let mut leading = record.leading[0].clone();
        leading.machine = 2;
        record.leading.push(leading);
        assert_only(&record, NAME);
    }
}
