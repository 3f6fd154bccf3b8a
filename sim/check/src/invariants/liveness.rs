//! Liveness: the cluster converges after the faults end.
//!
//! Raft (Ongaro and Ousterhout 2014), section 5.6: with stable timing, a leader is elected and stays in office. The
//! roles must match the formation as far as the members allow. docs/FAILOVER.md lists the expected outcome of each
//! fault.

use std::collections::BTreeMap;

use revoada_core::MemberId;
use revoada_core::role::Role;
use revoada_core::state::MeshState;
use revoada_core::view::{Observation, RaftView, View};

use super::Violation;
use crate::history::History;
use crate::record::FinalState;

/// Name of the invariant.
pub const NAME: &str = "liveness: the cluster is whole after the faults";

/// Every replica must have applied all entries that are at least this old, in milliseconds.
const APPLIED_MS: u64 = 10_000;

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let finals = &history.record.finals;
    if finals.is_empty() {
        return Ok(());
    }
    converged(history).map_err(|message| Violation::new(NAME, history.record.ended, message))
}

fn converged(history: &History<'_>) -> Result<(), String> {
    let finals = &history.record.finals;
    let taking_part = |last: &&FinalState| last.running && last.halted.is_none() && last.epoch == history.surviving;
    let newest = finals
        .iter()
        .filter(taking_part)
        .filter_map(|last| Some((last, last.state.as_deref()?, last.raft.as_ref()?)))
        .max_by_key(|(last, state, _)| {
            (
                last.applied,
                state.applied().map(|at| at.index),
                std::cmp::Reverse(last.machine),
            )
        });
    let Some((_, state, raft)) = newest else {
        return Err("no member is active".to_owned());
    };
    let mut members: BTreeMap<MemberId, &FinalState> = BTreeMap::new();
    for last in finals.iter().filter(|last| last.running) {
        members.extend(last.member.map(|member| (member, last)));
    }
    let leader = one_leader(history)?;
    shape(state, raft, &members, leader)?;
    serving(state, &members)?;
    caught_up(history, state, &members)
}

/// Returns the single leader, or `None` if the record has no Raft observations.
fn one_leader(history: &History<'_>) -> Result<Option<MemberId>, String> {
    let record = history.record;
    let mut last = BTreeMap::new();
    for note in &record.raft {
        let branch = history.branch(note.machine, note.epoch, note.at);
        last.insert(note.machine, (note.leads && branch == history.surviving, note.term));
    }
    // A member that lost its replica stopped leading without a further observation.
    let may = |last: &FinalState| last.running && last.halted.is_none() && last.applied.is_some();
    let runs = |machine: &u16| record.finals.iter().any(|last| last.machine == *machine && may(last));
    let leaders: Vec<u16> = last
        .iter()
        .filter(|(machine, (leads, _))| *leads && runs(machine))
        .map(|(machine, _)| *machine)
        .collect();
    match leaders.as_slice() {
        [leader] => Ok(record
            .finals
            .iter()
            .find(|f| f.machine == *leader)
            .and_then(|f| f.member)),
        [] if record.raft.is_empty() => Ok(None),
        [] => Err("there is no leader".to_owned()),
        several => Err(format!("machines {several:?} are all leaders")),
    }
}

fn shape(
    state: &MeshState,
    raft: &RaftView,
    running: &BTreeMap<MemberId, &FinalState>,
    leader: Option<MemberId>,
) -> Result<(), String> {
    if let Some(transition) = state.in_flight() {
        return Err(format!(
            "a transition is in flight: {:?}, {}",
            transition.spec, transition.phase
        ));
    }
    if raft.is_joint() {
        return Err("the joint configuration was never left".to_owned());
    }
    let view = View::new(state, leader.unwrap_or_default(), raft.clone(), 0, 0, |_| {
        Observation::default()
    });
    let differs = view.members.iter().find(|(id, member)| {
        member.role.votes() != raft.voters.contains(id) || member.role.is_replica() != raft.contains(id)
    });
    if let Some((id, member)) = differs {
        return Err(format!(
            "{} is recorded as a {}, which differs from the Raft configuration",
            id.short(),
            member.role
        ));
    }
    if let Some(stray) = raft.members().into_iter().find(|id| !view.members.contains_key(id)) {
        return Err(format!("{} is in Raft's configuration and not admitted", stray.short()));
    }
    let misplaced = view.members.iter().find(|(_, member)| !member.may_be(member.role));
    let target = view.formation.resolve(view.eligible());
    // If holds exclude every member from voting, the current voters must stay.
    if target.votes() == 0 {
        return Ok(());
    }
    if let Some((id, member)) = misplaced {
        return Err(format!(
            "{} is a {} despite hold {:?}",
            id.short(),
            member.role,
            member.hold
        ));
    }
    if let Some(leader) = leader.filter(|id| view.members.get(id).is_none_or(|member| !member.may_be(Role::Voter))) {
        return Err(format!(
            "{} is the leader but is not allowed to be a voter",
            leader.short()
        ));
    }
    // The formation may be unreachable while members are down.
    if view.members.keys().any(|id| !running.contains_key(id)) {
        return Ok(());
    }
    let count = |role: Role| view.members.values().filter(|member| member.role == role).count();
    let got = (count(Role::Voter), count(Role::Witness), count(Role::Standby));
    let want = (target.voters, target.witnesses, target.standbys);
    if got != want {
        return Err(format!("voters, witnesses and standbys are {got:?}, want {want:?}"));
    }
    Ok(())
}

/// Checks that every running member is active and serves the API.
fn serving(state: &MeshState, running: &BTreeMap<MemberId, &FinalState>) -> Result<(), String> {
    for (id, member) in state.members() {
        let Some(last) = running.get(&id) else { continue };
        if let Some(reason) = &last.halted {
            return Err(format!("machine {} is admitted but has halted: {reason}", last.machine));
        }
        if !last.api && !member.witness {
            return Err(format!(
                "machine {} ({}) does not serve the API",
                last.machine, member.role
            ));
        }
        if member.role.is_replica() && last.applied.is_none() {
            return Err(format!(
                "machine {} is a {} without a replica",
                last.machine, member.role
            ));
        }
    }
    Ok(())
}

/// Checks that every replica has applied all sufficiently old entries.
fn caught_up(
    history: &History<'_>,
    state: &MeshState,
    running: &BTreeMap<MemberId, &FinalState>,
) -> Result<(), String> {
    let due_ms = history.record.ended.at_ms.saturating_sub(APPLIED_MS);
    let entries = history.lineage().entries.values().rev();
    let Some(due) = entries.into_iter().find(|entry| entry.at.at_ms <= due_ms) else {
        return Ok(());
    };
    for (id, member) in state.members().filter(|(_, member)| member.role.is_replica()) {
        let Some(last) = running.get(&id) else { continue };
        if last.applied.is_some_and(|applied| applied < due.index) {
            return Err(format!(
                "machine {} ({}) applied up to {:?}; entry {} was committed at {}",
                last.machine, member.role, last.applied, due.index, due.at
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Record;
    use crate::testing::{TestCluster, assert_only, valid_record};

    #[test]
    fn unconverged_final_states_are_detected() {
        let corruptions: [fn(&mut Record); 5] = [
            |record| record.finals[2].api = false,
            |record| record.raft.last_mut().unwrap().leads = false,
            |record| record.finals[1].applied = Some(1),
            |record| record.finals.iter_mut().for_each(|last| last.running = false),
            |record| {
                for last in &mut record.finals {
                    if let Some(raft) = &mut last.raft {
                        raft.outgoing = Some(raft.voters.clone());
                    }
                }
            },
        ];
        for wrong in corruptions {
            let mut record = valid_record();
            wrong(&mut record);
            assert_only(&record, NAME);
        }
    }

    #[test]
    fn unreached_formation_is_detected() {
        let mut cluster = TestCluster::founded();
        for n in [1, 2] {
            cluster.join(n);
        }
        cluster.change(1, Role::Worker, Role::Standby);
        assert_only(&cluster.finish(), NAME);
    }
}
