//! Status and commands of a running Raft instance, in this crate's own types, so that callers need none of openraft's.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use openraft::Instant as _;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use openraft::{ChangeMembers, RaftState};
use revoada_core::MemberId;
use revoada_core::view::RaftView;

use super::error_text::describe;
use super::idle_heartbeat::Beat;
use super::replica::Replica;
use super::state_machine::raft_view;
use super::types::{Payload, TypeConfig};

/// A consistent reading of a replica's Raft metrics.
pub(crate) struct ReplicaStatus {
    /// Current term.
    pub term: u64,
    /// The current leader, if one is known.
    pub leader: Option<MemberId>,
    /// True if this replica is in the leader state.
    pub is_leader: bool,
    /// Index of the last log entry.
    pub last_log_index: Option<u64>,
    /// Index of the last entry that this replica knows to be committed.
    pub committed: Option<u64>,
    /// Index of the last applied entry.
    pub last_applied: Option<u64>,
    /// The fatal error, if Raft has stopped with one.
    pub failure: Option<String>,
}

impl ReplicaStatus {
    /// Returns the index of the last applied entry, or 0 if there is none.
    pub(crate) fn applied_index(&self) -> u64 {
        self.last_applied.unwrap_or(0)
    }
}

/// Error of [`ServerStateWatch::changed`]: Raft has stopped.
pub(crate) struct RaftStopped;

/// Subscription to changes of the vote, the leader, the server state and the configuration.
pub(crate) struct ServerStateWatch(WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>);

impl ServerStateWatch {
    /// Waits for the next change. Cancel-safe.
    pub(crate) async fn changed(&mut self) -> Result<(), RaftStopped> {
        self.0.changed().await.map_err(|_| RaftStopped)
    }

    /// Returns the current leader, if one is known.
    pub(crate) fn leader(&self) -> Option<MemberId> {
        self.0.borrow_watched().current_leader
    }

    /// Returns the learners of the effective configuration.
    pub(crate) fn learners(&self) -> BTreeSet<MemberId> {
        let metrics = self.0.borrow_watched();
        metrics.membership_config.membership().learner_ids().collect()
    }

    /// Returns the number of other voters and learners, if this replica is the leader.
    pub(crate) fn followers(&self) -> Option<usize> {
        let metrics = self.0.borrow_watched();
        let others = metrics.membership_config.nodes().filter(|(id, ())| **id != metrics.id);
        metrics.state.is_leader().then(|| others.count())
    }
}

/// Error of [`Replica::write`].
pub(crate) enum WriteError {
    /// This replica is not the leader. Carries the leader, if one is known.
    NotLeader(Option<MemberId>),
    /// Any other failure. The entry may have been appended.
    Failed(String),
}

impl Replica {
    /// Returns the current status.
    pub(crate) fn status(&self) -> ReplicaStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        ReplicaStatus {
            term: metrics.current_term,
            leader: metrics.current_leader,
            is_leader: metrics.state.is_leader(),
            last_log_index: metrics.last_log_index,
            committed: metrics.local_committed.as_ref().map(|id| id.index),
            last_applied: metrics.last_applied.as_ref().map(|id| id.index),
            failure: metrics.running_state.as_ref().err().map(describe),
        }
    }

    /// Returns the current leader, if one is known.
    pub(crate) fn leader(&self) -> Option<MemberId> {
        self.raft.metrics().borrow_watched().current_leader
    }

    /// Returns the effective Raft configuration.
    pub(crate) fn config(&self) -> RaftView {
        raft_view(&self.metrics().membership_config)
    }

    /// Subscribes to changes of the server state.
    pub(crate) fn watch_server_state(&self) -> ServerStateWatch {
        ServerStateWatch(self.raft.server_metrics())
    }

    /// Returns the last index that `member` has acknowledged to this leader.
    pub(crate) fn match_index(&self, member: &MemberId) -> Option<u64> {
        let metrics = self.metrics();
        Some(metrics.replication.as_ref()?.get(member)?.as_ref()?.index)
    }

    /// Returns the number of entries that `member` is behind this leader. `None` if nothing is replicated to the member,
    /// or if it has acknowledged nothing yet.
    pub(crate) fn lag(&self, member: &MemberId) -> Option<u64> {
        let metrics = self.metrics();
        let last = metrics.last_log_index.unwrap_or(0);
        let matched = metrics.replication.as_ref()?.get(member)?.as_ref()?.index;
        Some(last.saturating_sub(matched))
    }

    /// Returns the time since a quorum last acknowledged this replica as its leader.
    pub(crate) fn quorum_ack_age(&self) -> Option<Duration> {
        self.raft
            .metrics()
            .borrow_watched()
            .last_quorum_acked
            .map(|at| at.elapsed())
    }

    /// Returns whether a quorum has acknowledged this leader within the last `time`. Always true for the only voter.
    pub(crate) fn has_quorum_ack_within(&self, time: Duration) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // A leader that is no longer a voter depends on the remaining voter, even if there is only one.
        if metrics
            .membership_config
            .membership()
            .voter_ids()
            .all(|id| id == metrics.id)
        {
            return true;
        }
        metrics.last_quorum_acked.is_none_or(|at| at.elapsed() < time)
    }

    /// Returns `read` of Raft's current state. Unlike with openraft's `with_raft_state`, it is no error to cancel this.
    pub(super) async fn with_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
    ) -> Result<T, String> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let request = self.raft.external_request(move |state| drop(sender.send(read(state))));
        self.gate().call(request).await?;
        let stopped = |_| self.status().failure.unwrap_or_else(|| "Raft has stopped".to_owned());
        self.gate().call(async { receiver.await.map_err(stopped) }).await
    }

    /// Returns the term of the stored vote. Unlike [`Replica::status`] this queries the Raft task, and so never lags.
    pub(crate) async fn stored_term(&self) -> Result<u64, String> {
        self.with_state(|state| state.vote_ref().leader_id.term).await
    }

    /// Returns whether Raft has been initialized. Fails if Raft has stopped.
    pub(crate) async fn is_initialized(&self) -> Result<bool, String> {
        self.with_state(|state| state.log_ids.last().is_some() || state.vote_ref().leader_id.term > 0)
            .await
    }

    /// Appends an encoded command and waits until it is applied. Returns the log index and the encoded response.
    pub(crate) async fn write(&self, command: Bytes) -> Result<(u64, Bytes), WriteError> {
        let written = self.gate().run(self.raft.client_write(Payload(command))).await;
        match written.map_err(|closing| WriteError::Failed(closing.to_string()))? {
            Ok(response) => Ok((response.log_id.index, response.data.0)),
            Err(error) => match error.forward_to_leader() {
                Some(forward) => Err(WriteError::NotLeader(forward.leader_id)),
                None => Err(WriteError::Failed(describe(&error))),
            },
        }
    }

    /// Adds a learner, without waiting for it to catch up.
    pub(crate) async fn add_learner(&self, member: MemberId) -> Result<(), String> {
        let change = self.raft.add_learner(member, (), false);
        self.gate().call(change).await.map(drop)
    }

    /// Removes a learner.
    pub(crate) async fn remove_learner(&self, member: MemberId) -> Result<(), String> {
        let change = ChangeMembers::<MemberId, ()>::RemoveNodes(BTreeSet::from([member]));
        let change = self.raft.change_membership(change, false);
        self.gate().call(change).await.map(drop)
    }

    /// Replaces the voters through joint consensus. With `keep_as_learners`, the removed voters become learners.
    pub(crate) async fn replace_voters(
        &self,
        voters: BTreeSet<MemberId>,
        keep_as_learners: bool,
    ) -> Result<(), String> {
        let change = ChangeMembers::<MemberId, ()>::ReplaceAllVoters(voters);
        let change = self.raft.change_membership(change, keep_as_learners);
        self.gate().call(change).await.map(drop)
    }

    /// Starts a leadership transfer, without waiting for it to complete.
    pub(crate) async fn transfer_leader(&self, to: MemberId) -> Result<(), String> {
        self.gate().call(self.raft.trigger().transfer_leader(to)).await
    }

    /// Sends a heartbeat now, if this replica is the leader. The learners in `skipped` get it only if it has news.
    pub(crate) async fn trigger_heartbeat(&self, skipped: BTreeSet<MemberId>) -> Result<(), String> {
        let last_index = self.status().last_log_index;
        *self.network.beat.lock() = Beat { last_index, skipped };
        self.gate().call(self.raft.trigger().heartbeat()).await
    }

    /// Starts an election now, beginning with a pre-vote.
    pub(crate) async fn trigger_pre_vote(&self) -> Result<(), String> {
        self.gate().call(self.raft.trigger().elect(true)).await
    }

    /// Starts a snapshot, unless one is being written.
    pub(super) async fn trigger_snapshot(&self) -> Result<(), String> {
        self.gate().call(self.raft.trigger().snapshot()).await
    }

    /// Starts to purge the log up to `index`.
    pub(super) async fn trigger_purge(&self, index: u64) -> Result<(), String> {
        self.gate().call(self.raft.trigger().purge_log(index)).await
    }

    /// Sets whether this replica campaigns when its election timeout expires.
    pub(crate) fn enable_elections(&self, enabled: bool) {
        self.raft.runtime_config().elect(enabled);
    }

    /// Starts or stops openraft's timer, which checks for due heartbeats and elections five times per heartbeat.
    pub(crate) fn enable_ticks(&self, enabled: bool) {
        self.raft.runtime_config().tick(enabled);
    }

    /// Writes a snapshot of all applied entries, and purges the log up to it.
    pub(crate) async fn compact_log(&self) -> Result<(), String> {
        let wanted = self.status().applied_index();
        let mut server_state = self.watch_server_state();
        let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
        while self.metrics().snapshot.is_none_or(|at| at.index < wanted) {
            self.trigger_snapshot().await?;
            // Not every step of a snapshot changes the server state.
            let changed = tokio::time::timeout(Duration::from_millis(100), server_state.changed()).await;
            if let Ok(Err(RaftStopped)) = changed {
                return Err("the replica stopped".into());
            }
            if tokio::time::Instant::now() > deadline {
                return Err("no snapshot within 10 s".into());
            }
        }
        self.trigger_purge(wanted).await
    }
}
