//! Progress: what a cluster reaches once nothing else fails. stateright's `eventually` does not hold for cycles, so each
//! state is run to its end under a fair schedule instead.

use revoada_core::Role;

use super::leader::{self, Circumstances};
use super::raft::{MEMBERS_MAX, has, members};
use super::world::{Action, World};

/// Number of steps after which a cluster counts as cycling.
pub(crate) const STEPS_MAX: usize = 400;

/// Returns the world without further faults, and with a failure detector that is right.
pub(crate) fn calmed(world: &World) -> World {
    World {
        seen: world.up,
        faults_left: 0,
        commands_left: 0,
        ..world.clone()
    }
}

/// Returns the next state of the fair schedule, or `None` at its end. Deadlines pass only if nothing else can happen.
pub(crate) fn step(world: &World) -> Option<World> {
    let elections = (0..MEMBERS_MAX).map(Action::Elect);
    let catch_ups = (0..MEMBERS_MAX).map(Action::CatchUp);
    let actions = [Action::Replicate, Action::Deliver].into_iter();
    let next = actions
        .chain(elections)
        .chain(catch_ups)
        .find_map(|action| world.after(action));
    let lead = |is_overdue| {
        let leader = world.raft.leader.filter(|_| world.uncommitted.is_none())?;
        let circumstances = Circumstances {
            is_overdue,
            is_lag_small: false,
        };
        let request = world
            .second_half
            .or_else(|| leader::decide(world, leader, circumstances))?;
        world.after(Action::Lead(request))
    };
    next.or_else(|| lead(false)).or_else(|| lead(true))
}

/// Returns whether a cluster at the end of its schedule is as it should be, given the members that are down.
pub(crate) fn is_settled(world: &World) -> bool {
    let config = world.raft.config();
    let everyone = members(u8::MAX).filter(|member| world.mesh.role(*member).is_some());
    let everyone = Vec::from_iter(everyone);
    let is_healed = everyone.iter().all(|member| has(world.up, *member));
    let Some(leader) = world.raft.leader.filter(|_| config.has_quorum(world.up)) else {
        return !is_healed;
    };
    let view = leader::view(world, leader, false);
    let role_in_raft = |member: usize| match (has(config.voters, member), has(config.learners, member)) {
        (true, _) if has(world.witnesses, member) => Role::Witness,
        (true, _) => Role::Voter,
        (false, true) => Role::Standby,
        (false, false) => Role::Worker,
    };
    let is_recorded = |member: &usize| world.mesh.role(*member) == Some(role_in_raft(*member));
    let target = view.formation.resolve(view.eligible());
    let has_formation = (config.voters & !world.witnesses).count_ones() as usize == target.voters
        && (config.voters & world.witnesses).count_ones() as usize == target.witnesses
        && config.learners.count_ones() as usize == target.standbys
        && view.members.values().all(|member| member.may_be(member.role));
    let is_at_rest = view.in_flight.is_none() && config.outgoing == 0 && world.uncommitted.is_none();
    is_at_rest && everyone.iter().all(is_recorded) && (has_formation || !is_healed)
}
