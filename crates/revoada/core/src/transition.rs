//! The transition state machine: takes one member's role change from decision to commit.
//!
//! The phase is replicated. The steps that Raft has already taken are read from Raft's own configuration, which is
//! authoritative. [`next_step`] is a pure function of both, so steps are idempotent and a new leader resumes where the
//! old one stopped.
//!
//! ```text
//! promotion:  Proposed -> Learning -> CaughtUp -> Joint -> Committed -> Sealed
//! demotion:   Proposed ------------------------> Joint -> Committed -> Sealed
//! to standby: Proposed -> Learning -------------------> Committed -> Sealed
//! ```
//!
//! A transition can be aborted cleanly up to `CaughtUp`, and in `Joint` until Raft enters joint consensus. After that
//! it can only move forward, and Raft itself will finish it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::MemberId;
use crate::policy::Policy;
use crate::role::Role;
use crate::view::RaftView;

/// Phase of a transition. Append-only: the order of the variants is their encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Phase {
    /// Decided, but not started.
    Proposed,
    /// The member is, or is becoming, a learner and receives the log.
    Learning,
    /// The learner has caught up to within a small lag.
    CaughtUp,
    /// The voters are being changed through joint consensus.
    Joint,
    /// Raft committed the new configuration. The role is in effect and recorded in a block.
    Committed,
    /// The block was signed by a seal quorum.
    Sealed,
}

impl Phase {
    /// Returns the name used in status output and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Phase::Proposed => "Proposed",
            Phase::Learning => "Learning",
            Phase::CaughtUp => "CaughtUp",
            Phase::Joint => "Joint",
            Phase::Committed => "Committed",
            Phase::Sealed => "Sealed",
        }
    }
}

impl std::fmt::Display for Phase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A requested role change and its reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransitionSpec {
    /// The member whose role changes.
    pub member: MemberId,
    /// The member's role when the transition was decided.
    pub from: Role,
    /// The member's new role.
    pub to: Role,
    /// A voter that the same joint consensus change removes. It becomes a worker.
    pub replaces: Option<MemberId>,
    /// Human-readable reason.
    pub reason: String,
}

/// A role change in the replicated state. Times are the proposer's wall clock in milliseconds and are for display only.
/// Deadlines use the leader's own clock; see [`PhaseClock`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// Transition id, counted from 1.
    pub id: u64,
    /// The role change.
    pub spec: TransitionSpec,
    /// The current phase.
    pub phase: Phase,
    /// Start time of the transition.
    pub since_ms: u64,
    /// Start time of the current phase.
    pub phase_since_ms: u64,
    /// Height of the block that records the transition, once committed.
    pub block: Option<u64>,
}

/// Time that a transition has spent in its phase, by the current leader's monotonic clock. A new leader starts at zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PhaseClock {
    /// Milliseconds in the current phase.
    pub in_phase_ms: u64,
    /// Milliseconds since the member's replicated log last grew; at most `in_phase_ms`.
    pub since_progress_ms: u64,
}

/// The leader's view of the members involved in a transition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProgressView {
    /// Live members, including the leader.
    pub live: BTreeSet<MemberId>,
    /// Replication lag of the transition's member, in entries. `None` while unknown.
    pub lag: Option<u64>,
}

/// The executor's next action. Every step is idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Add the member to Raft as a learner, without waiting for it to catch up.
    AddLearner(MemberId),
    /// Change the voters to exactly `voters`. Of the removed voters, keep `keep_as_learner` and drop the others. During
    /// joint consensus this step completes the change.
    ChangeVoters {
        /// The complete new voter set.
        voters: BTreeSet<MemberId>,
        /// Removed voters that stay learners.
        keep_as_learner: BTreeSet<MemberId>,
    },
    /// Remove a learner from Raft.
    RemoveLearner(MemberId),
    /// Propose `AdvanceTransition` to this phase.
    Advance(Phase),
    /// Remove the learner `undo`, if any, then propose `AbortTransition`.
    Abort {
        /// Human-readable reason.
        reason: String,
        /// A learner that was added only for this transition.
        undo: Option<MemberId>,
    },
    /// Do nothing until the next change or tick.
    Wait,
}

impl TransitionSpec {
    /// Returns the voters after the transition, given the current voters. Idempotent.
    pub fn target_voters(&self, voters: &BTreeSet<MemberId>) -> BTreeSet<MemberId> {
        let mut target = voters.clone();
        if let Some(replaced) = self.replaces {
            target.remove(&replaced);
        }
        if self.to.votes() {
            target.insert(self.member);
        } else {
            target.remove(&self.member);
        }
        target
    }

    /// Returns true if Raft's configuration already matches the transition, so that it only remains to be recorded.
    pub fn is_done(&self, raft: &RaftView) -> bool {
        if raft.is_joint() {
            return false;
        }
        let in_place = match self.to {
            Role::Voter | Role::Witness => raft.voters.contains(&self.member),
            Role::Standby => raft.learners.contains(&self.member),
            Role::Worker => !raft.contains(&self.member),
        };
        in_place && self.replaces.is_none_or(|replaced| !raft.contains(&replaced))
    }

    /// Returns true if the transition changes the voter set.
    pub fn changes_voters(&self) -> bool {
        self.from.votes() != self.to.votes() || self.replaces.is_some()
    }

    /// Returns the learner to remove on abort: only one that this transition added.
    pub fn undo(&self, raft: &RaftView) -> Option<MemberId> {
        (self.from == Role::Worker && raft.learners.contains(&self.member)).then_some(self.member)
    }

    /// Checks that the spec is valid, independently of the cluster state.
    pub fn validate(&self) -> Result<(), &'static str> {
        if self.from == self.to {
            return Err("the member has that role already");
        }
        if self.from.votes() && self.to.votes() {
            return Err("a voter cannot become a witness, nor a witness a voter");
        }
        if self.replaces.is_some() && !self.to.votes() {
            return Err("only a new voter can replace a voter");
        }
        if self.replaces == Some(self.member) {
            return Err("a member cannot replace itself");
        }
        if self.reason.len() > crate::chain::REASON_BYTES_MAX {
            return Err("the reason is too long");
        }
        Ok(())
    }
}

/// Returns the next step of the in-flight transition.
pub fn next_step(
    transition: &Transition,
    raft: &RaftView,
    progress: &ProgressView,
    clock: PhaseClock,
    policy: &Policy,
) -> Step {
    #[cfg(feature = "mutations")]
    let clock = if sim_mutation::is("no-deadline") {
        PhaseClock::default()
    } else {
        clock
    };
    let spec = &transition.spec;
    if transition.phase >= Phase::Committed {
        return Step::Wait;
    }
    if spec.is_done(raft) && (spec.to != Role::Standby || spec.from.votes() || caught_up(progress, policy)) {
        return Step::Advance(Phase::Committed);
    }
    if raft.is_joint() {
        // Joint consensus is always completed, never rolled back: both majorities have already agreed to it.
        return change_voters(spec, raft, progress);
    }
    if spec.to.votes() && !raft.voters.contains(&spec.member) {
        return promote(transition, raft, progress, clock, policy);
    }
    if spec.changes_voters() && spec.target_voters(&raft.voters) != raft.voters {
        return demote(transition, raft, progress, clock, policy);
    }
    // The voter set is correct. Only learners remain to be changed.
    match spec.to {
        Role::Standby if spec.from.votes() => Step::AddLearner(spec.member),
        Role::Standby => learn(transition, raft, progress, clock, policy),
        Role::Worker => Step::RemoveLearner(spec.member),
        Role::Voter | Role::Witness => spec.replaces.map_or(Step::Wait, Step::RemoveLearner),
    }
}

fn caught_up(progress: &ProgressView, policy: &Policy) -> bool {
    progress.lag.is_some_and(|lag| lag <= policy.lag_entries_max)
}

/// Returns the next step of promoting a worker or standby to voter, possibly replacing another voter.
fn promote(
    transition: &Transition,
    raft: &RaftView,
    progress: &ProgressView,
    clock: PhaseClock,
    policy: &Policy,
) -> Step {
    let spec = &transition.spec;
    if !raft.learners.contains(&spec.member) || !caught_up(progress, policy) {
        return learn(transition, raft, progress, clock, policy);
    }
    #[cfg(feature = "mutations")]
    if sim_mutation::is("record-early") {
        return Step::Advance(Phase::Committed);
    }
    match transition.phase {
        Phase::Joint => {}
        // A standby is already caught up, so no log entry is spent on the `CaughtUp` phase.
        Phase::CaughtUp | Phase::Proposed if is_safe(spec, raft, progress) => return Step::Advance(Phase::Joint),
        Phase::Learning => return Step::Advance(Phase::CaughtUp),
        _ => {}
    }
    if is_safe(spec, raft, progress) && clock.in_phase_ms < policy.joint_ms {
        return change_voters(spec, raft, progress);
    }
    wait_until(
        clock.in_phase_ms,
        policy.joint_ms,
        spec,
        raft,
        "the joint change was not possible in time",
    )
}

/// Returns the next step of demoting a voter to standby or worker.
fn demote(
    transition: &Transition,
    raft: &RaftView,
    progress: &ProgressView,
    clock: PhaseClock,
    policy: &Policy,
) -> Step {
    let spec = &transition.spec;
    if !is_safe(spec, raft, progress) || clock.in_phase_ms >= policy.joint_ms {
        return wait_until(
            clock.in_phase_ms,
            policy.joint_ms,
            spec,
            raft,
            "the rest would have no live majority",
        );
    }
    if transition.phase < Phase::Joint {
        return Step::Advance(Phase::Joint);
    }
    change_voters(spec, raft, progress)
}

/// Adds the member as a learner and waits for it to catch up.
fn learn(
    transition: &Transition,
    raft: &RaftView,
    progress: &ProgressView,
    clock: PhaseClock,
    policy: &Policy,
) -> Step {
    let spec = &transition.spec;
    let give_up = |reason: String| Step::Abort {
        reason,
        undo: spec.undo(raft),
    };
    if clock.in_phase_ms >= policy.learning_ms_max {
        return give_up(format!("did not catch up within {} s", policy.learning_ms_max / 1000));
    }
    let stalled_ms = clock.in_phase_ms.min(clock.since_progress_ms);
    if stalled_ms >= policy.learning_stalled_ms {
        let lag = progress.lag.map_or_else(|| "unknown".to_owned(), |lag| lag.to_string());
        let waited_s = policy.learning_stalled_ms / 1000;
        return give_up(format!("made no progress for {waited_s} s, lag {lag} entries"));
    }
    if !progress.live.contains(&spec.member) && stalled_ms >= policy.learner_lost_ms {
        return give_up("died before it had caught up".to_owned());
    }
    if transition.phase == Phase::Proposed {
        return Step::Advance(Phase::Learning);
    }
    if !raft.learners.contains(&spec.member) {
        return Step::AddLearner(spec.member);
    }
    Step::Wait
}

fn change_voters(spec: &TransitionSpec, raft: &RaftView, progress: &ProgressView) -> Step {
    let voters = spec.target_voters(&raft.voters);
    // A live member that loses its vote stays a learner until it has seen the change, so that it does not campaign in a
    // configuration that it has left. A dead member is dropped immediately.
    let keep_as_learner = [spec.replaces, Some(spec.member)]
        .into_iter()
        .flatten()
        .filter(|id| !voters.contains(id) && raft.votes(id))
        .filter(|id| progress.live.contains(id) || (*id == spec.member && spec.to == Role::Standby))
        .collect();
    Step::ChangeVoters {
        voters,
        keep_as_learner,
    }
}

/// Returns true if the live members are a quorum both before and after the change.
fn is_safe(spec: &TransitionSpec, raft: &RaftView, progress: &ProgressView) -> bool {
    #[cfg(feature = "mutations")]
    if sim_mutation::is("unsafe-removal") {
        return true;
    }
    let target = spec.target_voters(&raft.voters);
    let joins_live = !spec.to.votes() || progress.live.contains(&spec.member);
    joins_live
        && crate::view::is_majority(&raft.voters, &progress.live)
        && crate::view::is_majority(&target, &progress.live)
}

fn wait_until(in_phase_ms: u64, deadline_ms: u64, spec: &TransitionSpec, raft: &RaftView, reason: &str) -> Step {
    if in_phase_ms < deadline_ms {
        return Step::Wait;
    }
    Step::Abort {
        reason: format!("{reason} ({} s)", deadline_ms / 1000),
        undo: spec.undo(raft),
    }
}

#[cfg(test)]
mod tests;
