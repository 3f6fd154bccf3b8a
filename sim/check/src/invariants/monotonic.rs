//! Monotonicity: terms and revisions never decrease.
//!
//! Raft (Ongaro and Ousterhout 2014), section 5.1: a server's current term increases monotonically. etcd API
//! guarantees: the store's revision is a logical clock that every change advances. Within one incarnation, a replica
//! applies entries in order and exactly once.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use crate::history::History;
use crate::record::Timestamp;

/// Name of the invariant.
pub const NAME: &str = "monotonic: terms and revisions never fall";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    terms(history)?;
    replicas(history)?;
    for lineage in history.lineages.values() {
        let (mut term, mut revision) = (0, 0);
        for (index, entry) in &lineage.entries {
            if entry.term < term {
                let message = format!(
                    "entry {index} has term {}, but an earlier entry has term {term}",
                    entry.term
                );
                return Err(Violation::new(NAME, entry.at, message));
            }
            if entry.revision < revision {
                let message = format!("revision {revision} decreased to {} at entry {index}", entry.revision);
                return Err(Violation::new(NAME, entry.at, message));
            }
            let mut last = revision + 1;
            for change in &entry.changes {
                if !(last..=entry.revision).contains(&change.revision) {
                    let message = format!(
                        "entry {index} goes from revision {revision} to {}, and changes {} at {}",
                        entry.revision, change.key, change.revision
                    );
                    return Err(Violation::new(NAME, entry.at, message));
                }
                last = change.revision;
            }
            (term, revision) = (entry.term, entry.revision);
        }
    }
    Ok(())
}

fn terms(history: &History<'_>) -> Result<(), Violation> {
    let mut terms = BTreeMap::new();
    for note in &history.record.raft {
        let term = terms
            .entry((note.machine, note.epoch, note.incarnation))
            .or_insert(note.term);
        if note.term < *term {
            let message = format!("machine {} went from term {term} back to {}", note.machine, note.term);
            return Err(Violation::new(NAME, note.at, message));
        }
        *term = note.term;
    }
    // A leader voted in its term, and votes are persistent (Raft, figure 2). A replica that has just opened reports
    // term 0 until it has loaded its vote.
    let mut led: BTreeMap<(u16, u64), u64> = BTreeMap::new();
    let mut opened = BTreeSet::new();
    for note in history.record.raft.iter().filter(|note| note.term > 0) {
        let replica = (note.machine, note.epoch);
        if opened.insert((replica, note.incarnation))
            && let Some(term) = led.get(&replica).filter(|term| note.term < **term)
        {
            let message = format!(
                "machine {} had led term {term}, but reopened its replica in term {}",
                note.machine, note.term
            );
            return Err(Violation::new(NAME, note.at, message));
        }
        if note.leads {
            led.insert(replica, note.term);
        }
    }
    Ok(())
}

/// Checks the applied index and revision of each incarnation of a replica.
fn replicas(history: &History<'_>) -> Result<(), Violation> {
    type Row = (Timestamp, u16, u64, u32, u64, u64, bool);
    let record = history.record;
    let applied = record
        .applied
        .iter()
        .map(|a| (a.at, a.machine, a.epoch, a.incarnation, a.index, a.revision, true));
    let restored = record
        .restored
        .iter()
        .map(|r| (r.at, r.machine, r.epoch, r.incarnation, r.index, r.revision, false));
    let mut all: Vec<Row> = applied.chain(restored).collect();
    all.sort();
    let mut at_index = BTreeMap::new();
    for (at, machine, epoch, incarnation, index, revision, is_entry) in all {
        let key = (machine, epoch, incarnation);
        if let Some((last, before)) = at_index.insert(key, (index, revision)) {
            if index < last || (is_entry && index == last) {
                let message = format!("machine {machine} applied {index} after {last}");
                return Err(Violation::new(NAME, at, message));
            }
            if revision < before {
                let message =
                    format!("machine {machine} went from revision {before} back to {revision} at entry {index}");
                return Err(Violation::new(NAME, at, message));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::RaftObservation;
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn decreasing_term_is_detected() {
        let mut record = valid_record();
        let mut note = record
            .raft
            .iter()
            .rfind(|note| !note.leads && note.term > 1)
            .unwrap()
            .clone();
        note.at = record.next();
        note.term -= 1;
        record.raft.push(note.clone());
        assert_only(&record, NAME);
        // A different replica may start at a lower term: one that never led need not have persisted its term.
        record.raft.last_mut().unwrap().machine = 9;
        assert!(crate::check_all(&record).is_empty());
    }

    #[test]
    fn vote_lost_across_restart_is_detected() {
        let mut record = valid_record();
        let leader = record.raft.iter().rfind(|note| note.leads).unwrap().clone();
        for (term, leads) in [(0, false), (leader.term - 1, false), (leader.term, true)] {
            let at = record.next();
            record.raft.push(RaftObservation {
                at,
                incarnation: leader.incarnation + 1,
                term,
                leads,
                ..leader
            });
        }
        assert_only(&record, NAME);
    }

    #[test]
    fn entry_applied_twice_is_detected() {
        let mut record = valid_record();
        let mut again = record.applied.last().unwrap().clone();
        again.at = record.next();
        record.applied.push(again);
        assert_only(&record, NAME);
    }

    #[test]
    fn change_with_out_of_range_revision_is_detected() {
        let mut record = valid_record();
        // Add a change with a revision outside its entry's range, on all replicas and unseen by clients.
        let index = record.applied.iter().rfind(|a| a.changes.is_empty()).unwrap().index;
        for applied in record.applied.iter_mut().filter(|a| a.index == index) {
            applied.changes.push(crate::record::Change {
                key: "/unseen".into(),
                value: None,
                revision: 1,
            });
        }
        assert_only(&record, NAME);
    }
}
