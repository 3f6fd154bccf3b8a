//! No split brain: two partitions never both change roles, and a recovery leaves a single history.
//!
//! In a partition only the majority side changes roles, and after `recover` members of the old epoch are fenced
//! permanently (docs/DISTRIBUTED.md). Two different blocks with the same height and epoch prove a split
//! ([`revoada_core::chain::SplitBrainProof`]).

use std::collections::BTreeMap;

use revoada_core::Hash32;
use revoada_core::chain::Standing;

use super::Violation;
use crate::history::History;
use crate::record::Timestamp;

/// Name of the invariant.
pub const NAME: &str = "no split brain: one history of roles";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    one_chain(history)?;
    let record = history.record;
    let states = record.finals.iter().filter_map(|last| last.state.as_deref());
    let newest = states.max_by_key(|state| state.chain().map(|chain| (chain.epoch(), chain.height())));
    for last in &record.finals {
        // A member that left earlier need not learn of the new epoch.
        let left = |id| newest.is_some_and(|state| matches!(state.standing(id), Standing::Left | Standing::Unknown));
        if last.member.as_ref().is_some_and(left) {
            continue;
        }
        let (Some(_), true, None) = (last.member, last.running, &last.halted) else {
            continue;
        };
        if last.epoch != 0 && last.epoch < history.surviving {
            let message = format!(
                "machine {} is still active in epoch {}, but the current epoch is {}",
                last.machine, last.epoch, history.surviving
            );
            return Err(Violation::new(NAME, record.ended, message));
        }
    }
    Ok(())
}

/// Checks that all views of one branch have the same blocks.
fn one_chain(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    let views = record.views.iter().map(|p| (p.at, p.machine, p.state.as_ref()));
    let finals = record
        .finals
        .iter()
        .filter_map(|last| Some((record.ended, last.machine, last.state.as_deref()?)));
    type FirstObservation = (Hash32, u16, Timestamp);
    let mut blocks: BTreeMap<(u64, u64), FirstObservation> = BTreeMap::new();
    let mut heights: BTreeMap<u64, u64> = BTreeMap::new();
    for (at, machine, state) in views.chain(finals) {
        let Some(chain) = state.chain() else { continue };
        let branch = history.branch(machine, chain.epoch(), at);
        let known = heights.entry(branch).or_default();
        // Blocks are hash-linked, so comparing the last known block and the new ones is enough.
        let from = (*known).min(chain.height());
        for block in state.blocks().iter().skip(from.saturating_sub(1) as usize) {
            let key = (branch, block.index);
            let hash = block.hash();
            let (first, whose, when) = *blocks.entry(key).or_insert((hash, machine, at));
            if first != hash {
                let message = format!(
                    "block {} of epoch {branch} is {} on machine {whose} at {when}, and {} on machine {machine}: {:?}",
                    block.index,
                    first.short(),
                    hash.short(),
                    block.event
                );
                return Err(Violation::new(NAME, at, message));
            }
        }
        *known = (*known).max(chain.height());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestCluster, assert_only, valid_record};

    #[test]
    fn role_changes_on_both_sides_are_detected() {
        use revoada_core::Role;
        let mut cluster = TestCluster::founded();
        for n in [1, 2] {
            cluster.join(n);
            cluster.change(n, Role::Worker, Role::Voter);
        }
        let mut other = cluster.clone();
        cluster.change(2, Role::Voter, Role::Worker);
        other.change(1, Role::Voter, Role::Worker);
        let mut record = cluster.finish_as_is();
        let mut view = other.record.views.last().unwrap().clone();
        view.machine = 2;
        view.at = record.next();
        record.views.retain(|view| view.machine != 2);
        record.views.push(view);
        assert_only(&record, NAME);
    }

    #[test]
    fn active_member_of_old_epoch_is_detected() {
        let mut record = valid_record();
        // Advance every machine except 2 to the next epoch.
        for last in record.finals.iter_mut().filter(|last| last.machine != 2) {
            last.epoch += 1;
        }
        let broken = crate::check_all(&record);
        assert!(broken.iter().any(|broken| broken.invariant == NAME), "{broken:?}");
        record.finals[2].halted = Some("fenced".into());
        let broken = crate::check_all(&record);
        assert!(broken.iter().all(|broken| broken.invariant != NAME), "{broken:?}");
    }
}
