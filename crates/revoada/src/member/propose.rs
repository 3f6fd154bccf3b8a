//! Write proposals from any member: to the local replica on the leader, otherwise forwarded to the leader.
//!
//! Every proposal has a request id, so retries are safe: it is applied once, whichever leader received it first.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use revoada_core::MemberId;
use revoada_core::command::{CodecError, Command, MeshCommand, RequestId};
use revoada_core::consensus::{Applied, BoxFuture, Consensus, ConsensusStatus, ProposeError, ReadError};
use revoada_core::state::MeshOutcome;
use tokio::time::Instant;

use super::retry_pacer::PAUSE;
use super::{Member, Shared};
use crate::raft::codec;
use crate::raft::control::WriteError;
use crate::raft::read_index::ReadIndexError;
use crate::raft::replica::Replica;
use crate::raft::state_machine::{Reply, StateMachineId};
use crate::rpc::{RpcError, call, pb};

/// Maximum payload size of one proposal.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Timeout of the first attempt at a remote leader, and the interval at which a leader rechecks its quorum. A retry
/// with the same id is safe, but appends the entry again.
const ATTEMPT: Duration = Duration::from_millis(900);

/// A proposal fails after this long if a majority of the voters is unreachable. Otherwise it waits until its deadline.
const QUORUM_WAIT: Duration = Duration::from_millis(2_500);
// A write without a quorum is refused within 3 s. The last attempt can add one `PAUSE`.
const _: () = assert!(QUORUM_WAIT.as_millis() + PAUSE.as_millis() + RECHECK.as_millis() < 3_000);

/// Maximum number of in-flight proposals per member: half of the deduplication window.
pub(crate) const IN_FLIGHT_MAX: usize = revoada_core::dedupe::WINDOW_MAX / 2;

/// Interval at which a proposal that waits for its retry checks whether it must fail.
const RECHECK: Duration = Duration::from_millis(200);

/// A leader without a quorum acknowledgement for this long stops accepting writes.
const QUORUM_SILENCE: Duration = Duration::from_millis(1_500);

const DISK_FULL: &str =
    "the disk of a voter is full and no majority can do without it; writes resume when its data directory has room";

/// The engine's implementation of [`Consensus`].
pub struct ConsensusHandle {
    shared: Arc<Shared>,
    /// The state machine that was open when the handle was created. The handle's owner reads from its application.
    bound: Option<StateMachineId>,
    /// Epoch of that application. Writes derived from its state must never enter the log of another epoch.
    epoch: u64,
}

/// Result of one attempt.
pub(crate) enum Attempt {
    Done {
        index: u64,
        answer: Bytes,
    },
    /// The target is not the leader. Carries a leader hint, if there is one.
    NotLeader(Option<MemberId>),
    /// The leader has lost its quorum. Nothing was appended.
    NoQuorum,
    /// No response, or an invalid one. The entry may have been appended, and should be retried.
    Retry(String),
}

impl ConsensusHandle {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let replica = shared.running();
        Self {
            epoch: replica
                .as_ref()
                .map_or_else(|| shared.trust.epoch(), |replica| replica.epoch),
            bound: replica.as_ref().map(|replica| replica.machine.id()),
            shared,
        }
    }
}

impl Member {
    /// Reserves `count` of this member's sequence numbers for requests that other members propose on its behalf, and
    /// returns the first. They share the deduplication window with its own proposals, so keep few in flight; see
    /// [`revoada_core::dedupe`].
    pub fn reserve_requests(&self, count: u64) -> RequestId {
        self.shared.requests.reserve(count)
    }
}

impl Shared {
    /// Commits a mesh command through the current leader.
    ///
    /// The future is boxed, because otherwise each crate that awaits an admin call would check and compile all of it.
    pub(crate) fn propose_mesh(
        &self,
        command: MeshCommand,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<MeshOutcome, ProposeError>> {
        Box::pin(async move {
            let request = self.next_request();
            let command = Command::Mesh {
                request,
                at_ms: self.unix_ms(),
                by: self.me,
                command,
            };
            let (_, answer) = self
                .propose_encoded(command.encode().map_err(encoding)?, self.trust.epoch(), deadline)
                .await?;
            match codec::decode::<Reply>("state machine response", &answer) {
                Ok(Reply::Mesh(outcome)) => Ok(outcome),
                Ok(_) => Err(ProposeError::Halted {
                    reason: "unexpected response to a mesh command".to_owned(),
                }),
                Err(error) => Err(ProposeError::Halted {
                    reason: error.to_string(),
                }),
            }
        })
    }

    /// Commits an encoded command, retrying with the same id until there is a response or the deadline passes.
    pub(crate) async fn propose_encoded(
        &self,
        command: Bytes,
        epoch: u64,
        deadline: Duration,
    ) -> Result<(u64, Bytes), ProposeError> {
        let result = self.propose_with_retries(command, epoch, deadline).await;
        let failed = &self.requests.failed_proposals;
        failed.fetch_add(result.is_err().into(), Ordering::Relaxed);
        result
    }

    async fn propose_with_retries(
        &self,
        command: Bytes,
        epoch: u64,
        deadline: Duration,
    ) -> Result<(u64, Bytes), ProposeError> {
        if let Some(reason) = self.faults.halted.borrow().clone() {
            return Err(ProposeError::Halted { reason });
        }
        let started = Instant::now();
        // With more proposals in flight than the deduplication window holds, a slow retry would be rejected as too old.
        let Ok(Ok(_permit)) = tokio::time::timeout(deadline, self.requests.proposals.acquire()).await else {
            return Err(self.no_answer(started, false));
        };
        let mut hint = None;
        // True once a leader may have appended the entry. It can then still commit when the quorum returns, so quorum
        // loss does not prove that nothing was written.
        let mut in_doubt = false;
        loop {
            self.check_pending(started, deadline, in_doubt)?;
            let waited = started.elapsed();
            let left = deadline.saturating_sub(waited);
            let presumed = self.leader_hint();
            let leader = hint.take().or(presumed);
            let attempt = match leader {
                Some(leader) if leader == self.me => match self.replica_of(epoch) {
                    Some(replica) => self.propose_local(&replica, command.clone(), left).await,
                    None => Attempt::NotLeader(None),
                },
                Some(leader) => {
                    let limit = left.min(self.deadlines.scale(remote_attempt(waited)));
                    self.propose_remote(leader, command.clone(), epoch, limit).await
                }
                None => Attempt::NotLeader(None),
            };
            match attempt {
                Attempt::Done { index, answer } => {
                    self.requests.retries.record_commit();
                    return Ok((index, answer));
                }
                Attempt::NotLeader(Some(leader)) if leader != self.me => hint = Some(leader),
                Attempt::NotLeader(_) => {}
                Attempt::NoQuorum => {
                    if self.quorum_lost().is_some() {
                        return Err(self.no_answer(started, in_doubt));
                    }
                }
                Attempt::Retry(reason) => {
                    in_doubt = true;
                    tracing::debug!(%reason, "retrying a proposal");
                }
            }
            if hint.is_none() && self.leader_hint() == presumed {
                self.wait_for_retry(started, deadline, in_doubt).await?;
            }
        }
    }

    /// Fails if a proposal must end: for a full disk, its deadline or a lost quorum.
    fn check_pending(&self, started: Instant, deadline: Duration, in_doubt: bool) -> Result<(), ProposeError> {
        if self.running().is_some_and(|replica| replica.is_disk_full()) && !self.others_have_space() {
            let reason = DISK_FULL.to_owned();
            return Err(if in_doubt {
                unknown(started)
            } else {
                ProposeError::Halted { reason }
            });
        }
        let waited = started.elapsed();
        if waited >= deadline || (waited >= QUORUM_WAIT && self.quorum_lost().is_some()) {
            return Err(self.no_answer(started, in_doubt));
        }
        Ok(())
    }

    /// Waits for a proposal's turn to retry, or for a new leader.
    async fn wait_for_retry(&self, started: Instant, deadline: Duration, in_doubt: bool) -> Result<(), ProposeError> {
        let mut turn = std::pin::pin!(self.requests.retries.wait());
        let mut election = std::pin::pin!(self.next_election());
        loop {
            // Fail early if there is no leader and a majority of the voters is dead.
            if self.leader_hint().is_none()
                && started.elapsed() > Duration::from_millis(1_000)
                && let Some(error) = self.quorum_dead()
            {
                return Err(if in_doubt { unknown(started) } else { error });
            }
            let recheck = RECHECK.min(deadline.saturating_sub(started.elapsed()));
            tokio::select! {
                biased;
                () = &mut election => return Ok(()),
                () = &mut turn => return Ok(()),
                () = tokio::time::sleep(recheck) => self.check_pending(started, deadline, in_doubt)?,
            }
        }
    }

    /// Proposes to this member's own `replica`, and waits while it remains the leader with a quorum.
    pub(crate) async fn propose_local(&self, replica: &Replica, command: Bytes, deadline: Duration) -> Attempt {
        if let Some(not_leader) = not_leading(self.me, replica) {
            return not_leader;
        }
        if !has_quorum(replica) {
            return Attempt::NoQuorum;
        }
        if replica.is_disk_full() {
            return Attempt::Retry(DISK_FULL.to_owned());
        }
        let end = Instant::now() + deadline;
        let mut write = std::pin::pin!(replica.write(command));
        let result = loop {
            if let Ok(result) = tokio::time::timeout_at(end.min(Instant::now() + ATTEMPT), &mut write).await {
                break result;
            }
            let leads = not_leading(self.me, replica).is_none() && has_quorum(replica) && !replica.is_disk_full();
            if !leads || Instant::now() >= end {
                return Attempt::Retry("no commit in time".into());
            }
        };
        match result {
            Ok((index, answer)) => {
                self.trust.guard.record_replication(Duration::ZERO);
                Attempt::Done { index, answer }
            }
            Err(WriteError::NotLeader(leader)) => Attempt::NotLeader(leader),
            Err(WriteError::Failed(reason)) => Attempt::Retry(reason),
        }
    }

    async fn propose_remote(&self, leader: MemberId, command: Bytes, epoch: u64, deadline: Duration) -> Attempt {
        let mut client = self.rpc.peer(leader);
        let request = pb::ProposeRequest {
            command,
            deadline_ms: deadline.as_millis() as u32,
            epoch,
        };
        let moved = self.leader_moved(Some(leader));
        tokio::select! {
            reply = call(leader, deadline, client.propose(request)) => match reply {
                Ok(reply) => attempt_of(reply),
                Err(error @ RpcError::Unreachable { .. }) => {
                    self.mesh.reset_backoff(leader);
                    tracing::debug!(%error, "failed to forward a proposal to the leader");
                    Attempt::NotLeader(None)
                }
                Err(error) => Attempt::Retry(error.to_string()),
            },
            () = moved => Attempt::Retry("the leader changed meanwhile".into()),
        }
    }

    /// Completes when this member's replica learns of a new leader.
    pub(super) async fn next_election(&self) {
        self.leader_moved(self.running().and_then(|replica| replica.watch_server_state().leader()))
            .await;
    }

    /// Completes when this member learns of a leader other than `leader`.
    pub(super) async fn leader_moved(&self, leader: Option<MemberId>) {
        let Some(replica) = self.running() else {
            return std::future::pending().await;
        };
        let mut server_state = replica.watch_server_state();
        loop {
            if server_state.leader().is_some_and(|now| Some(now) != leader) {
                return;
            }
            if server_state.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Returns the presumed leader: according to the local replica if possible, otherwise according to gossip from live
    /// replicas.
    pub(crate) fn leader_hint(&self) -> Option<MemberId> {
        let own = self.running().and_then(|replica| replica.leader());
        let own = own.filter(|leader| *leader == self.me || !self.is_dead(leader));
        // A replica that has stalled may not have stored the latest term.
        if own.is_some() && self.can_serve() && !self.is_log_slow() {
            return own;
        }
        let peer_states = self.gossip.peer_states();
        let peer_states = peer_states.borrow();
        peer_states
            .values()
            .filter(|peer_state| peer_state.liveness.is_alive())
            .filter_map(|peer_state| {
                peer_state
                    .heartbeat
                    .leader
                    .map(|leader| (peer_state.heartbeat.term, leader))
            })
            .filter(|(_, leader)| {
                peer_states
                    .get(leader)
                    .is_some_and(|peer_state| peer_state.liveness.is_alive())
            })
            .max()
            .map(|(_, leader)| leader)
            .or(own)
    }

    pub(crate) fn is_dead(&self, member: &MemberId) -> bool {
        use revoada_core::view::Liveness;
        let peer_states = self.gossip.peer_states();
        let peer_states = peer_states.borrow();
        matches!(
            peer_states.get(member).map(|peer_state| peer_state.liveness),
            Some(Liveness::Dead { .. })
        )
    }

    /// Returns a `NoQuorum` error if the available voters are not a majority.
    pub(crate) fn quorum_lost(&self) -> Option<ProposeError> {
        lost(self.missing_voters())
    }

    /// Like [`Shared::quorum_lost`], but counts only dead voters, because a suspect one may respond at any moment.
    pub(crate) fn quorum_dead(&self) -> Option<ProposeError> {
        let (missing, voters) = self.missing_voters();
        lost((missing.into_iter().filter(|id| self.is_dead(id)).collect(), voters))
    }

    /// Returns the voters that are not alive or have lost their replica, and the total number of voters.
    pub(crate) fn missing_voters(&self) -> (Vec<MemberId>, usize) {
        let membership = self.trust.membership_view();
        let peer_states = self.gossip.peer_states();
        let peer_states = peer_states.borrow();
        let voters = &membership.config().voters;
        let missing = voters
            .iter()
            .filter(|id| {
                let peer_state = peer_states.get(id);
                let is_alive = **id == self.me || peer_state.is_some_and(|peer_state| peer_state.liveness.is_alive());
                !is_alive || peer_state.is_some_and(|peer_state| peer_state.heartbeat.rebuilding)
            })
            .copied()
            .collect();
        (missing, voters.len())
    }

    fn no_answer(&self, started: Instant, in_doubt: bool) -> ProposeError {
        let lost = if in_doubt { None } else { self.quorum_lost() };
        lost.unwrap_or_else(|| unknown(started))
    }
}

/// Returns the timeout of an attempt at a remote leader that starts `waited` after the first. It grows, so that an
/// overloaded leader gets few copies of the entry, and one attempt ends at [`QUORUM_WAIT`].
fn remote_attempt(waited: Duration) -> Duration {
    match QUORUM_WAIT.checked_sub(waited) {
        Some(until_check) if waited >= ATTEMPT => until_check.max(PAUSE),
        _ => waited.max(ATTEMPT),
    }
}

fn unknown(started: Instant) -> ProposeError {
    ProposeError::Unknown {
        waited_ms: started.elapsed().as_millis() as u64,
    }
}

/// Converts an encoding error. Size is the only expected cause.
pub(crate) fn encoding(error: CodecError) -> ProposeError {
    match error {
        CodecError::TooLarge { bytes, bytes_max, .. } => ProposeError::TooLarge { bytes, bytes_max },
        other => ProposeError::Halted {
            reason: other.to_string(),
        },
    }
}

fn lost((missing, voters): (Vec<MemberId>, usize)) -> Option<ProposeError> {
    (missing.len() * 2 >= voters && voters > 0).then_some(ProposeError::NoQuorum { missing, voters })
}

fn not_leading(me: MemberId, replica: &Replica) -> Option<Attempt> {
    let leader = replica.leader();
    (leader != Some(me)).then_some(Attempt::NotLeader(leader))
}

/// Returns whether a quorum has acknowledged this leader recently enough for it to accept writes.
fn has_quorum(replica: &Replica) -> bool {
    replica.has_quorum_ack_within(replica.deadlines().scale(QUORUM_SILENCE))
}

/// Converts a remote leader's reply to an attempt result.
pub(crate) fn attempt_of(reply: pb::ProposeReply) -> Attempt {
    use pb::propose_reply::Result as R;
    match reply.result {
        Some(R::Applied(applied)) => Attempt::Done {
            index: applied.index,
            answer: applied.response,
        },
        Some(R::NotLeader(not)) => Attempt::NotLeader(member_id(&not.leader)),
        Some(R::NoQuorum(_)) => Attempt::NoQuorum,
        Some(R::Failure(failure)) => Attempt::Retry(failure.message),
        None => Attempt::Retry("empty response".into()),
    }
}

/// Converts an attempt result to its RPC reply.
pub(crate) fn reply_of(attempt: Attempt) -> pb::ProposeReply {
    use pb::propose_reply::Result as R;
    let result = match attempt {
        Attempt::Done { index, answer } => R::Applied(pb::Applied {
            index,
            response: answer,
        }),
        Attempt::NotLeader(leader) => R::NotLeader(pb::NotLeader {
            leader: wire_id(leader),
        }),
        Attempt::NoQuorum => R::NoQuorum(pb::NoQuorum {}),
        Attempt::Retry(message) => R::Failure(pb::Failure {
            message,
            outcome_unknown: true,
            conclusive: false,
        }),
    };
    pb::ProposeReply { result: Some(result) }
}

pub(crate) fn member_id(raw: &[u8]) -> Option<MemberId> {
    raw.try_into().ok().map(MemberId)
}

pub(crate) fn wire_id(id: Option<MemberId>) -> Bytes {
    id.map_or_else(Bytes::new, |id| Bytes::copy_from_slice(id.as_bytes()))
}

impl Shared {
    async fn propose_app(
        &self,
        request: RequestId,
        payload: Bytes,
        fence: Option<u64>,
        epoch: u64,
        deadline: Duration,
    ) -> Result<Applied, ProposeError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(ProposeError::TooLarge {
                bytes: payload.len(),
                bytes_max: PAYLOAD_BYTES_MAX,
            });
        }
        let command = Command::App {
            request,
            fence,
            payload,
        };
        let (index, answer) = self
            .propose_encoded(command.encode().map_err(encoding)?, epoch, deadline)
            .await?;
        match codec::decode::<Reply>("state machine response", &answer) {
            Ok(Reply::App(response)) => Ok(Applied { index, response }),
            Ok(Reply::Fenced { fence, term }) => Err(ProposeError::Fenced { fence, term }),
            Ok(Reply::TooOld) => Err(ProposeError::Unknown {
                waited_ms: deadline.as_millis() as u64,
            }),
            Ok(_) => Err(ProposeError::Halted {
                reason: "unexpected response from the state machine".to_owned(),
            }),
            Err(error) => Err(ProposeError::Halted {
                reason: error.to_string(),
            }),
        }
    }
}

impl Consensus for ConsensusHandle {
    fn propose(
        &self,
        payload: Bytes,
        fence: Option<u64>,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        let request = self.shared.next_request();
        Box::pin(self.shared.propose_app(request, payload, fence, self.epoch, deadline))
    }

    fn propose_as(
        &self,
        request: RequestId,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        Box::pin(self.shared.propose_app(request, payload, None, self.epoch, deadline))
    }

    fn read_index(&self, deadline: Duration) -> BoxFuture<'_, Result<u64, ReadError>> {
        Box::pin(async move {
            let started = Instant::now();
            #[cfg(feature = "mutations")]
            if let Some(replica) = self.shared.running().filter(|_| sim_mutation::is("read-without-index")) {
                return Ok(*replica.machine.applied().borrow());
            }
            let index = self.shared.requests.reads.index(&self.shared, deadline).await?;
            let Some(replica) = self.shared.running() else {
                return Err(ReadError::Timeout {
                    waited_ms: started.elapsed().as_millis() as u64,
                });
            };
            // A reopened replica has a new application, and a read from the old one would miss later writes.
            if self.bound.as_ref().is_some_and(|bound| !replica.machine.is(bound)) {
                return Err(ReadError::Timeout {
                    waited_ms: started.elapsed().as_millis() as u64,
                });
            }
            let mut applied = replica.machine.applied();
            let left = deadline.saturating_sub(started.elapsed());
            match tokio::time::timeout(left, applied.wait_for(|applied| *applied >= index)).await {
                Ok(Ok(applied)) => Ok(*applied),
                _ => Err(ReadError::Timeout {
                    waited_ms: started.elapsed().as_millis() as u64,
                }),
            }
        })
    }

    fn status(&self) -> ConsensusStatus {
        let (missing, voters) = self.shared.missing_voters();
        let Some(replica) = self.shared.running() else {
            return ConsensusStatus {
                leader: self.shared.leader_hint(),
                missing,
                voters,
                ..Default::default()
            };
        };
        let status = replica.status();
        let leader = status.leader;
        let is_leader = leader == Some(self.shared.me);
        let quorum = match leader {
            Some(_) if is_leader => has_quorum(&replica),
            Some(leader) => !self.shared.is_dead(&leader) && missing.len() * 2 < voters,
            None => false,
        };
        let blocking = self.shared.voters_that_block_writes();
        // A follower that cannot store entries shows nothing about the quorum, and could serve no write.
        let quorum = quorum && blocking.is_none() && (is_leader || self.shared.can_serve());
        let missing = blocking.unwrap_or(missing);
        ConsensusStatus {
            leader,
            is_leader,
            term: status.term,
            applied: status.applied_index(),
            quorum,
            missing: if quorum { Vec::new() } else { missing },
            voters,
        }
    }
}

/// The leader's side of ReadIndex: returns its commit index, confirmed by a quorum.
pub(crate) async fn read_index_at(shared: &Shared, replica: &Replica, deadline: Duration) -> Result<u64, Attempt> {
    if let Some(not_leader) = not_leading(shared.me, replica) {
        return Err(not_leader);
    }
    replica.confirmed_index(deadline).await.map_err(|error| match error {
        ReadIndexError::NotLeader(leader) => Attempt::NotLeader(leader),
        ReadIndexError::NoMajority if !has_quorum(replica) => Attempt::NoQuorum,
        error => Attempt::Retry(error.to_string()),
    })
}
