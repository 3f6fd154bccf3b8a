//! One iteration of the leader loop. It calls the product's decision code in the order of `revoada`'s `reconcile_roles`.

use revoada_core::links::Links;
use revoada_core::planner::{Decision, plan, preempt};
use revoada_core::policy::Policy;
use revoada_core::transition::{PhaseClock, ProgressView, Step, next_step};
use revoada_core::view::{Liveness, Observation, RaftView, View};

use super::mesh::{Change, Proposal, Target, id, ids, index, set};
use super::raft::{Set, has};
use super::world::World;

/// A time by which every delay and deadline has passed, if it started at 0.
const LATE_MS: u64 = 1 << 40;

/// The inputs of an iteration that the model leaves open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Circumstances {
    /// The deadlines of the transition's phase have passed.
    pub is_overdue: bool,
    /// Replicas that are behind lack so little that they count as caught up.
    pub is_lag_small: bool,
}

/// What the leader asks of Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Request {
    Propose(Proposal),
    Transfer(usize),
    AddLearner(usize),
    RemoveLearner(usize),
    /// Removes the learner of a transition, and then proposes the abort without deciding again.
    UndoAndAbort(usize),
    ReplaceVoters {
        voters: Set,
        keeps_learners: bool,
    },
}

/// Returns the planner's input.
pub(crate) fn view(world: &World, leader: usize, is_lag_small: bool) -> View {
    let config = world.raft.config();
    let raft = RaftView {
        voters: ids(config.voters),
        outgoing: (config.outgoing != 0).then(|| ids(config.outgoing)),
        learners: ids(config.learners),
    };
    let replicas = config.all() & !world.raft.blank();
    let current = world.raft.current();
    View::new(&world.mesh.state, id(leader), raft, LATE_MS, LATE_MS, |id| {
        let member = index(id);
        let lag = match (has(current, member), is_lag_small) {
            (true, _) => 0,
            (false, true) => 1,
            (false, false) => u64::from(u32::MAX),
        };
        Observation {
            liveness: match has(world.seen, member) {
                true => Liveness::Alive { since_ms: 0 },
                false => Liveness::Dead { since_ms: 0 },
            },
            lag: has(replicas, member).then_some(lag),
            replica_ready: has(replicas, member),
            storage_ok: true,
            ..Observation::default()
        }
    })
}

/// Returns the leader's next request, if it has one.
pub(crate) fn decide(world: &World, leader: usize, circumstances: Circumstances) -> Option<Request> {
    let policy = Policy::default();
    let view = view(world, leader, circumstances.is_lag_small);
    let decision = plan(&view, &Links::default(), &policy).into_iter().next();
    let is_hand_over = matches!(decision, Some(Decision::TransferLeadership { .. }));
    if let Some(transition) = view.in_flight.as_ref().filter(|_| !is_hand_over) {
        let elapsed_ms = if circumstances.is_overdue { LATE_MS } else { 0 };
        let clock = PhaseClock {
            in_phase_ms: elapsed_ms,
            since_progress_ms: elapsed_ms,
        };
        let progress = ProgressView {
            live: view.live(),
            lag: view.members.get(&transition.spec.member).and_then(|member| member.lag),
        };
        let step = preempt(&view, &Links::default(), &policy);
        let step = step.unwrap_or_else(|| next_step(transition, &view.raft, &progress, clock, &policy));
        if let Some(request) = request_of(step) {
            return Some(request);
        }
    }
    Some(match decision? {
        Decision::TransferLeadership { to, .. } => Request::Transfer(index(&to)),
        Decision::Begin(spec) => Request::Propose(Proposal::Begin(Change::of(&spec))),
        Decision::FinishJoint { voters } => Request::ReplaceVoters {
            voters: set(&voters),
            keeps_learners: true,
        },
        Decision::Forget { .. } => unreachable!("every member stays admitted"),
    })
}

fn request_of(step: Step) -> Option<Request> {
    Some(match step {
        Step::Wait => return None,
        Step::AddLearner(member) => Request::AddLearner(index(&member)),
        Step::RemoveLearner(member) => Request::RemoveLearner(index(&member)),
        Step::ChangeVoters {
            voters,
            keep_as_learner,
        } => Request::ReplaceVoters {
            voters: set(&voters),
            keeps_learners: !keep_as_learner.is_empty(),
        },
        Step::Advance(phase) => Request::Propose(Proposal::Advance(Target::InFlight, phase)),
        Step::Abort { undo: Some(member), .. } => Request::UndoAndAbort(index(&member)),
        Step::Abort { undo: None, .. } => Request::Propose(Proposal::Abort(Target::InFlight)),
    })
}
