//! The role planner: decides the next role change from the leader's view of the cluster.
//!
//! [`plan`] is pure and total: the same view gives the same decisions, and it may be called at any time. It starts at
//! most one transition, and none while one is in flight. Safety takes priority over the formation:
//!
//! - A voter change starts only if the live members are a majority of both the old and the new set, and the new set has
//!   a live member that is not a witness.
//! - The number of voters never shrinks because a voter died: without a spare, the dead voter stays in the
//!   configuration.
//! - An even number of voters is only transient: from an odd number, a voter is added only if a second one is available
//!   too.
//! - Raft's configuration is authoritative. If the recorded roles differ from it, they are corrected first.

mod links;
mod standbys;
mod voters;
mod zones;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::command::Hold;
use crate::formation::Spread;
use crate::id::MemberId;
use crate::links::Links;
use crate::policy::{Policy, Target};
use crate::role::Role;
use crate::transition::{Phase, Step, TransitionSpec};
use crate::view::{MemberView, View, is_majority};

/// An action for the leader to take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Transfer leadership. Takes priority over everything else, so it is always the only decision.
    TransferLeadership {
        /// A live, caught-up voter.
        to: MemberId,
        /// Human-readable reason.
        reason: String,
    },
    /// Propose `BeginTransition` with this spec.
    Begin(TransitionSpec),
    /// Leave a joint consensus that no transition requested: change the voters to the incoming set, and keep the
    /// removed voters as learners.
    FinishJoint {
        /// The incoming voters.
        voters: BTreeSet<MemberId>,
    },
    /// Remove a key that is not admitted from Raft's voters and learners. Appends no block, because the key has no
    /// recorded role.
    Forget {
        /// The key.
        member: MemberId,
        /// Human-readable reason.
        reason: String,
    },
}

/// Returns the next decisions. Currently at most one; the list leaves room for independent decisions.
pub fn plan(view: &View, links: &Links, policy: &Policy) -> Vec<Decision> {
    Planner::new(view, links, policy).decide().into_iter().collect()
}

/// Returns the step that aborts the in-flight transition, if a more urgent change should preempt it.
///
/// Call this before [`crate::transition::next_step`]. Replacing a dead voter must not wait for a slow learner, or for a
/// demotion that the voter's death made unsafe. A promotion is also aborted if an operator puts a conflicting hold on
/// the member. A transition is only aborted before Raft has begun to change the voters.
pub fn preempt(view: &View, links: &Links, policy: &Policy) -> Option<Step> {
    let spec = &view
        .in_flight
        .as_ref()
        .filter(|transition| transition.phase < Phase::Committed)?
        .spec;
    let demotes = spec.to < spec.from;
    if view.raft.is_joint() || demotes != view.raft.voters.contains(&spec.member) {
        return None;
    }
    let planner = Planner::new(view, links, policy);
    if demotes {
        let after = spec.target_voters(&view.raft.voters);
        // An earlier leader may have proposed this for other voters. A witness never leads, so nobody would be left to.
        if after
            .iter()
            .all(|id| view.members.get(id).is_none_or(|member| member.witness))
        {
            return Some(Step::Abort {
                reason: "only a witness would be left to vote".to_owned(),
                undo: None,
            });
        }
        if !planner.has_quorum() || planner.is_safe(&after) {
            return None;
        }
        // The demotion would wait for the dead voters to return, and block their replacement meanwhile.
        let urgent = planner.replace_failed().filter(|urgent| urgent.replaces.is_some())?;
        return Some(Step::Abort {
            reason: format!("more urgent: {}", urgent.reason),
            undo: None,
        });
    }
    let give_up = |reason: String| {
        Some(Step::Abort {
            reason,
            undo: spec.undo(&view.raft),
        })
    };
    let member = view.members.get(&spec.member)?;
    if !member.may_be(spec.to) {
        return give_up("an operator holds the member back".to_owned());
    }
    if !member.storage_ok {
        return give_up("the member cannot write its log".to_owned());
    }
    if !planner.has_quorum() {
        return None;
    }
    let urgent = planner.replace_failed().filter(|urgent| urgent.replaces.is_some())?;
    let ready = |id: &MemberId| {
        view.members
            .get(id)
            .is_some_and(|member| planner.live.contains(id) && planner.is_caught_up(member))
    };
    if urgent.member == spec.member {
        // The same learner has to catch up in either case.
        return None;
    }
    let already = spec.replaces.is_some_and(|replaced| view.is_failed(&replaced, policy));
    let better = (ready(&urgent.member) && !ready(&spec.member)) || !planner.live.contains(&spec.member);
    if already && !better {
        return None;
    }
    give_up(format!("more urgent: {}", urgent.reason))
}

struct Planner<'a> {
    view: &'a View,
    links: &'a Links,
    policy: &'a Policy,
    live: BTreeSet<MemberId>,
    target: Target,
}

impl<'a> Planner<'a> {
    fn new(view: &'a View, links: &'a Links, policy: &'a Policy) -> Self {
        let target = view.formation.resolve(view.eligible());
        Self {
            view,
            links,
            policy,
            live: view.live(),
            target,
        }
    }

    fn decide(&self) -> Option<Decision> {
        if !self.has_quorum() {
            // Without a quorum nothing can be committed.
            return None;
        }
        if let Some(decision) = self.hand_over() {
            return Some(decision);
        }
        #[cfg(feature = "mutations")]
        let one_only = !sim_mutation::is("promote-two");
        #[cfg(not(feature = "mutations"))]
        let one_only = true;
        if self.view.in_flight.is_some() && one_only {
            return None;
        }
        if self.view.raft.is_joint() {
            return Some(Decision::FinishJoint {
                voters: self.view.raft.voters.clone(),
            });
        }
        if let Some(decision) = self.forget() {
            return Some(decision);
        }
        let spec = self
            .record()
            .or_else(|| self.replace_failed())
            .or_else(|| self.move_out_unwanted())
            .or_else(|| self.add_missing())
            .or_else(|| self.remove_surplus())
            .or_else(|| self.seat_pinned())
            .or_else(|| self.vacate_standbys())
            .or_else(|| self.fill_standbys())
            .or_else(|| self.spread_zones())
            .or_else(|| self.improve_links())?;
        Some(Decision::Begin(spec))
    }

    fn has_quorum(&self) -> bool {
        let outgoing = self.view.raft.outgoing.as_ref();
        is_majority(&self.view.raft.voters, &self.live) && outgoing.is_none_or(|voters| is_majority(voters, &self.live))
    }

    // ---- Leadership ----

    /// Transfers leadership to another voter if the leader is about to lose its vote or cannot serve as leader.
    fn hand_over(&self) -> Option<Decision> {
        let leader = &self.view.leader;
        let reason = match self.view.members.get(leader) {
            None => "the leader is not admitted".to_owned(),
            Some(me) if me.hold == Some(Hold::Drained) => "the leader is drained".to_owned(),
            Some(me) if !me.storage_ok => "the leader cannot write its log".to_owned(),
            Some(me) if me.witness => "a witness does not lead".to_owned(),
            Some(me) if !me.may_be(Role::Voter) => "the leader is demoted".to_owned(),
            Some(_) if self.is_leaving(leader) => "the leader is being replaced".to_owned(),
            Some(_) => return None,
        };
        let raft = &self.view.raft;
        let to = raft
            .voters
            .iter()
            .filter(|id| *id != leader && self.live.contains(id) && !self.is_leaving(id))
            .filter(|id| raft.outgoing.as_ref().is_none_or(|outgoing| outgoing.contains(id)))
            .filter_map(|id| Some((id, self.view.members.get(id)?)))
            .filter(|(_, member)| member.storage_ok && member.may_be(Role::Voter) && self.is_caught_up(member))
            .min_by_key(|(id, member)| {
                (
                    !member.replica_ready,
                    !is_pinned_voter(member),
                    self.link_cost_ms(id, Some(leader)),
                    member.lag,
                    **id,
                )
            })?;
        Some(Decision::TransferLeadership { to: *to.0, reason })
    }

    /// Returns true if the in-flight transition removes this member's vote.
    fn is_leaving(&self, id: &MemberId) -> bool {
        self.view
            .in_flight
            .as_ref()
            .filter(|transition| transition.phase < Phase::Committed)
            .is_some_and(|transition| {
                let spec = &transition.spec;
                spec.replaces == Some(*id) || (spec.member == *id && spec.from.votes() && !spec.to.votes())
            })
    }

    // ---- Reconciling the recorded roles with Raft's configuration ----

    fn forget(&self) -> Option<Decision> {
        let raft = &self.view.raft;
        let stray = raft
            .members()
            .into_iter()
            .find(|id| !self.view.members.contains_key(id) && *id != self.view.leader)?;
        let mut voters = raft.voters.clone();
        if voters.remove(&stray) && !self.is_safe(&voters) {
            return None;
        }
        Some(Decision::Forget {
            member: stray,
            reason: "in Raft's configuration without being admitted".to_owned(),
        })
    }

    /// Returns a transition that records a role change which Raft has applied but the chain lacks. Gained votes come
    /// first, because the chain must have a voter at all times.
    fn record(&self) -> Option<TransitionSpec> {
        let differing = self.view.members.iter().filter_map(|(id, member)| {
            let to = self.raft_role(id, member);
            (to != member.role && !(to.votes() && member.role.votes())).then_some((id, member.role, to))
        });
        let (id, from, to) = differing.min_by_key(|(id, _, to)| (!to.votes(), **id))?;
        let reason = "recorded: Raft's configuration already says so".to_owned();
        Some(TransitionSpec {
            member: *id,
            from,
            to,
            replaces: None,
            reason,
        })
    }

    fn raft_role(&self, id: &MemberId, member: &MemberView) -> Role {
        if self.view.raft.voters.contains(id) {
            member.voting_role()
        } else if self.view.raft.learners.contains(id) {
            Role::Standby
        } else {
            Role::Worker
        }
    }

    // ---- Helpers ----

    /// Returns the admitted voters of Raft's configuration.
    fn voters(&self) -> impl Iterator<Item = (&'a MemberId, &'a MemberView)> {
        let view = self.view;
        view.raft.voters.iter().filter_map(|id| view.members.get_key_value(id))
    }

    fn standbys(&self) -> impl Iterator<Item = (&'a MemberId, &'a MemberView)> {
        let view = self.view;
        view.raft
            .learners
            .iter()
            .filter_map(|id| view.members.get_key_value(id))
    }

    /// Returns the non-voting members that may take `role`.
    fn spares(&self, role: Role) -> impl Iterator<Item = (&'a MemberId, &'a MemberView)> {
        let view = self.view;
        view.members
            .iter()
            .filter(move |(id, member)| !view.raft.votes(id) && member.may_be(role))
    }

    /// Returns the spares that can take `role` now, best first. The order of preference is: ready standbys (if the
    /// change is urgent), members promoted by an operator, standbys, the zone with the fewest voters (not counting
    /// `leaving`), the cheapest links to the voters, caught up, longest alive, then id.
    fn candidates(
        &self,
        role: Role,
        cooldown: CooldownMode,
        leaving: Option<&MemberId>,
    ) -> Vec<(MemberId, &'a MemberView)> {
        let mut zones = self.zone_counts(leaving);
        if role == Role::Standby {
            for (_, member) in self.standbys() {
                *zones.entry(member.zone.as_str()).or_insert(0) += 1;
            }
        }
        let by_zone = self.view.formation.spread == Spread::Zone;
        let mut fit: Vec<_> = self
            .spares(role)
            .filter(|(id, _)| role != Role::Standby || !self.view.raft.learners.contains(id))
            .filter(|(_, member)| member.storage_ok)
            .filter(|(_, member)| {
                member
                    .liveness
                    .alive_for_ms(self.view.now_ms)
                    .is_some_and(|ms| ms >= self.policy.stabilise_ms)
            })
            .filter(|(_, member)| cooldown == CooldownMode::Ignored || !self.is_cooling(member))
            .map(|(id, member)| (*id, member))
            .collect();
        fit.sort_by_cached_key(|(id, member)| {
            let ready = member.role == Role::Standby && self.is_caught_up(member);
            (
                // For an urgent replacement, prefer a member that can take over immediately.
                cooldown == CooldownMode::Ignored && !ready,
                !(is_pinned_voter(member) || (role == Role::Standby && member.hold.is_some())),
                member.role != Role::Standby,
                self.is_cooling(member),
                if by_zone {
                    zones.get(member.zone.as_str()).copied().unwrap_or(0)
                } else {
                    0
                },
                self.link_cost_ms(id, leaving),
                !self.is_caught_up(member),
                Reverse(member.liveness.alive_for_ms(self.view.now_ms)),
                *id,
            )
        });
        fit
    }

    /// Returns true if the live members are a quorum of `after`. The caller has already checked that they are a quorum
    /// of the current voters, and so can commit the change.
    fn is_safe(&self, after: &BTreeSet<MemberId>) -> bool {
        #[cfg(feature = "mutations")]
        if sim_mutation::is("unsafe-removal") {
            return true;
        }
        // A witness serves no API and cannot provide the cluster's keys, so at least one live full voter must remain.
        let holds_data = |id: &MemberId| {
            let member = self.view.members.get(id);
            self.live.contains(id) && member.is_some_and(|member| !member.witness && member.storage_ok)
        };
        is_majority(after, &self.live) && after.iter().any(holds_data)
    }

    /// Returns true if all votes are filled, and no voter has failed or changed its role lately.
    fn are_voters_quiet(&self) -> bool {
        self.view.raft.voters.len() == self.target.votes()
            && self
                .voters()
                .all(|(id, member)| *id == self.view.leader || self.is_quiet(member))
    }

    fn is_quiet(&self, member: &MemberView) -> bool {
        let alive_ms = member.liveness.alive_for_ms(self.view.now_ms);
        alive_ms.is_some_and(|ms| ms >= self.policy.zone_quiet_ms) && !self.is_cooling(member)
    }

    fn is_cooling(&self, member: &MemberView) -> bool {
        member.cooling_until_ms > self.view.now_ms
    }

    fn is_caught_up(&self, member: &MemberView) -> bool {
        member.lag.is_some_and(|lag| lag <= self.policy.lag_entries_max)
    }
}

/// Selects whether members in cooldown are excluded from promotion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CooldownMode {
    Respected,
    Ignored,
}

fn is_pinned_voter(member: &MemberView) -> bool {
    matches!(member.hold, Some(Hold::Pinned(role)) if role.votes())
}

#[cfg(test)]
mod tests;
