//! The planner's input: the replicated state, Raft's configuration and gossip liveness in one value.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::command::Hold;
use crate::formation::Formation;
use crate::id::MemberId;
use crate::policy::{Eligible, Policy};
use crate::role::Role;
use crate::state::MeshState;
use crate::transition::Transition;

/// The failure detector's state for a member. `since_ms` is the start of that state, on the clock of [`View::now_ms`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Liveness {
    /// A recent heartbeat was received.
    Alive {
        /// Start of the uninterrupted period.
        since_ms: u64,
    },
    /// The heartbeat is overdue.
    Suspect {
        /// Start of this state.
        since_ms: u64,
    },
    /// Considered dead or unreachable.
    Dead {
        /// Start of this state.
        since_ms: u64,
    },
    /// This leader has never received a heartbeat from the member.
    #[default]
    Unknown,
}

impl Liveness {
    /// Returns true if the member is alive.
    pub const fn is_alive(self) -> bool {
        matches!(self, Liveness::Alive { .. })
    }

    /// Returns the time for which the member has been continuously alive.
    pub const fn alive_for_ms(self, now_ms: u64) -> Option<u64> {
        match self {
            Liveness::Alive { since_ms } => Some(now_ms.saturating_sub(since_ms)),
            _ => None,
        }
    }
}

/// The leader's observation of one member, from gossip and Raft metrics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Observation {
    /// State in the failure detector.
    pub liveness: Liveness,
    /// Failure domain; empty if not set. All members without one count as one zone.
    pub zone: String,
    /// Replication lag in entries. `None` for a member without a replica, and for a learner that has never acknowledged
    /// an entry: with a short log it would look caught up without ever having been reached.
    pub lag: Option<u64>,
    /// True if the member's replica is serving, and not starting or restoring a snapshot.
    pub replica_ready: bool,
    /// True if the member can write its log; false if its disk is full or has failed.
    pub storage_ok: bool,
    /// The member's software version.
    pub version: String,
}

/// The planner's view of one admitted member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// Role in the replicated state.
    pub role: Role,
    /// True if the member may only be a witness.
    pub witness: bool,
    /// The operator's hold, if any.
    pub hold: Option<Hold>,
    /// End of the cooldown, on the clock of [`View::now_ms`]. Until then the member is promoted only if necessary.
    pub cooling_until_ms: u64,
    /// State in the failure detector.
    pub liveness: Liveness,
    /// Failure domain; empty if not set.
    pub zone: String,
    /// Replication lag in entries, if the member is a replica that has responded.
    pub lag: Option<u64>,
    /// True if the member's replica is serving.
    pub replica_ready: bool,
    /// True if the member can write its log.
    pub storage_ok: bool,
    /// The member's software version.
    pub version: String,
}

impl MemberView {
    /// Returns true if the member's class and hold allow `role`.
    pub fn may_be(&self, role: Role) -> bool {
        let kind = match role {
            Role::Worker => true,
            Role::Standby | Role::Voter => !self.witness,
            Role::Witness => self.witness,
        };
        kind && match self.hold {
            None | Some(Hold::Pinned(Role::Voter | Role::Witness)) => true,
            Some(Hold::Pinned(Role::Standby)) => !role.votes(),
            Some(Hold::Drained | Hold::Pinned(Role::Worker)) => role == Role::Worker,
        }
    }

    /// Returns the role that this member has when it votes.
    pub const fn voting_role(&self) -> Role {
        if self.witness { Role::Witness } else { Role::Voter }
    }
}

/// Raft's membership configuration, which is authoritative for roles.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RaftView {
    /// The voters. During joint consensus, the incoming voters.
    pub voters: BTreeSet<MemberId>,
    /// During joint consensus, the outgoing voters.
    pub outgoing: Option<BTreeSet<MemberId>>,
    /// Members that receive the log and do not vote in either configuration.
    pub learners: BTreeSet<MemberId>,
}

impl RaftView {
    /// Builds the view from Raft's list of voter sets (the last is the incoming one) and all of its nodes.
    pub fn new(mut configs: Vec<BTreeSet<MemberId>>, nodes: impl IntoIterator<Item = MemberId>) -> Self {
        let learners = nodes
            .into_iter()
            .filter(|id| !configs.iter().any(|voters| voters.contains(id)))
            .collect();
        let voters = configs.pop().unwrap_or_default();
        let outgoing = configs.into_iter().reduce(|mut all, more| {
            all.extend(more);
            all
        });
        Self {
            voters,
            outgoing,
            learners,
        }
    }

    /// Returns true during joint consensus.
    pub fn is_joint(&self) -> bool {
        self.outgoing.is_some()
    }

    /// Returns true if the member is an incoming or outgoing voter.
    pub fn votes(&self, id: &MemberId) -> bool {
        self.voters.contains(id) || self.outgoing.as_ref().is_some_and(|voters| voters.contains(id))
    }

    /// Returns true if the member is a voter or a learner.
    pub fn contains(&self, id: &MemberId) -> bool {
        self.votes(id) || self.learners.contains(id)
    }

    /// Returns all voters and learners.
    pub fn members(&self) -> BTreeSet<MemberId> {
        self.voters
            .iter()
            .chain(self.outgoing.iter().flatten())
            .chain(&self.learners)
            .copied()
            .collect()
    }
}

/// Returns true if `live` contains a majority of `voters`. False if there are no voters.
pub fn is_majority(voters: &BTreeSet<MemberId>, live: &BTreeSet<MemberId>) -> bool {
    !voters.is_empty() && voters.intersection(live).count() > voters.len() / 2
}

/// Tracks cooldowns on the leader's monotonic clock. Once observed, a cooldown ends after the time that remained then,
/// even if the wall clock is set back.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CooldownTracker {
    /// End of each member's cooldown: in the replicated state, and on the monotonic clock.
    ends: BTreeMap<MemberId, (u64, u64)>,
}

impl CooldownTracker {
    /// Corrects the cooldowns of a view that was just built from `state`.
    pub fn apply(&mut self, view: &mut View, state: &MeshState) {
        self.ends.retain(|id, _| view.members.contains_key(id));
        for (id, member) in &mut view.members {
            let until = state.cooling_until_ms(id);
            let (known, ends) = *self.ends.entry(*id).or_insert((until, member.cooling_until_ms));
            if known != until {
                self.ends.insert(*id, (until, member.cooling_until_ms));
            } else if ends <= view.now_ms {
                member.cooling_until_ms = 0;
            } else {
                member.cooling_until_ms = member.cooling_until_ms.min(ends);
            }
        }
    }
}

/// The complete input of the planner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// Current time in milliseconds, on any monotonic clock. All other times in the view use the same clock.
    pub now_ms: u64,
    /// The leader, which runs the planner.
    pub leader: MemberId,
    /// All admitted members.
    pub members: BTreeMap<MemberId, MemberView>,
    /// Raft's configuration.
    pub raft: RaftView,
    /// The transition in flight.
    pub in_flight: Option<Transition>,
    /// The target formation.
    pub formation: Formation,
}

impl View {
    /// Combines the replicated state with the leader's observations.
    ///
    /// `now_ms` is the leader's monotonic time and `unix_ms` its wall clock. Cooldowns are stored in wall-clock time,
    /// so the remaining time is capped at the cooldown's full length in case the clock jumped. See also
    /// [`CooldownTracker`].
    pub fn new(
        state: &MeshState,
        leader: MemberId,
        raft: RaftView,
        now_ms: u64,
        unix_ms: u64,
        mut observe: impl FnMut(&MemberId) -> Observation,
    ) -> Self {
        let members = state
            .members()
            .map(|(id, member)| {
                let seen = observe(&id);
                let left_ms = state.cooling_until_ms(&id).saturating_sub(unix_ms);
                let left_ms = left_ms.min(state.cooldown_ms(&id));
                let view = MemberView {
                    role: member.role,
                    witness: member.witness,
                    hold: state.hold(&id),
                    cooling_until_ms: if left_ms == 0 {
                        0
                    } else {
                        now_ms.saturating_add(left_ms)
                    },
                    liveness: seen.liveness,
                    zone: seen.zone,
                    lag: seen.lag,
                    replica_ready: seen.replica_ready,
                    storage_ok: seen.storage_ok,
                    version: seen.version,
                };
                (id, view)
            })
            .collect();
        Self {
            now_ms,
            leader,
            members,
            raft,
            in_flight: state.in_flight().cloned(),
            formation: state.formation(),
        }
    }

    /// Returns the live members. The leader is always included.
    pub fn live(&self) -> BTreeSet<MemberId> {
        let alive = self
            .members
            .iter()
            .filter(|(_, member)| member.liveness.is_alive())
            .map(|(id, _)| *id);
        alive.chain([self.leader]).collect()
    }

    /// Returns true if the member has been dead long enough to be replaced, or cannot write its log.
    pub fn is_failed(&self, id: &MemberId, policy: &Policy) -> bool {
        let Some(member) = self.members.get(id) else {
            return true;
        };
        let dead = match member.liveness {
            Liveness::Dead { since_ms } if *id != self.leader => {
                self.now_ms.saturating_sub(since_ms) >= policy.dead_after_ms
            }
            _ => false,
        };
        dead || !member.storage_ok
    }

    /// Counts the members that may hold a replica.
    pub fn eligible(&self) -> Eligible {
        let count = |role: Role| self.members.values().filter(|member| member.may_be(role)).count();
        Eligible {
            voters: count(Role::Voter),
            replicas: count(Role::Standby),
            witnesses: count(Role::Witness),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_clock_step_back_does_not_extend_a_cooldown() {
        let id = MemberId([1; 32]);
        let member = |cooling_until_ms| MemberView {
            role: Role::Worker,
            witness: false,
            hold: None,
            cooling_until_ms,
            liveness: Liveness::Unknown,
            zone: String::new(),
            lag: None,
            replica_ready: true,
            storage_ok: true,
            version: String::new(),
        };
        let view = |now_ms, cooling_until_ms| View {
            now_ms,
            leader: id,
            members: BTreeMap::from([(id, member(cooling_until_ms))]),
            raft: RaftView::default(),
            in_flight: None,
            formation: Formation::default(),
        };
        let state = MeshState::default();
        let mut cooling = CooldownTracker::default();
        let mut held = |now_ms, until_ms| {
            let mut view = view(now_ms, until_ms);
            cooling.apply(&mut view, &state);
            view.members[&id].cooling_until_ms
        };
        assert_eq!(held(1_000, 11_000), 11_000);
        // The wall clock jumped back, which would restart the whole cooldown.
        assert_eq!(held(6_000, 16_000), 11_000);
        assert_eq!(held(11_000, 21_000), 0);
    }
}
