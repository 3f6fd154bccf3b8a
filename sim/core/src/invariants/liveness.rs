//! Liveness: after the faults end, the cluster reaches its formation within a bounded time and does not flap.

use revoada_core::model::Model;
use revoada_core::role::Role;

use super::{Monitor, Violation};

const FORMATION: &str = "the formation is reached after the last fault";
const QUIET: &str = "no flapping";

/// Checks that the roles match the formation, resolved for the current members.
pub fn formation_is_reached(model: &Model) -> Result<(), Violation> {
    let Some(leader) = model.raft.leader else {
        return Err(Violation::new(FORMATION, "there is no leader"));
    };
    let Some(view) = model.view(leader) else {
        return Err(Violation::new(FORMATION, "the leader has no state"));
    };
    let target = view.formation.resolve(view.eligible());
    if target.votes() == 0 {
        // Holds exclude every member from voting, so the current voters must stay.
        return Ok(());
    }
    let count = |role: Role| view.members.values().filter(|member| member.role == role).count();
    let got = (count(Role::Voter), count(Role::Witness), count(Role::Standby));
    let want = (target.voters, target.witnesses, target.standbys);
    if got != want {
        let message = format!(
            "voters, witnesses, standbys are {got:?}, want {want:?}: {:?}",
            model.roles()
        );
        return Err(Violation::new(FORMATION, message));
    }
    if let Some((id, member)) = view.members.iter().find(|(_, member)| !member.may_be(member.role)) {
        let message = format!("{id} is a {} despite hold {:?}", member.role, member.hold);
        return Err(Violation::new(FORMATION, model.with_names(&message)));
    }
    if view
        .members
        .get(&leader)
        .is_none_or(|member| !member.may_be(Role::Voter))
    {
        return Err(Violation::new(
            FORMATION,
            "the leader is a witness or has a hold that forbids voting",
        ));
    }
    let raft = &view.raft;
    let agree = view.members.iter().all(|(id, member)| {
        member.role.votes() == raft.voters.contains(id) && member.role.is_replica() == raft.contains(id)
    });
    if raft.is_joint() || !agree || view.in_flight.is_some() {
        return Err(Violation::new(
            FORMATION,
            "Raft's configuration and the recorded roles differ",
        ));
    }
    Ok(())
}

/// Checks that no event occurred after the cluster converged.
pub fn is_quiet(monitor: &Monitor) -> Result<(), Violation> {
    match monitor.after_settling.first() {
        None => Ok(()),
        Some(first) => Err(Violation::new(
            QUIET,
            format!(
                "{} events after convergence, first: {first}",
                monitor.after_settling.len()
            ),
        )),
    }
}
