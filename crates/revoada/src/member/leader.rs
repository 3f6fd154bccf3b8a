//! The leader loop: plans roles, executes the in-flight role transition, and collects seals.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use revoada_core::MemberId;
use revoada_core::command::MeshCommand;
use revoada_core::links::Links;
use revoada_core::planner::{Decision, plan, preempt};
use revoada_core::state::MeshOutcome;
use revoada_core::transition::{Phase, PhaseClock, ProgressView, Step, Transition, next_step};
use revoada_core::view::{CooldownTracker, Liveness, Observation, View};
use tokio::time::Instant;
use tracing::Instrument as _;

use super::Shared;
use super::health::shares_network_fault;
use super::transition_span::TransitionSpan;
use crate::membership::MembershipView;
use crate::raft::replica::Replica;

/// Interval of the leader loop, which also runs on every change.
const TICK: Duration = Duration::from_millis(200);

/// Timeout of one Raft membership change.
const STEP_DEADLINE: Duration = Duration::from_secs(8);

/// Timeout of the proposals that start, advance or abort a transition.
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// Interval at which a leadership transfer checks that its target is still connected.
const TARGET_CHECK: Duration = Duration::from_millis(20);

/// Runs the leader loop whenever this member is the leader, until the replica closes.
pub(super) async fn run(shared: Arc<Shared>, replica: Arc<Replica>) {
    let mut server_state = replica.watch_server_state();
    let mut membership = replica.machine.membership_view();
    let mut applied = replica.machine.applied();
    loop {
        applied.mark_unchanged();
        if !shared.is_current(&replica) {
            return;
        }
        let term = leading(&shared, &replica).await;
        shared.lifecycle.set_leadership(&replica, term);
        if let Some(term) = term {
            tracing::info!(term, "became the Raft leader");
            tokio::select! {
                () = lead(&shared, &replica, term) => {}
                () = deposed(&shared, replica.epoch, term) => {}
                () = shared.stop.cancelled() => return,
            }
            tracing::info!(term, "no longer the Raft leader");
            shared.lifecycle.set_leadership(&replica, None);
            continue;
        }
        let is_elected = server_state.leader() == Some(shared.me);
        tokio::select! {
            changed = server_state.changed() => if changed.is_err() { return },
            // ReadIndex fails until the first entry of the new term is committed.
            Ok(()) = applied.changed(), if is_elected => {}
            // A founder leads once it has applied the genesis.
            Ok(()) = membership.changed() => {}
            () = shared.rounds.every(Duration::from_secs(1)) => {}
            () = shared.stop.cancelled() => return,
        }
    }
}

/// Completes once others lead a later term that this replica cannot store. Raft reports a term only when it is durable.
async fn deposed(shared: &Shared, epoch: u64, term: u64) {
    loop {
        shared.rounds.round_or(shared.tick(TICK)).await;
        let is_later = |(id, state): (&MemberId, &crate::PeerState)| {
            let heartbeat = &state.heartbeat;
            heartbeat.epoch == epoch && heartbeat.term > term && heartbeat.leader.is_some() && shared.is_trusted(id)
        };
        if shared.is_log_slow() && shared.gossip.peer_states().borrow().clone().iter().any(is_later) {
            return;
        }
    }
}

/// Returns the term if this member is the leader, once it has applied all earlier entries.
async fn leading(shared: &Shared, replica: &Replica) -> Option<u64> {
    let status = replica.status();
    if !status.is_leader || status.leader != Some(shared.me) {
        return None;
    }
    let read = super::propose::read_index_at(shared, replica, shared.deadlines.scale(Duration::from_secs(2)))
        .await
        .ok()?;
    let mut applied = replica.machine.applied();
    tokio::time::timeout(Duration::from_secs(5), applied.wait_for(|index| *index >= read))
        .await
        .ok()?
        .ok()?;
    replica
        .machine
        .membership_view()
        .borrow()
        .is_some()
        .then_some(status.term)
}

/// Start time of the current phase and time of the learner's last progress, on this leader's clock.
#[derive(Default)]
struct PhaseTimers {
    phase: Option<(u64, Phase, Instant)>,
    progress: Option<(Option<u64>, Instant)>,
}

impl PhaseTimers {
    fn of(&mut self, transition: &Transition, matched: Option<u64>) -> PhaseClock {
        let now = Instant::now();
        let key = (transition.id, transition.phase);
        let (_, _, since) = *match &mut self.phase {
            Some(seen) if (seen.0, seen.1) == key => seen,
            slot => {
                self.progress = None;
                slot.insert((key.0, key.1, now))
            }
        };
        let progress = match &mut self.progress {
            Some(seen) if seen.0 == matched => seen.1,
            slot => slot.insert((matched, now)).1,
        };
        PhaseClock {
            in_phase_ms: now.duration_since(since).as_millis() as u64,
            since_progress_ms: now.duration_since(progress).as_millis() as u64,
        }
    }
}

async fn lead(shared: &Arc<Shared>, replica: &Arc<Replica>, term: u64) {
    let mut clocks = PhaseTimers::default();
    let mut cooling = CooldownTracker::default();
    let mut links = Links::default();
    let mut span = TransitionSpan::default();
    let mut view_changes = shared.trust.watch();
    let mut peer_states = shared.gossip.peer_states();
    let mut server_state = replica.watch_server_state();
    view_changes.mark_changed();
    loop {
        tokio::select! {
            () = shared.rounds.round_or(shared.tick(TICK)) => {}
            Ok(()) = view_changes.changed() => {}
            Ok(()) = peer_states.changed() => {}
            changed = server_state.changed() => if changed.is_err() { return },
        }
        let status = replica.status();
        if !status.is_leader || status.term != term || shared.faults.is_halted() {
            return;
        }
        if !shared.is_current(replica) {
            return;
        }
        let Some(membership) = replica.machine.membership_view().borrow().clone() else {
            continue;
        };
        if shared.is_recovering() {
            continue;
        }
        span.update(membership.state());
        super::seal::start(shared, &membership);
        shared.update_links(&mut links);
        if let Err(reason) =
            reconcile_roles(shared, replica, &membership, &links, &mut clocks, &mut cooling, &span).await
        {
            tracing::info!(%reason, "failed to advance the role transition; retrying");
            tokio::time::sleep(TICK).await;
        }
    }
}

/// Runs one iteration: transfers leadership, advances the in-flight transition, or starts a new one.
async fn reconcile_roles(
    shared: &Arc<Shared>,
    replica: &Arc<Replica>,
    membership: &MembershipView,
    links: &Links,
    clocks: &mut PhaseTimers,
    cooling: &mut CooldownTracker,
    span: &TransitionSpan,
) -> Result<(), String> {
    let policy = &shared.options.policy;
    let mut view = view(shared, replica, membership);
    cooling.apply(&mut view, membership.state());
    let verdicts = shared.verdicts();
    let is_slow = shared.is_log_slow();
    let is_futile = !is_slow && shares_network_fault(&verdicts, &view.leader, &view.raft.voters);
    let hand_over = verdicts.hand_over(&view, policy, is_slow).filter(|_| !is_futile);
    verdicts.apply(&mut view);
    let decisions = hand_over.map_or_else(|| plan(&view, links, policy), |it| vec![it]);
    if let Some(hand_over @ Decision::TransferLeadership { .. }) = decisions.first() {
        return decide(shared, replica, hand_over.clone()).await;
    }
    if let Some(transition) = &view.in_flight {
        let matched = replica.match_index(&transition.spec.member);
        let clock = clocks.of(transition, matched);
        let progress = ProgressView {
            live: view.live(),
            lag: replica.lag(&transition.spec.member),
        };
        // Replacing a dead voter does not wait for a slow learner.
        let step = preempt(&view, links, policy)
            .unwrap_or_else(|| next_step(transition, &view.raft, &progress, clock, policy));
        if step != Step::Wait {
            return execute_step(shared, replica, transition, step)
                .instrument(span.current())
                .await;
        }
    }
    for mut decision in decisions {
        if let Decision::Begin(spec) = &mut decision {
            verdicts.explain(spec, &view);
        }
        decide(shared, replica, decision).await?;
    }
    Ok(())
}

fn view(shared: &Shared, replica: &Replica, membership: &MembershipView) -> View {
    let peer_states = shared.gossip.peer_states();
    let peer_states = peer_states.borrow().clone();
    let (raft, verdicts) = (replica.config(), shared.verdicts());
    View::new(
        membership.state(),
        shared.me,
        raft,
        shared.gossip.now_ms(),
        shared.unix_ms(),
        |id| {
            let peer_state = peer_states.get(id);
            let mine = *id == shared.me;
            Observation {
                liveness: match peer_state.map(|peer_state| peer_state.liveness).unwrap_or_default() {
                    // It acknowledges no entry, so no configuration may need it for its majority.
                    Liveness::Alive { since_ms } if verdicts.is_unwritable(id) => Liveness::Suspect { since_ms },
                    liveness => liveness,
                },
                zone: peer_state
                    .map(|peer_state| peer_state.announcement.zone.clone())
                    .unwrap_or_default(),
                lag: if mine { Some(0) } else { replica.lag(id) },
                replica_ready: mine
                    || peer_state
                        .is_some_and(|peer_state| peer_state.heartbeat.replica && !peer_state.heartbeat.rebuilding),
                // A member that has not gossiped yet is assumed to have a working disk.
                storage_ok: peer_state.is_none_or(|peer_state| {
                    peer_state.announcement.name.is_empty() || peer_state.heartbeat.storage_ok
                }),
                version: peer_state
                    .map(|peer_state| peer_state.announcement.version.clone())
                    .unwrap_or_default(),
            }
        },
    )
}

async fn execute_step(
    shared: &Arc<Shared>,
    replica: &Arc<Replica>,
    transition: &Transition,
    step: Step,
) -> Result<(), String> {
    let id = transition.id;
    let action = match &step {
        Step::Wait => "wait".to_owned(),
        Step::AddLearner(member) => format!("add the learner {}", member.short()),
        Step::ChangeVoters { voters, .. } => {
            let voters = Vec::from_iter(voters.iter().map(|voter| voter.short()));
            format!("change the voters to {}", voters.join(", "))
        }
        Step::RemoveLearner(member) => format!("remove the learner {}", member.short()),
        Step::Advance(phase) => format!("advance to {phase}"),
        Step::Abort { reason, .. } => format!("abort: {reason}"),
    };
    tracing::info!(member = %transition.spec.member.short(), to = %transition.spec.to, phase = %transition.phase, step = action, "executing a role transition step");
    match step {
        Step::Wait => Ok(()),
        Step::AddLearner(member) => {
            shared.mesh.reset_backoff(member);
            change(replica.add_learner(member)).await
        }
        Step::ChangeVoters {
            voters,
            keep_as_learner,
        } => change(replica.replace_voters(voters, !keep_as_learner.is_empty())).await,
        Step::RemoveLearner(member) => remove_learner(replica, member).await,
        Step::Advance(phase) => propose(shared, MeshCommand::AdvanceTransition { id, phase }).await,
        Step::Abort { reason, undo } => {
            tracing::warn!(member = %transition.spec.member.short(), %reason, "aborting the role transition");
            if let Some(member) = undo {
                remove_learner(replica, member).await?;
            }
            propose(shared, MeshCommand::AbortTransition { id, reason }).await
        }
    }
}

async fn decide(shared: &Arc<Shared>, replica: &Arc<Replica>, decision: Decision) -> Result<(), String> {
    match decision {
        Decision::TransferLeadership { to, reason } => {
            tracing::info!(to = %to.short(), %reason, "transferring Raft leadership");
            replica.transfer_leader(to).await?;
            tokio::time::sleep(Duration::from_millis(500)).await;
            Ok(())
        }
        Decision::Begin(spec) => {
            tracing::info!(member = %spec.member.short(), from = %spec.from, to = %spec.to, reason = %spec.reason, "starting a role transition");
            propose(shared, MeshCommand::BeginTransition { spec }).await
        }
        Decision::FinishJoint { voters } => {
            // Removed voters stay learners. The next decision removes them if necessary.
            change(replica.replace_voters(voters, true)).await
        }
        Decision::Forget { member, reason } => {
            tracing::info!(member = %member.short(), %reason, "removing a member from the Raft configuration");
            let raft = replica.config();
            if raft.votes(&member) {
                let voters: BTreeSet<MemberId> = raft.voters.into_iter().filter(|voter| *voter != member).collect();
                change(replica.replace_voters(voters, false)).await?;
            }
            let raft = replica.config();
            if raft.contains(&member) {
                remove_learner(replica, member).await
            } else {
                Ok(())
            }
        }
    }
}

async fn remove_learner(replica: &Replica, member: MemberId) -> Result<(), String> {
    change(replica.remove_learner(member)).await
}

async fn change(change: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    match tokio::time::timeout(STEP_DEADLINE, change).await {
        Ok(result) => result,
        Err(_) => Err(format!(
            "the configuration change was not committed within {} s",
            STEP_DEADLINE.as_secs()
        )),
    }
}

async fn propose(shared: &Shared, command: MeshCommand) -> Result<(), String> {
    match shared.propose_mesh(command, PROPOSE_DEADLINE).await {
        Ok(MeshOutcome::Refused(refusal)) => Err(refusal.to_string()),
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns whether the mesh has lost a peer. A peer that stops closes its connections long before gossip suspects it.
fn is_disconnected(shared: &Shared, id: MemberId) -> bool {
    shared.mesh.peers().iter().any(|peer| peer.id == id && !peer.connected)
}

/// Returns the other live voters that may lead, most caught-up first.
fn transfer_candidates(shared: &Shared, replica: &Replica) -> Vec<MemberId> {
    let view = replica.config();
    let membership = shared.trust.membership_view();
    let peer_states = shared.gossip.peer_states();
    let peer_states = peer_states.borrow().clone();
    let mut candidates: BTreeMap<(bool, bool, u64, MemberId), MemberId> = BTreeMap::new();
    let verdicts = shared.verdicts();
    for id in view.voters {
        if id != shared.me
            && membership.state().is_trusted(&id)
            && !is_disconnected(shared, id)
            && peer_states
                .get(&id)
                .is_some_and(|peer_state| peer_state.liveness.is_alive() && !peer_state.heartbeat.rebuilding)
        {
            let witness = membership.chain().member(&id).is_some_and(|member| member.witness);
            let lag = replica.lag(&id).unwrap_or(u64::MAX);
            candidates.insert((!verdicts.can_serve(&id), witness, lag, id), id);
        }
    }
    candidates.into_values().collect()
}

impl super::Member {
    /// Transfers leadership to another live voter, if this member is the leader and there is one.
    pub async fn hand_over_leadership(&self, deadline: Duration) -> Result<(), String> {
        self.hand_over_leadership_to(None, deadline).await
    }

    /// Like [`Member::hand_over_leadership`], but transfers to `wanted` if it is given.
    pub async fn hand_over_leadership_to(&self, wanted: Option<MemberId>, deadline: Duration) -> Result<(), String> {
        let shared = &self.shared;
        let Some(replica) = shared.running() else { return Ok(()) };
        if !replica.status().is_leader {
            return Ok(());
        }
        let Some(candidate) = transfer_candidates(shared, &replica)
            .into_iter()
            .find(|candidate| wanted.is_none_or(|wanted| wanted == *candidate))
        else {
            return Err(wanted.map_or("there is no other live voter".into(), |wanted| {
                format!("{} is not a live voter that can lead", wanted.short())
            }));
        };
        replica.transfer_leader(candidate).await?;
        let mut server_state = replica.watch_server_state();
        let handed = async {
            while server_state.leader().is_none_or(|leader| leader == shared.me) {
                if is_disconnected(shared, candidate) {
                    return Err(format!("lost the connection to {}", candidate.short()));
                }
                tokio::select! {
                    changed = server_state.changed() => if changed.is_err() { break },
                    () = shared.tick(TARGET_CHECK) => {}
                }
            }
            Ok(())
        };
        tokio::time::timeout(deadline, handed)
            .await
            .map_err(|_| format!("no new leader within {} ms", deadline.as_millis()))?
    }
}
