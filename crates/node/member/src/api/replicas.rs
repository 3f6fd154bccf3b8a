//! The choice of a replica for requests and watches, by liveness, health and distance.

use std::collections::HashMap;

use revoada::Member;
use revoada_core::{Class, MemberId};

/// Returns the other live members that announce a replica and a ready API.
fn others(member: &Member) -> Vec<MemberId> {
    let (me, view) = (member.id(), member.membership_view());
    let peer_states = member.watch_peer_states().borrow().clone();
    let serving = peer_states.iter().filter(|(id, state)| {
        **id != me && state.liveness.is_alive() && state.heartbeat.replica && state.heartbeat.api_ready
    });
    // Only control members qualify: requests carry credentials, and any member can claim a replica in gossip.
    let is_control = |id: &MemberId| view.chain().class(id) == Some(Class::Control);
    serving.map(|(id, _)| *id).filter(is_control).collect()
}

/// Returns the other members that serve the API from a replica: healthy ones first, then by round-trip time. One that
/// has stalled is left out, unless all have.
pub(crate) fn candidates(member: &Member) -> Vec<MemberId> {
    let (mut found, health) = (others(member), member.health());
    if found.iter().any(|id| health.can_serve(id)) {
        found.retain(|id| health.can_serve(id));
    }
    let peers = member.mesh().peers().into_iter();
    let rtt: HashMap<MemberId, u64> = peers.filter_map(|peer| Some((peer.id, peer.rtt_ms?))).collect();
    found.sort_by_key(|id| (health.is_degraded(id), rtt.get(id).copied().unwrap_or(u64::MAX), *id));
    found
}

/// Returns whether the replica of `id` has stalled, and this member can use another.
fn is_superseded(member: &Member, id: &MemberId) -> bool {
    let health = member.health();
    !health.can_serve(id) && others(member).iter().any(|other| health.can_serve(other))
}

/// Returns whether this member must leave requests to other replicas. A leader cannot: its controllers need its own.
pub(crate) fn must_yield(member: &Member) -> bool {
    is_superseded(member, &member.id()) && member.watch_leadership().borrow().is_none()
}

/// Completes, with the reason, once it is useless to wait for the replica of `peer`.
pub(crate) async fn lost(member: &Member, peer: MemberId) -> &'static str {
    let (mut peer_states, mut health) = (member.watch_peer_states(), member.watch_health());
    loop {
        if !(peer_states.borrow_and_update().get(&peer)).is_some_and(|state| state.liveness.is_alive()) {
            return "the member stopped sending heartbeats";
        }
        if is_superseded(member, &peer) {
            return "the member's disk or replica has stalled";
        }
        tokio::select! {
            biased;
            Ok(()) = peer_states.changed() => {}
            Ok(()) = health.changed() => {}
            else => std::future::pending().await,
        }
    }
}
