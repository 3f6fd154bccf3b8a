//! The quorum after the loss of a machine.

use revoada_core::Role;

use crate::machine::{Machine, Outage, SoleRelay};
use crate::report::Quorum;

pub(crate) fn votes(machines: &[Machine]) -> usize {
    machines.iter().filter(|machine| machine.role.votes()).count()
}

/// Standbys do not count, because only a quorum can promote them.
pub(crate) fn after(outage: &Outage<'_>) -> Quorum {
    let is_majority = |count: usize| count * 2 > votes(outage.machines);
    let able = Vec::from_iter(outage.surviving().filter(|it| it.role.votes() && it.stores_writes()));
    // Witnesses alone serve no API.
    let serves_api = able.iter().any(|machine| machine.role == Role::Voter);
    if outage.lost.relay == Some(SoleRelay::EndsQuorum) || !is_majority(able.len()) || !serves_api {
        return Quorum::Lost;
    }
    if !outage.lost.role.votes() && !outage.lost.is_changing_vote {
        return Quorum::Kept;
    }
    // Joint consensus also needs a majority of the other configuration, which differs by one voter.
    let in_transition = outage.machines.iter().any(|machine| machine.is_changing_vote);
    let sound = able.iter().filter(|machine| !machine.is_degraded).count();
    match is_majority(sound.saturating_sub(usize::from(in_transition))) {
        true => Quorum::Kept,
        false => Quorum::Unknown,
    }
}

/// Returns the members that can take the lost machine's vote, standbys first.
pub(crate) fn successors(outage: &Outage<'_>) -> Vec<String> {
    if !outage.lost.role.votes() {
        return Vec::new();
    }
    let is_spare = |it: &&Machine| it.may_vote && !it.role.votes() && !it.is_degraded;
    let mut spares = Vec::from_iter(outage.surviving().filter(is_spare));
    spares.sort_by_key(|machine| machine.role != Role::Standby);
    Vec::from_iter(spares.iter().take(crate::NAMED_MAX).map(|it| it.name.clone()))
}
