//! Membership change safety: a voter change never removes the live majority.
//!
//! Ongaro's dissertation, 4.2 and 4.4: a configuration without a live majority can neither commit nor be changed back.
//! Crashes may put a cluster in that state, but its planner must not. A change is blamed on the planner if the dead
//! voters had been down long enough to be detected.

use std::collections::{BTreeMap, BTreeSet};

use revoada_core::MemberId;
use revoada_core::transition::Phase;
use revoada_core::view::is_majority;

use super::Violation;
use crate::history::History;
use crate::record::{ObservedView, Timestamp};

/// Name of the invariant.
pub const NAME: &str = "voters are never below the safe count by our own doing";

/// Downtime after which the planner must treat a machine as dead, in milliseconds: up to 4 s for failure detection,
/// plus the duration of a joint change.
const NOTICED_MS: u64 = 15_000;

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let mut branches: BTreeMap<u64, Vec<(u64, &ObservedView)>> = BTreeMap::new();
    for view in history.record.views.iter().filter(|view| view.replica) {
        let (Some(chain), Some(applied)) = (view.state.chain(), view.state.applied()) else {
            continue;
        };
        let branch = history.branch(view.machine, chain.epoch(), view.at);
        branches.entry(branch).or_default().push((applied.index, view));
    }
    for (branch, views) in &mut branches {
        decided(history, *branch, views)?;
        views.sort_by_key(|(applied, view)| (*applied, view.at));
        // The Raft configuration changes independently of the replicated state, and machines observe the change at
        // different times.
        let mut before: Option<&BTreeSet<MemberId>> = None;
        let mut known: BTreeSet<(u64, &BTreeSet<MemberId>)> = BTreeSet::new();
        for (applied, view) in views.iter() {
            let after = &view.raft.voters;
            if !known.insert((*applied, after)) || before == Some(after) {
                continue;
            }
            if let Some(before) = before.replace(after) {
                changed(history, view, before)?;
            }
        }
    }
    Ok(())
}

fn changed(history: &History<'_>, view: &ObservedView, before: &BTreeSet<MemberId>) -> Result<(), Violation> {
    let after = &view.raft.voters;
    let live = living(history, after, view.at);
    if is_majority(after, &live) {
        return Ok(());
    }
    let message = format!(
        "{} of {} voters are alive after a change from {} voters",
        live.len(),
        after.len(),
        before.len()
    );
    Err(Violation::new(NAME, view.at, message))
}

fn is_known_dead(history: &History<'_>, machine: u16, at: Timestamp) -> bool {
    let of_machine = history
        .record
        .power
        .iter()
        .filter(|power| power.machine == machine && power.at <= at);
    of_machine
        .max_by_key(|power| power.at)
        .is_some_and(|last| !last.up && last.at.at_ms + NOTICED_MS <= at.at_ms)
}

/// Also checks planned changes. Raft does not complete a change that lacks a live majority; it waits for one and
/// commits nothing meanwhile.
fn decided(history: &History<'_>, branch: u64, views: &[(u64, &ObservedView)]) -> Result<(), Violation> {
    let mut first: BTreeMap<u64, &ObservedView> = BTreeMap::new();
    for (_, view) in views {
        let Some(transition) = view.state.in_flight() else {
            continue;
        };
        if transition.phase == Phase::Joint && transition.spec.changes_voters() {
            let known = first.entry(transition.id).or_insert(view);
            if view.at < known.at {
                *known = view;
            }
        }
    }
    for (id, view) in first {
        let (Some(transition), at) = (view.state.in_flight(), view.at) else {
            continue;
        };
        let target = transition.spec.target_voters(&view.raft.voters);
        let live = living(history, &target, at);
        // If the change was proposed long before it was committed, the voters may still have been alive then.
        let is_fresh = history.commits_flow(branch, at.at_ms.saturating_sub(NOTICED_MS), at.at_ms);
        if is_fresh && !is_majority(&target, &live) {
            let message = format!(
                "transition {id} would change {} voters to {}, of which only {} are alive",
                view.raft.voters.len(),
                target.len(),
                live.len()
            );
            return Err(Violation::new(NAME, at, message));
        }
    }
    Ok(())
}

fn living(history: &History<'_>, voters: &BTreeSet<MemberId>, at: Timestamp) -> BTreeSet<MemberId> {
    let lives = |id: &&MemberId| {
        let machine = history.machines.get(id);
        machine.is_none_or(|machine| !is_known_dead(history, *machine, at))
    };
    voters.iter().filter(lives).copied().collect()
}

#[cfg(test)]
mod tests {
    use revoada_core::role::Role;

    use super::*;
    use crate::record::PowerEvent;
    use crate::testing::{TestCluster, assert_only};

    /// Returns a cluster with a formation of three voters but four actual voters, two of which just died.
    fn half_dead() -> TestCluster {
        let mut cluster = TestCluster::founded();
        cluster.formation(3, 0);
        for n in 1..4 {
            cluster.join(n);
            cluster.change(n, Role::Worker, Role::Voter);
        }
        let at = cluster.tick();
        let power = [1, 2].map(|machine| PowerEvent { at, machine, up: false });
        cluster.record.power.extend(power);
        cluster
    }

    #[test]
    fn completed_change_without_live_majority_is_detected() {
        for (pause_ms, is_ours) in [(NOTICED_MS, true), (100, false)] {
            let mut cluster = half_dead();
            cluster.pass_ms(pause_ms);
            // Two of four voters are dead. Removing a live one leaves one live voter out of three.
            cluster.change(3, Role::Voter, Role::Worker);
            let record = cluster.finish();
            if is_ours {
                assert_only(&record, NAME);
            } else {
                assert_eq!(crate::check_all(&record), []);
            }
        }
    }
    #[test]
    fn planned_change_without_live_majority_is_detected() {
        for (pause_ms, is_ours) in [(NOTICED_MS, true), (100, false)] {
            let mut cluster = half_dead();
            for n in 0..=(pause_ms / 1_000) {
                cluster.commit(vec![("/other", Some(if n % 2 == 0 { "a" } else { "b" }))]);
                cluster.pass_ms(1_000);
            }
            cluster.begin(3, Role::Voter, Role::Worker);
            cluster.advance(Phase::Joint);
            let record = cluster.finish_as_is();
            assert_eq!(check(&History::new(&record)).is_err(), is_ours);
        }
    }
}
