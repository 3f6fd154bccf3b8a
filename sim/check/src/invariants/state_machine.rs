//! State machine safety: replicas that applied the same index applied the same entry, with the same result.
//!
//! Raft (Ongaro and Ousterhout 2014), figure 3. Applying is deterministic (Schneider 1990, state machine replication),
//! so the response, changes and revision must also match. At the end, replicas at the same applied index have
//! byte-identical stores.

use std::collections::BTreeMap;

use super::Violation;
use crate::history::History;
use crate::record::Applied;

/// Name of the invariant.
pub const NAME: &str = "state machine safety: replicas that applied the same index are equal";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    for entries in history.entries.values() {
        for all in entries.values() {
            let Some((first, others)) = all.split_first() else {
                continue;
            };
            for other in others {
                equal(first, other)?;
            }
        }
    }
    // Entries before a fork must be equal in both branches.
    for (epoch, fork) in &history.forks {
        let (Some(old), Some(new)) = (history.entries.get(&(epoch - 1)), history.entries.get(epoch)) else {
            continue;
        };
        for (index, all) in new.range(..=fork.after) {
            if let (Some(new), Some(old)) = (all.first(), old.get(index).and_then(|all| all.first())) {
                equal(old, new)?;
            }
        }
    }
    restored(history)?;
    finals(history)
}

fn equal(first: &Applied, other: &Applied) -> Result<(), Violation> {
    let differs = if first.term != other.term {
        format!("different terms {} and {}", first.term, other.term)
    } else if first.payload != other.payload {
        "different entries".to_owned()
    } else if first.revision != other.revision {
        format!("different revisions {} and {}", first.revision, other.revision)
    } else if first.changes != other.changes {
        format!("different changes {:?} and {:?}", first.changes, other.changes)
    } else if first
        .fence
        .zip(other.fence)
        .is_some_and(|(first, other)| first != other)
    {
        format!("different fences {:?} and {:?}", first.fence, other.fence)
    } else if first.response != other.response {
        "different responses".to_owned()
    } else {
        return Ok(());
    };
    let message = format!(
        "machines {} and {} applied entry {}: {differs}",
        first.machine, other.machine, first.index
    );
    Err(Violation::new(NAME, other.at, message))
}

/// Checks that a restored snapshot has the revision of the last entry it includes.
fn restored(history: &History<'_>) -> Result<(), Violation> {
    for restored in &history.record.restored {
        let branch = history.branch(restored.machine, restored.epoch, restored.at);
        let entry = history
            .lineages
            .get(&branch)
            .and_then(|l| l.entries.get(&restored.index));
        if let Some(entry) = entry.filter(|entry| entry.revision != restored.revision) {
            let message = format!(
                "machine {} restored a snapshot of entry {} with revision {}; machine {} had revision {} at that entry",
                restored.machine, restored.index, restored.revision, entry.machine, entry.revision
            );
            return Err(Violation::new(NAME, restored.at, message));
        }
    }
    Ok(())
}

fn finals(history: &History<'_>) -> Result<(), Violation> {
    let mut stores = BTreeMap::new();
    for last in &history.record.finals {
        let Some(store) = last.store else { continue };
        let branch = history.branch(last.machine, last.epoch, history.record.ended);
        let (first, machine) = *stores.entry((branch, store.1)).or_insert((store, last.machine));
        if first != store {
            let message = format!(
                "machines {machine} and {} have both applied entry {} and hold different stores",
                last.machine, store.1
            );
            return Err(Violation::new(NAME, history.record.ended, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Restored;
    use crate::testing::{assert_only, valid_record};

    #[test]
    fn different_response_or_changes_are_detected() {
        let corruptions: [fn(&mut Applied); 2] = [
            |applied| applied.response = [0xee; 32],
            |applied| {
                for change in &mut applied.changes {
                    change.key.push('x');
                }
            },
        ];
        for wrong in corruptions {
            let mut record = valid_record();
            let with_changes = |a: &&mut Applied| a.machine == 2 && !a.changes.is_empty();
            wrong(record.applied.iter_mut().find(with_changes).unwrap());
            assert_only(&record, NAME);
        }
    }

    #[test]
    fn different_payload_is_detected() {
        let mut record = valid_record();
        record.logs.clear();
        let applied = record.applied.iter_mut().find(|a| a.machine == 2).unwrap();
        applied.payload = [0xee; 32];
        assert_only(&record, NAME);
    }

    #[test]
    fn snapshot_with_wrong_revision_is_detected() {
        let mut record = valid_record();
        let last = record.applied.iter().rfind(|a| a.machine == 1).unwrap().clone();
        let at = record.next();
        record.restored.push(Restored {
            at,
            machine: 1,
            incarnation: last.incarnation + 1,
            epoch: 1,
            index: last.index,
            revision: last.revision + 1,
        });
        assert_only(&record, NAME);
    }

    #[test]
    fn different_final_stores_are_detected() {
        let mut record = valid_record();
        record.finals[1].store.as_mut().unwrap().0 = [0xee; 32];
        assert_only(&record, NAME);
    }
}
