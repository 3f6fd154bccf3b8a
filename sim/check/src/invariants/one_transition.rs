//! Role transitions: one is in flight at a time, its phases are in order, and it terminates.
//!
//! A transition is a state machine in the replicated state, with a deadline for each phase (docs/DISTRIBUTED.md).
//! Ongaro's dissertation, chapter 4: consecutive configurations must have overlapping majorities. Each change here uses
//! joint consensus, and adds and removes at most one voter.

use std::collections::BTreeMap;

use revoada_core::MemberId;
use revoada_core::transition::{Phase, Transition};

use super::Violation;
use crate::history::History;
use crate::record::{ObservedView, Timestamp};

/// Name of the invariant.
pub const NAME: &str = "one transition in flight, its phases in order and bounded";

/// Maximum duration of a transition in the absence of faults, in milliseconds.
const FLIGHT_MS: u64 = 90_000;

/// Maximum duration of any phase but learning in the absence of faults, in milliseconds. Allows for the 10 s deadline,
/// which restarts with each new leader.
const PHASE_MS: u64 = 45_000;

/// Maximum time that a transition may wait for a member that is down while a leader is committing, in milliseconds: up
/// to 4 s for failure detection, 5 s until the abort, a 10 s deadline if the member had caught up, and the steps
/// themselves.
const DEAD_MS: u64 = 25_000;

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let mut branches: BTreeMap<u64, Vec<(u64, &ObservedView)>> = BTreeMap::new();
    let outsiders = history.outsiders();
    for view in &history.record.views {
        // A member that has not learned of its expulsion keeps reporting its old view.
        if outsiders.contains(&view.machine) && view.at > history.record.faults_end {
            continue;
        }
        let (Some(chain), Some(applied)) = (view.state.chain(), view.state.applied()) else {
            continue;
        };
        let branch = history.branch(view.machine, chain.epoch(), view.at);
        branches.entry(branch).or_default().push((applied.index, view));
    }
    for (branch, views) in &mut branches {
        views.sort_by_key(|(applied, view)| (*applied, view.at));
        in_order(views)?;
        small_steps(views)?;
        bounded(history, *branch, views)?;
    }
    Ok(())
}

fn show(transition: &Transition) -> String {
    let spec = &transition.spec;
    format!(
        "transition {} ({} {} -> {})",
        transition.id,
        spec.member.short(),
        spec.from,
        spec.to
    )
}

fn in_order(views: &[(u64, &ObservedView)]) -> Result<(), Violation> {
    let mut last: Option<(u64, &Transition)> = None;
    let mut over = 0;
    for (applied, view) in views {
        let now = view.state.in_flight();
        if let Some(done) = view.state.ended().map(|ended| ended.id).max() {
            over = over.max(done);
        }
        if let Some(now) = now {
            if now.id <= over {
                let message = format!("{} is in flight at entry {applied}, but had already ended", show(now));
                return Err(Violation::new(NAME, view.at, message));
            }
            if now.phase >= Phase::Committed {
                let message = format!("{} is in flight at entry {applied}, and {}", show(now), now.phase);
                return Err(Violation::new(NAME, view.at, message));
            }
        }
        if let (Some((before, last)), Some(now)) = (last, now) {
            let wrong = if now.id < last.id {
                Some(format!("{} was in flight at entry {before}", show(last)))
            } else if now.id > last.id && over < last.id {
                Some(format!(
                    "{} was in flight at entry {before} and never ended",
                    show(last)
                ))
            } else if now.id == last.id && now.spec != last.spec {
                Some(format!("at entry {before} it was {}", show(last)))
            } else if now.id == last.id && now.phase < last.phase {
                Some(format!("it went back from {} to {}", last.phase, now.phase))
            } else if before == *applied && (now.id, now.phase) != (last.id, last.phase) {
                Some(format!("another replica has {} in {}", show(last), last.phase))
            } else {
                None
            };
            if let Some(wrong) = wrong {
                let message = format!("{} is in flight at entry {applied}; {wrong}", show(now));
                return Err(Violation::new(NAME, view.at, message));
            }
        }
        match now {
            Some(now) => last = Some((*applied, now)),
            // The previous transition has ended.
            None => over = over.max(last.map_or(0, |(_, last)| last.id)),
        }
    }
    Ok(())
}

fn small_steps(views: &[(u64, &ObservedView)]) -> Result<(), Violation> {
    for (applied, view) in views {
        let Some(outgoing) = view.raft.outgoing.as_ref().filter(|_| view.replica) else {
            continue;
        };
        let incoming = &view.raft.voters;
        let (joins, leaves) = (
            incoming.difference(outgoing).count(),
            outgoing.difference(incoming).count(),
        );
        if joins > 1 || leaves > 1 {
            let message = format!("{joins} voters are added and {leaves} removed in one change, at entry {applied}");
            return Err(Violation::new(NAME, view.at, message));
        }
    }
    Ok(())
}

/// Checks that no transition hangs after the faults end, and that none ever hangs on a dead member while the cluster
/// commits.
fn bounded(history: &History<'_>, branch: u64, views: &[(u64, &ObservedView)]) -> Result<(), Violation> {
    let (faults_end, ended) = (history.record.faults_end, history.record.ended);
    let mut phases: BTreeMap<(u64, Phase), Timestamp> = BTreeMap::new();
    let mut entries: BTreeMap<u64, u64> = BTreeMap::new();
    let mut members: BTreeMap<u64, MemberId> = BTreeMap::new();
    for (applied, view) in views {
        if let Some(now) = view.state.in_flight() {
            entries.entry(now.id).or_insert(*applied);
            members.insert(now.id, now.spec.member);
            let first = phases.entry((now.id, now.phase)).or_insert(view.at);
            *first = (*first).min(view.at);
        }
    }
    let mut over: BTreeMap<u64, Timestamp> = BTreeMap::new();
    for (applied, view) in views {
        let now = view.state.in_flight().map(|now| now.id);
        for (id, begun) in &entries {
            if applied > begun && now != Some(*id) {
                let end = over.entry(*id).or_insert(view.at);
                *end = (*end).min(view.at);
            }
        }
    }
    let mut begun: BTreeMap<u64, Timestamp> = BTreeMap::new();
    for ((id, _), first) in &phases {
        let begin = begun.entry(*id).or_insert(*first);
        *begin = (*begin).min(*first);
    }
    for (id, member) in &members {
        let end = over.get(id).copied().unwrap_or(ended);
        let machine = history.machines.get(member);
        for (down, up) in machine.map(|machine| history.downs(*machine)).unwrap_or_default() {
            let (since, until) = (down.max(begun[id]), up.min(end));
            let waited_ms = until.at_ms.saturating_sub(since.at_ms);
            let one_leader = !history.record.leading.iter().any(|l| l.at >= since && l.at <= until);
            if waited_ms > DEAD_MS && one_leader && history.commits_flow(branch, since.at_ms, until.at_ms) {
                let message = format!(
                    "transition {id} waited {waited_ms} ms for {}, which was down",
                    member.short()
                );
                return Err(Violation::new(NAME, since, message));
            }
        }
    }
    for ((id, phase), first) in &phases {
        let next = phases
            .range((*id, *phase)..)
            .find(|((other, later), _)| other == id && later > phase)
            .map(|(_, at)| *at);
        let end = over.get(id).copied().unwrap_or(ended);
        let in_phase_ms = next
            .unwrap_or(end)
            .at_ms
            .saturating_sub(first.at_ms.max(faults_end.at_ms));
        let in_flight_ms = end.at_ms.saturating_sub(begun[id].at_ms.max(faults_end.at_ms));
        let (is, ms) = if in_flight_ms > FLIGHT_MS {
            ("in flight".to_owned(), in_flight_ms)
        } else if *phase != Phase::Learning && in_phase_ms > PHASE_MS {
            (format!("in phase {phase}"), in_phase_ms)
        } else {
            continue;
        };
        let message = format!("transition {id} was {is} for {ms} ms without faults");
        return Err(Violation::new(NAME, *first, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use revoada_core::command::MeshCommand;
    use revoada_core::role::Role;

    use super::*;
    use crate::record::PowerEvent;
    use crate::testing::{TestCluster, assert_only, id};

    #[test]
    fn phase_regression_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.join(1);
        cluster.begin(1, Role::Worker, Role::Standby);
        cluster.advance(Phase::Learning);
        let learning = cluster.state();
        cluster.advance(Phase::CaughtUp);
        let n = cluster.record.views.len() - 1;
        let mut record = cluster.finish_as_is();
        // Make the view at a later entry show an earlier phase.
        let mut older = learning;
        older.apply(
            record.views[n].state.applied().unwrap(),
            0,
            id(0),
            &MeshCommand::RevokeTickets,
        );
        let index = older.applied().unwrap();
        let at = revoada_core::consensus::LogPosition {
            index: index.index + 1,
            ..index
        };
        older.apply(at, 0, id(0), &MeshCommand::RevokeTickets);
        let mut view = record.views[n].clone();
        view.at.order += 1;
        view.state = older.into();
        record.views.push(view);
        assert_only(&record, NAME);
    }

    #[test]
    fn two_transitions_in_flight_are_detected() {
        let mut cluster = TestCluster::founded();
        cluster.join(1);
        cluster.join(2);
        let before = cluster.state();
        cluster.begin(1, Role::Worker, Role::Standby);
        let mut record = cluster.finish_as_is();
        // Add a replica that has a different transition in flight at the same entry.
        let mut other = before;
        let spec = revoada_core::transition::TransitionSpec {
            member: id(2),
            from: Role::Worker,
            to: Role::Standby,
            replaces: None,
            reason: String::new(),
        };
        let view = record.views.last().unwrap();
        let applied = view.state.applied().unwrap();
        other.apply(applied, 0, id(0), &MeshCommand::BeginTransition { spec });
        let mut view = view.clone();
        view.machine = 2;
        view.state = other.into();
        view.at = record.next();
        record.views.push(view);
        assert_only(&record, NAME);
    }

    #[test]
    fn adding_two_voters_at_once_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.join(1);
        cluster.join(2);
        let mut record = cluster.finish_as_is();
        let view = record.views.last_mut().unwrap();
        view.raft.outgoing = Some([id(0)].into());
        view.raft.voters = [id(0), id(1), id(2)].into();
        view.replica = true;
        assert_only(&record, NAME);
    }

    #[test]
    fn hanging_transition_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.join(1);
        cluster.begin(1, Role::Worker, Role::Standby);
        cluster.pass_ms(PHASE_MS + 1);
        assert_only(&cluster.finish_as_is(), NAME);
    }
    #[test]
    fn transition_waiting_for_dead_member_is_detected() {
        for waits in [true, false] {
            let mut cluster = TestCluster::founded();
            cluster.join(1);
            cluster.begin(1, Role::Worker, Role::Standby);
            let at = cluster.tick();
            cluster.record.power.push(PowerEvent {
                at,
                machine: 1,
                up: false,
            });
            for n in 0..=(DEAD_MS / 1_000) {
                cluster.commit(vec![("/other", Some(if n % 2 == 0 { "a" } else { "b" }))]);
                cluster.pass_ms(1_000);
                if n == 10 && !waits {
                    cluster.mesh(MeshCommand::AbortTransition {
                        id: 1,
                        reason: String::new(),
                    });
                }
            }
            let record = cluster.finish_as_is();
            assert_eq!(check(&History::new(&record)).is_err(), waits);
        }
    }

    #[test]
    fn transition_replaced_without_ending_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.join(1);
        cluster.join(2);
        cluster.begin(1, Role::Worker, Role::Standby);
        let first = cluster.state().in_flight().unwrap().id;
        let id = first;
        cluster.mesh(MeshCommand::AbortTransition {
            id,
            reason: String::new(),
        });
        cluster.begin(2, Role::Worker, Role::Standby);
        let mut record = cluster.finish_as_is();
        assert_eq!(in_order_of(&record), Ok(()));
        // Remove every view that shows the end of the first transition.
        record.views.retain(|view| view.state.in_flight().is_some());
        assert!(in_order_of(&record).is_err());
    }

    fn in_order_of(record: &crate::record::Record) -> Result<(), Violation> {
        let views = record.views.iter();
        let views: Vec<_> = views
            .map(|view| (view.state.applied().map_or(0, |at| at.index), view))
            .collect();
        in_order(&views)
    }
}
