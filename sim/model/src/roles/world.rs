//! The state of a modelled cluster, and the actions that change it.

use revoada_core::Role;
use revoada_core::formation::Formation;
use revoada_core::state::MeshOutcome;
use revoada_core::transition::Phase;

use super::leader::Request;
use super::mesh::{Mesh, Proposal, Target};
use super::raft::{Config, Election, Raft, Set, has};
use super::{ACKNOWLEDGED, ONE_TRANSITION, QUORUM, RECORD_FOLLOWS_RAFT};

/// One step of the world.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// The leader executes a decision.
    Lead(Request),
    /// The leader appends a client's write.
    Write,
    /// The leader appends an operator's command.
    Operate(Proposal),
    /// The leader appends what an earlier leader had proposed.
    Deliver,
    /// The running voters, and the learners that keep up, receive the leader's log.
    Replicate,
    /// A learner that is behind receives the leader's log.
    CatchUp(usize),
    Elect(usize),
    /// The failure detector learns the truth about a member.
    Notice(usize),
    Restart(usize),
    Crash(usize),
    /// The failure detector reports a running member as dead.
    Suspect(usize),
    /// The leader loses its term, and keeps running.
    Depose,
}

/// The content of the uncommitted entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Entry {
    /// A write, a configuration, or the first entry of a term.
    Plain,
    Command(Proposal),
}

/// A cluster, and what is left of the bounds.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub raft: Raft,
    pub mesh: Mesh,
    pub witnesses: Set,
    /// The members that run.
    pub up: Set,
    /// The members that the leader's failure detector reports as alive.
    pub seen: Set,
    pub uncommitted: Option<Entry>,
    /// The second half of the leader's step, which it executes without deciding again.
    pub second_half: Option<Request>,
    /// A proposal that an election has dropped. Its proposer may retry it with any later leader.
    pub delayed: Option<Proposal>,
    pub faults_left: u8,
    pub commands_left: u8,
    /// The first property that a step has violated.
    pub violated: Option<&'static str>,
}

impl World {
    /// Returns a cluster that has only its founder as a voter.
    pub(crate) fn founded(size: usize, witnesses: Set, formation: Formation) -> Self {
        let everyone = (1 << size) - 1;
        Self {
            raft: Raft::founded(),
            mesh: Mesh::founded(size, witnesses, formation),
            witnesses,
            up: everyone,
            seen: everyone,
            uncommitted: None,
            second_half: None,
            delayed: None,
            faults_left: 0,
            commands_left: 0,
            violated: None,
        }
    }

    /// Returns the next state, or `None` if the action is impossible or changes nothing.
    pub(crate) fn after(&self, action: Action) -> Option<Self> {
        let mut next = self.clone();
        next.act(action)?;
        (next != *self).then_some(next)
    }

    fn act(&mut self, action: Action) -> Option<()> {
        let config = self.raft.config();
        match action {
            Action::Lead(request) => return self.execute(request),
            Action::Write => self.append(Entry::Plain, config)?,
            Action::Operate(command) => {
                self.commands_left = self.commands_left.checked_sub(1)?;
                self.append(Entry::Command(command), config)?;
            }
            Action::Deliver => {
                let proposal = self.delayed.take()?;
                self.append(Entry::Command(proposal), config)?;
            }
            Action::Replicate => self.replicate(config.voting() | config.learners & self.raft.current())?,
            Action::CatchUp(member) => self.replicate(config.learners & !self.raft.current() & 1 << member)?,
            Action::Elect(member) if self.raft.leader.is_none() => self.elect(member)?,
            Action::Elect(_) => return None,
            Action::Notice(member) => self.seen = self.seen & !(1 << member) | self.up & 1 << member,
            Action::Restart(member) => self.up |= 1 << member,
            Action::Crash(member) => {
                self.spend_fault(has(self.up, member))?;
                self.up &= !(1 << member);
                self.raft.leader = self.raft.leader.filter(|leader| *leader != member);
            }
            Action::Suspect(member) => {
                self.spend_fault(has(self.up & self.seen, member) && self.raft.leader != Some(member))?;
                self.seen &= !(1 << member);
            }
            Action::Depose => {
                self.spend_fault(self.raft.leader.is_some())?;
                self.raft.leader = None;
            }
        }
        if self.raft.leader.is_none() {
            self.second_half = None;
        }
        Some(())
    }

    fn spend_fault(&mut self, is_possible: bool) -> Option<()> {
        self.faults_left = self.faults_left.checked_sub(1).filter(|_| is_possible)?;
        Some(())
    }

    fn require(&mut self, holds: bool, property: &'static str) {
        self.violated = self.violated.or((!holds).then_some(property));
    }

    fn append(&mut self, entry: Entry, config: Config) -> Option<()> {
        let leader = self.raft.leader.filter(|_| self.uncommitted.is_none())?;
        // The leader is judged by what it knows.
        let seen = self.seen | 1 << leader;
        let witnesses = self.witnesses;
        let works = |config: Config| config.has_quorum(seen) && config.voters & seen & !witnesses != 0;
        self.require(works(config) || !works(self.raft.config()), QUORUM);
        self.raft.append(leader, config);
        self.uncommitted = Some(entry);
        Some(())
    }

    fn execute(&mut self, request: Request) -> Option<()> {
        let mut config = self.raft.config();
        self.second_half = None;
        match request {
            Request::Propose(proposal) => return self.append(Entry::Command(proposal), config),
            Request::Transfer(member) => return self.elect(member),
            Request::AddLearner(member) => config.learners |= 1 << member & !config.voting(),
            Request::RemoveLearner(member) | Request::UndoAndAbort(member) if has(config.voting(), member) => {
                return None;
            }
            Request::RemoveLearner(member) => config.learners &= !(1 << member),
            Request::UndoAndAbort(member) => {
                config.learners &= !(1 << member);
                self.second_half = Some(Request::Propose(Proposal::Abort(Target::InFlight)));
            }
            Request::ReplaceVoters { voters, keeps_learners } => {
                config = config.towards(voters, keeps_learners)?;
                #[cfg(feature = "mutations")]
                if sim_mutation::is("skip-joint") {
                    config = config.towards(voters, keeps_learners)?;
                }
                self.second_half = (config.outgoing != 0).then_some(request);
            }
        }
        self.append(Entry::Plain, config)
    }

    fn elect(&mut self, member: usize) -> Option<()> {
        let election = self.raft.elect(member, self.up, self.witnesses)?;
        self.require(election != Election::LosesAcknowledged, ACKNOWLEDGED);
        self.seen |= 1 << member;
        if election == Election::DropsEntry {
            if let Some(Entry::Command(proposal)) = self.uncommitted.take() {
                self.delayed = Some(proposal);
            }
            self.append(Entry::Plain, self.raft.config())?;
        }
        Some(())
    }

    fn replicate(&mut self, followers: Set) -> Option<()> {
        let leader = self.raft.leader?;
        if self.raft.replicate(leader, followers & self.up)
            && let Some(Entry::Command(proposal)) = self.uncommitted.take()
        {
            self.apply(proposal);
        }
        Some(())
    }

    fn apply(&mut self, proposal: Proposal) {
        let before = self.mesh.in_flight();
        let outcome = self.mesh.apply(proposal);
        let has_started = matches!(outcome, MeshOutcome::TransitionStarted { .. });
        self.require(!has_started || before.is_none(), ONE_TRANSITION);
        let Some(ended) = before.filter(|_| self.mesh.in_flight().is_none()) else {
            return;
        };
        self.delayed = self.delayed.map(Proposal::outdated);
        if let Some(Request::Propose(proposal)) = &mut self.second_half {
            *proposal = proposal.outdated();
        }
        if matches!(proposal, Proposal::Advance(_, Phase::Committed)) {
            let mut changed = [ended.member].into_iter().chain(ended.replaces);
            let follows = changed.all(|member| self.mesh.role(member).is_some_and(Role::votes) == self.votes(member));
            self.require(follows, RECORD_FOLLOWS_RAFT);
        }
    }

    fn votes(&self, member: usize) -> bool {
        has(self.raft.config().voting(), member)
    }
}
