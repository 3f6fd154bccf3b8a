//! Cluster status as seen by one member, in the stable JSON form that scripts rely on.

use revoada_core::format::{self, Levels};
use revoada_core::view::Liveness;
use revoada_core::{ClusterId, Hash32, MemberId, Role};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

use super::Member;
use crate::raft::state_snapshot::StateHash;

/// The cluster as this member sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Cluster id.
    pub cluster_id: ClusterId,
    /// Recovery epoch.
    pub epoch: u64,
    /// Highest known Raft term.
    pub term: u64,
    /// Leader, if one is known.
    pub leader: Option<MemberId>,
    /// True if writes can be committed.
    pub quorum: bool,
    /// The target formation.
    pub formation: FormationStatus,
    /// All admitted members, this one first, then by name.
    pub members: Vec<MemberStatus>,
    /// The in-flight role transition, if any.
    pub transitions: Vec<TransitionStatus>,
    /// Status of the chain.
    pub chain: ChainStatus,
    /// The cluster's format level.
    #[serde(default = "first_level")]
    pub format_level: u32,
}

fn first_level() -> u32 {
    format::FIRST
}

/// The formation, resolved for the current members.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FormationStatus {
    /// Target number of votes.
    pub voters: usize,
    /// Target number of standbys.
    pub standbys: usize,
}

/// Status of one member.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// The member's id.
    pub id: MemberId,
    /// The member's name.
    pub name: String,
    /// True for the member that produced this status.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// Role.
    pub role: Role,
    /// Class.
    #[serde(default)]
    pub class: revoada_core::Class,
    /// `alive`, `suspect` or `dead`.
    pub state: String,
    /// Mesh addresses.
    pub addresses: Vec<SocketAddr>,
    /// Failure domain.
    pub zone: String,
    /// API endpoint.
    pub api: String,
    /// True if that endpoint is ready.
    pub api_ready: bool,
    /// Index of the member's last applied entry.
    pub applied_index: u64,
    /// Entries behind the most advanced member.
    pub lag: u64,
    /// Software version.
    pub version: String,
    /// Git commit of the member's build; empty if unknown.
    #[serde(default)]
    pub commit: String,
    /// Format levels that the member's binary supports.
    #[serde(default)]
    pub format_levels: Levels,
    /// The latest hash of the replica's state.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub state_hash: Option<StateHash>,
    /// The operator's hold, if any: `drained`, `voter`, `standby` or `worker`.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub hold: Option<String>,
}

/// Status of one role transition.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TransitionStatus {
    /// The member.
    pub member: MemberId,
    /// Role before.
    pub from: Role,
    /// Role after.
    pub to: Role,
    /// The current phase.
    pub phase: String,
    /// Human-readable reason.
    pub reason: String,
    /// Start time, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// Status of the chain.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChainStatus {
    /// Number of blocks.
    pub height: u64,
    /// Hash of the last block.
    pub head: Hash32,
    /// Number of sealed blocks.
    pub sealed: u64,
}

/// Statistics of this member's replica, for metrics.
#[derive(Debug, Clone)]
pub struct RaftStats {
    /// Index of the last log entry.
    pub last_log_index: u64,
    /// Index of the last applied entry.
    pub applied_index: u64,
    /// WAL statistics.
    pub log: revoada_log::LogStats,
    /// Elections, and replication with the current replicas.
    pub counters: crate::RaftCounters,
    /// Number of this member's proposals that wait for their commit.
    pub proposals_pending: usize,
    /// Number of this member's proposals that have failed or timed out.
    pub proposals_failed: u64,
}

/// Current Raft state of this member's replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftState {
    /// The replica's recovery epoch.
    pub epoch: u64,
    /// Current term.
    pub term: u64,
    /// True if the replica considers itself the leader of that term.
    pub leads: bool,
    /// Index of the last applied entry.
    pub applied: u64,
}

impl Member {
    /// Returns the replica's Raft state, if this member has a replica.
    pub fn raft_state(&self) -> Option<RaftState> {
        let replica = self.shared.running()?;
        let status = replica.status();
        Some(RaftState {
            epoch: replica.epoch,
            term: status.term,
            leads: status.is_leader,
            applied: status.applied_index(),
        })
    }

    /// Writes a snapshot now and purges the log up to it, regardless of the log's size.
    pub async fn compact_log(&self) -> Result<(), String> {
        let replica = self.shared.running().ok_or("this member has no replica")?;
        replica.compact_log().await
    }

    /// Returns the replica's statistics, if this member has a replica.
    pub fn raft_stats(&self) -> Option<RaftStats> {
        let replica = self.shared.running()?;
        let status = replica.status();
        let replicas = self.membership_view().replicas();
        let mut counters = replica.counters().clone();
        counters.peers.retain(|peer, _| replicas.contains(peer));
        let requests = &self.shared.requests;
        Some(RaftStats {
            counters,
            proposals_pending: super::propose::IN_FLIGHT_MAX - requests.proposals.available_permits(),
            proposals_failed: requests.failed_proposals.load(std::sync::atomic::Ordering::Relaxed),
            last_log_index: status.last_log_index.unwrap_or(0),
            applied_index: status.applied_index(),
            log: replica.log_stats(),
        })
    }

    /// Returns the voters that are not alive or have lost their replica. If disks that take no writes end the quorum,
    /// their voters are included.
    pub fn missing_voters(&self) -> Vec<MemberId> {
        let blocking = self.shared.voters_that_block_writes();
        blocking.unwrap_or_else(|| self.shared.missing_voters().0)
    }

    /// Returns the current status.
    pub fn status(&self) -> Status {
        use revoada_core::consensus::Consensus;
        let shared = &self.shared;
        let membership = shared.trust.membership_view();
        let chain = membership.chain();
        let consensus = self.consensus().status();
        let peer_states = shared.gossip.peer_states().borrow().clone();
        let mine = consensus.applied;
        let furthest = peer_states
            .values()
            .map(|peer_state| peer_state.heartbeat.applied)
            .chain([mine])
            .max()
            .unwrap_or(0);
        let term = peer_states
            .values()
            .map(|peer_state| peer_state.heartbeat.term)
            .chain([consensus.term])
            .max()
            .unwrap_or(0);
        let mut members: Vec<MemberStatus> = chain
            .admitted()
            .iter()
            .map(|(id, admitted)| {
                let peer_state = peer_states.get(id);
                let is_self = *id == shared.me;
                let role = membership.role(id).unwrap_or(Role::Worker);
                let announcement = if is_self {
                    shared.advertised.announcement.borrow().clone()
                } else {
                    peer_state
                        .map(|peer_state| peer_state.announcement.clone())
                        .unwrap_or_default()
                };
                let applied_index = if is_self {
                    mine
                } else {
                    peer_state.map_or(0, |peer_state| peer_state.heartbeat.applied)
                };
                let dead = matches!(
                    peer_state.map(|peer_state| peer_state.liveness),
                    Some(Liveness::Dead { .. })
                );
                let api_ready = if is_self {
                    *shared.advertised.api_ready.borrow()
                } else {
                    !dead && peer_state.is_some_and(|peer_state| peer_state.heartbeat.api_ready)
                };
                MemberStatus {
                    id: *id,
                    name: admitted.name.clone(),
                    is_self,
                    role,
                    state: liveness_name(is_self, peer_state.map(|peer_state| peer_state.liveness)).to_owned(),
                    addresses: announcement.addresses,
                    zone: announcement.zone,
                    api: announcement.api,
                    api_ready,
                    applied_index,
                    lag: if role.is_replica() {
                        furthest.saturating_sub(applied_index)
                    } else {
                        0
                    },
                    version: announcement.version,
                    commit: announcement.commit,
                    format_levels: peer_state
                        .map(|peer_state| peer_state.heartbeat.levels)
                        .unwrap_or_default(),
                    state_hash: peer_state.and_then(|peer_state| peer_state.heartbeat.hashes.last().copied()),
                    hold: membership
                        .state()
                        .hold(id)
                        .filter(|_| !membership.chain().nodes().contains(id))
                        .map(hold_name),
                    class: membership.chain().class(id).unwrap_or_default(),
                }
            })
            .collect();
        members.sort_by(|a, b| (!a.is_self, &a.name).cmp(&(!b.is_self, &b.name)));
        let (leader, quorum) = if shared.running().is_some() && shared.can_serve() {
            (consensus.leader, consensus.quorum)
        } else {
            let leader = shared.leader_hint();
            let is_lost = shared.quorum_lost().is_some();
            (
                leader,
                leader.is_some() && !is_lost && shared.voters_that_block_writes().is_none(),
            )
        };
        Status {
            cluster_id: shared.cluster,
            epoch: membership.version().epoch,
            term,
            leader,
            quorum,
            formation: self.formation_status(),
            members,
            transitions: membership
                .state()
                .in_flight()
                .map(transition_status)
                .into_iter()
                .collect(),
            chain: ChainStatus {
                height: chain.height(),
                head: chain.head(),
                sealed: chain.sealed_count(),
            },
            format_level: membership.state().level(),
        }
    }

    fn formation_status(&self) -> FormationStatus {
        let membership = self.membership_view();
        let target = membership.state().formation().resolve(membership.eligible());
        FormationStatus {
            voters: target.votes(),
            standbys: target.standbys,
        }
    }
}

fn transition_status(transition: &revoada_core::transition::Transition) -> TransitionStatus {
    TransitionStatus {
        member: transition.spec.member,
        from: transition.spec.from,
        to: transition.spec.to,
        phase: transition.phase.to_string(),
        reason: transition.spec.reason.clone(),
        since_ms: transition.since_ms,
    }
}

fn liveness_name(is_self: bool, liveness: Option<Liveness>) -> &'static str {
    match liveness {
        _ if is_self => "alive",
        Some(Liveness::Alive { .. }) => "alive",
        Some(Liveness::Dead { .. }) => "dead",
        _ => "suspect",
    }
}

fn hold_name(hold: revoada_core::command::Hold) -> String {
    match hold {
        revoada_core::command::Hold::Drained => "drained".to_owned(),
        revoada_core::command::Hold::Pinned(role) => role.to_string(),
    }
}
