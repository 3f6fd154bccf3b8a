//! Membership view sync: a member without leader contact streams the view from a peer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use foundation::Backoff;
use revoada_core::MemberId;
use revoada_mesh::Refusal;
use tokio::time::Instant;
use tokio_stream::StreamExt;

use super::{Departure, Member, Shared};
use crate::gossip::PeerStates;
use crate::membership::MembershipView;
use crate::raft::network::open;
use crate::rpc::{RpcError, call, from_status, pb};

/// A replica with leader contact within this time needs no view from a peer.
const LEADERLESS: Duration = Duration::from_millis(1_000);

/// After this long without a leader, a replica asks all trusted members, alive or not.
const LOST: Duration = Duration::from_secs(10);

/// If the only responses for this long are refusals of this member's key, they are believed, however few.
const REFUSED: Duration = Duration::from_secs(30);

/// Interval between repeated warnings to the operator.
const WARN_AGAIN: Duration = Duration::from_secs(60);

/// Delay between attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Delays before the first attempts. A member that starts with its peers finds them moments later.
const FIRST_PAUSES: Backoff = Backoff::new(Duration::from_millis(25), PAUSE);

/// Maximum time to stream from one peer before choosing again.
const STREAM_TIME: Duration = Duration::from_secs(60);

/// The shorter limit used by a replica that is waiting for a leader, and for a peer without a replica, whose view is
/// second-hand. A stream from a replica that is not current also ends after this long.
const SHORT_STREAM_TIME: Duration = Duration::from_secs(3);

impl Member {
    /// Returns the peers that refuse this member because their clocks differ. Empty while it has a quorum.
    pub fn skewed_peers(&self) -> Vec<MemberId> {
        match self.shared.quorum_lost() {
            Some(_) => self.shared.contact.skewed_peers.lock().iter().copied().collect(),
            None => Vec::new(),
        }
    }
}

pub(super) async fn run(shared: Arc<Shared>) {
    // Members start at different peers, so that one replica does not send every view to all of them.
    let mut next_peer = usize::from(shared.me.as_bytes()[0]);
    let mut refused_by: BTreeMap<MemberId, Refusal> = BTreeMap::new();
    let mut clock_refused_by: BTreeSet<MemberId> = BTreeSet::new();
    let mut refused_since: Option<Instant> = None;
    let mut warned: Option<Instant> = None;
    let mut pauses = FIRST_PAUSES;
    loop {
        // Sleep until the last leader contact expires.
        let silent = shared.contact.silence().unwrap_or_default();
        let is_needed = needs_peer(&shared);
        let pause = match is_needed {
            true => pauses.next_delay(),
            false => LEADERLESS.checked_sub(silent).unwrap_or(LEADERLESS).max(PAUSE),
        };
        tokio::select! {
            () = shared.stop.cancelled() => return,
            () = tokio::time::sleep(pause), if is_needed => {}
            () = shared.rounds.round_or(tokio::time::sleep(pause)), if !is_needed => {}
        }
        if !needs_peer(&shared) {
            clock_refused_by.clear();
            shared.contact.skewed_peers.lock().clear();
            continue;
        }
        let candidates = candidates(&shared, &refused_by);
        let Some(peer) = candidates.get(next_peer % candidates.len().max(1)).copied() else {
            continue;
        };
        let vouches = is_replica(&shared, &peer);
        let time_limit = if shared.running().is_some() || !vouches {
            SHORT_STREAM_TIME
        } else {
            STREAM_TIME
        };
        tokio::select! {
            () = shared.stop.cancelled() => return,
            ended = tokio::time::timeout(time_limit, follow(&shared, peer)) => match ended {
                Ok(Err(reason)) => {
                    tracing::debug!(peer = %peer.short(), %reason, "failed to stream the membership view from a peer");
                    if reason.refusal() == Some(Refusal::ClockSkew) {
                        clock_refused_by.insert(peer);
                    } else {
                        clock_refused_by.remove(&peer);
                    }
                    // An earlier refusal stands if the peer is merely unreachable this time.
                    if let Some(refusal @ (Refusal::Expelled | Refusal::Left)) = reason.refusal() {
                        refused_by.insert(peer, refusal);
                        refused_since.get_or_insert_with(Instant::now);
                    }
                    next_peer = next_peer.wrapping_add(1);
                }
                Ok(Ok(())) if !needs_peer(&shared) => {
                    refused_by.clear();
                    refused_since = None;
                    clock_refused_by.clear();
                }
                // The peer is dead, or its view is not current.
                Ok(Ok(())) => next_peer = next_peer.wrapping_add(1),
                // The stream lasted until the time limit, so this peer accepts this member. That only counts from a
                // replica: a peer without one may not have learned that both were removed.
                Err(_) => {
                    if vouches {
                        refused_by.remove(&peer);
                        refused_since = None;
                        clock_refused_by.remove(&peer);
                    }
                    next_peer = next_peer.wrapping_add(1);
                }
            },
        }
        shared.contact.skewed_peers.lock().clone_from(&clock_refused_by);
        // Behind NAT, a member that its relay refuses reaches nobody else.
        let is_cut_off = !clock_refused_by.is_empty() && shared.mesh.links().is_empty();
        if (is_cut_off || clock_refused_by.len() * 2 > trusted_peer_count(&shared.trust.membership_view(), shared.me))
            && warned.is_none_or(|at| at.elapsed() > WARN_AGAIN)
        {
            warned = Some(Instant::now());
            tracing::error!(
                peers = clock_refused_by.len(),
                "most members in reach refuse this member because of clock skew: correct the clocks, for example with NTP"
            );
        }
        shared.contact.set_refused(refused_since.is_some());
        if let Some(refusal) = refused_by.values().next()
            && (refused_since.is_some_and(|since| since.elapsed() > REFUSED)
                || has_enough_refusals(&shared.trust.membership_view(), shared.me, &refused_by))
        {
            let departure = match refusal {
                Refusal::Left => Departure::Left,
                _ => Departure::Expelled,
            };
            shared.record_departure(departure).await;
        }
    }
}

/// Error streaming the membership view from a peer.
#[derive(Debug, thiserror::Error)]
enum FollowError {
    /// The RPC failed.
    #[error(transparent)]
    Rpc(#[from] RpcError),
    /// The peer sent no valid membership view.
    #[error("{0}")]
    InvalidResponse(String),
}

impl FollowError {
    fn refusal(&self) -> Option<Refusal> {
        match self {
            FollowError::Rpc(RpcError::Unreachable { refusal, .. }) => *refusal,
            _ => None,
        }
    }
}

fn needs_peer(shared: &Shared) -> bool {
    shared.running().is_none() || shared.leaderless_for(LEADERLESS)
}

/// Returns the number of other members whose view may be followed.
fn trusted_peer_count(membership: &MembershipView, me: MemberId) -> usize {
    let members = membership.members().into_iter();
    members
        .filter(|id| *id != me && membership.state().is_trusted(id))
        .count()
}

/// Returns true if enough peers have refused this member. One refusal is not enough while there are other members to
/// ask; refusals from a majority of the voters are.
fn has_enough_refusals(membership: &MembershipView, me: MemberId, refused_by: &BTreeMap<MemberId, Refusal>) -> bool {
    let others = trusted_peer_count(membership, me);
    let voters = membership.config().voters.iter().filter(|voter| **voter != me);
    let (refused, asked) = voters.fold((0, 0), |(refused, asked), voter| {
        (refused + usize::from(refused_by.contains_key(voter)), asked + 1)
    });
    refused_by.len() * 2 >= others || refused * 2 > asked
}

/// Returns true if a peer gossips that it has a replica.
fn is_replica(shared: &Shared, peer: &MemberId) -> bool {
    let peer_states = shared.gossip.peer_states();
    let peer_states = peer_states.borrow();
    peer_states
        .get(peer)
        .is_some_and(|peer_state| peer_state.heartbeat.replica)
}

/// Returns whether gossip shows `peer` alive and leading.
pub(super) fn leads(peer_states: &PeerStates, peer: &MemberId) -> bool {
    let peer_state = peer_states.get(peer);
    peer_state.is_some_and(|peer_state| peer_state.liveness.is_alive() && peer_state.heartbeat.leader == Some(*peer))
}

/// Returns whether the view of `peer` can be expected to advance: it follows a live leader, and has its blocks. A replica
/// keeps naming its last leader after it has lost contact, so that alone proves nothing.
fn is_current(peer_states: &PeerStates, peer: &MemberId) -> bool {
    let heartbeat = |id| peer_states.get(id).map(|peer_state| &peer_state.heartbeat);
    heartbeat(peer).is_some_and(|own| {
        let leader = own.leader.as_ref().filter(|leader| leads(peer_states, leader));
        leader
            .and_then(heartbeat)
            .is_some_and(|leader| own.height >= leader.height)
    })
}

/// A trusted peer as a source of the membership view, in order of preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    CurrentReplica,
    /// A live replica without a leader, or behind it.
    StaleReplica,
    /// Alive and without a replica.
    Worker,
    /// Not alive in gossip. So are all peers that refuse this member.
    Silent,
    /// It has refused this member's key.
    Refusing,
}

/// Returns the peers to stream from, the best first.
fn candidates(shared: &Shared, refused_by: &BTreeMap<MemberId, Refusal>) -> Vec<MemberId> {
    let membership = shared.trust.membership_view();
    let replicas = membership.replicas();
    let peer_states = shared.gossip.peer_states().borrow().clone();
    let source = |id: &MemberId| match peer_states.get(id).filter(|peer_state| peer_state.liveness.is_alive()) {
        _ if refused_by.contains_key(id) => Source::Refusing,
        None => Source::Silent,
        Some(_) if is_current(&peer_states, id) => Source::CurrentReplica,
        Some(peer_state) if peer_state.heartbeat.replica || replicas.contains(id) => Source::StaleReplica,
        Some(_) => Source::Worker,
    };
    let members = membership.members().into_iter();
    // A view is not verified, so it is never taken from a node or a witness.
    let trusted = members.filter(|id| *id != shared.me && membership.state().is_trusted(id));
    let is_lost = shared.running().is_some() && shared.leaderless_for(LOST);
    choose(trusted.map(|id| (source(&id), id)).collect(), is_lost)
}

/// Selects and orders the sources. Workers are the last resort, because they could follow each other in a cycle.
fn choose(mut sources: Vec<(Source, MemberId)>, is_lost: bool) -> Vec<MemberId> {
    sources.sort();
    match sources.first().filter(|_| !is_lost) {
        Some((Source::CurrentReplica, _)) => sources.retain(|(source, _)| *source == Source::CurrentReplica),
        // Members that were expelled together see only each other as alive, so the silent ones are asked too.
        Some((Source::StaleReplica, _)) => sources.retain(|(source, _)| *source != Source::Worker),
        _ => {}
    }
    sources.into_iter().map(|(_, id)| id).collect()
}

async fn follow(shared: &Arc<Shared>, peer: MemberId) -> Result<(), FollowError> {
    let version = shared.trust.membership_view().version();
    let mut client = shared.rpc.peer(peer);
    let request = pb::KnownRequest {
        epoch: version.epoch,
        version: version.index,
    };
    let mut updates = call(peer, Duration::from_secs(2), client.known(request)).await?;
    let answer = |text: &str| FollowError::InvalidResponse(text.to_owned());
    // The short time limit already applies to other streams.
    let may_last = shared.running().is_none() && is_replica(shared, &peer);
    let mut current_at = Instant::now();
    loop {
        tokio::select! {
            update = updates.next() => {
                let update = update.ok_or_else(|| answer("the peer ended the stream"))?;
                let update = update.map_err(|status| from_status(peer, &status))?;
                let envelope = update.known.ok_or_else(|| answer("the update has no membership view"))?;
                let membership: MembershipView = open("membership view", &envelope).map_err(|error| answer(&error.to_string()))?;
                shared.trust.accept(Arc::new(membership));
            }
            () = shared.rounds.round_or(shared.tick(2 * PAUSE)) => {
                if !may_last || is_current(&shared.gossip.peer_states().borrow(), &peer) {
                    current_at = Instant::now();
                }
                if !needs_peer(shared) || shared.is_dead(&peer) || current_at.elapsed() > SHORT_STREAM_TIME {
                    return Ok(());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::view::Liveness;

    use super::*;
    use crate::gossip::{HeartbeatPayload, PeerState};

    fn id(n: u8) -> MemberId {
        MemberId([n; 32])
    }

    #[test]
    fn replica_is_current_only_with_the_blocks_of_a_live_leader() {
        let (alive, dead) = (Liveness::Alive { since_ms: 0 }, Liveness::Dead { since_ms: 0 });
        let peers = [
            (1, alive, Some(1), 9, true),
            (2, alive, Some(1), 9, true),
            (3, alive, Some(1), 8, false),
            (4, alive, None, 9, false),
            (5, dead, Some(5), 9, false),
            (6, alive, Some(5), 9, false),
            (7, alive, Some(2), 9, false),
        ];
        let state = |(n, liveness, leader, height, _): (u8, _, Option<u8>, _, bool)| {
            let heartbeat = HeartbeatPayload {
                leader: leader.map(id),
                height,
                ..Default::default()
            };
            let peer_state = PeerState {
                liveness,
                heartbeat_ms: 0,
                announcement: Default::default(),
                heartbeat,
            };
            (id(n), peer_state)
        };
        let states: PeerStates = Arc::new(peers.map(state).into());
        for (n, .., expected) in peers {
            assert_eq!(is_current(&states, &id(n)), expected, "member {n}");
        }
    }

    #[test]
    fn silent_members_are_asked_unless_a_replica_is_current() {
        use Source::*;
        let all = [CurrentReplica, StaleReplica, Worker, Silent, Refusing];
        let chosen = |from: usize, is_lost| -> Vec<u8> {
            let sources = all.into_iter().zip((0..).map(id)).skip(from).collect();
            choose(sources, is_lost).iter().map(|id| id.0[0]).collect()
        };
        assert_eq!(chosen(0, false), [0]);
        assert_eq!(chosen(1, false), [1, 3, 4]);
        assert_eq!(chosen(2, false), [2, 3, 4]);
        assert_eq!(chosen(0, true), [0, 1, 2, 3, 4]);
    }
}
