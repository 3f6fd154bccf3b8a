//! ReadIndex and lease reads: the quorum's confirmation of leadership that a linearizable read requires.
//!
//! openraft's own confirmation matches responses to requests by log position, so the response to one append also counts
//! for a later request that ends at the same entry. Responses delayed by a broken link can then confirm a leader that
//! has since been replaced. Here every request waits for its own response.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::RaftState;
use openraft::network::{RPCOption, RaftNetworkFactory as _, RaftNetworkV2 as _};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest};
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::view::is_majority;
use tokio::time::Instant;

use super::replica::Replica;
use super::timing::Timing;
use super::types::{TypeConfig, Vote};

type C = TypeConfig;

/// Error confirming leadership.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadIndexError {
    /// This member is not the leader. Carries the leader, if one is known.
    #[error("another member leads")]
    NotLeader(Option<MemberId>),
    /// No entry of this term is committed yet, so the commit index of earlier terms is not certain.
    #[error("the term has just begun")]
    Early,
    /// No quorum responded in time.
    #[error("no majority confirmed in time")]
    NoMajority,
    /// Raft has stopped.
    #[error("this replica stopped: {0}")]
    Stopped(String),
}

/// The leader's state to be confirmed.
struct LeaderClaim {
    vote: Vote,
    /// The commit index.
    index: u64,
    /// The voter sets, two during joint consensus. Each needs its own majority.
    configs: Vec<BTreeSet<MemberId>>,
}

impl LeaderClaim {
    /// Returns the commit index, if `me` is the only voter.
    fn sole_voter_index(&self, me: MemberId) -> Option<u64> {
        let is_alone = self.configs.iter().all(|voters| voters.iter().eq([&me]));
        is_alone.then_some(self.index)
    }
}

/// Leader lease: the last quorum confirmation stays valid while no other leader can have been elected (Ongaro's thesis,
/// 6.4.1). After a message from its leader, a voter neither campaigns nor votes for at least the minimum election
/// timeout.
pub(crate) struct ReadLease {
    /// True if this member serves reads from the lease when it leads. It honours other leaders' leases either way.
    is_used: bool,
    /// The minimum election timeout, capped at the default so that it holds even if other voters have another setting.
    promised: Duration,
    opened: Instant,
    /// The last confirmed claim, and the time at which its confirmation started.
    last: Mutex<Option<(LeaderClaim, Instant)>>,
    /// The last term in which a leadership transfer was started. The target is elected regardless of the voters'
    /// promises.
    given_up: AtomicU64,
    /// As a follower: the arrival of the last AppendEntries request, which renews this voter's promise.
    last_append: Mutex<Instant>,
    /// Notified of a request that follows a pause, as heartbeats do while the log is idle.
    resumed: tokio::sync::Notify,
    /// Held while the promise is being released, so that no request renews it in the meantime.
    releasing: tokio::sync::Mutex<()>,
}

impl ReadLease {
    pub(super) fn new(timing: Timing) -> Self {
        Self {
            is_used: timing.lease_reads,
            promised: Duration::from_millis(timing.election_min_ms.min(Timing::default().election_min_ms)),
            opened: Instant::now(),
            last: Mutex::new(None),
            given_up: AtomicU64::new(0),
            last_append: Mutex::new(Instant::now()),
            resumed: tokio::sync::Notify::new(),
            releasing: tokio::sync::Mutex::new(()),
        }
    }

    fn covers(&self, claim: &LeaderClaim) -> bool {
        // A leader that removes itself may leave a sole voter, which elects itself immediately.
        let stays = claim
            .configs
            .iter()
            .all(|voters| voters.contains(&claim.vote.leader_id.voted_for));
        let is_fresh = |(last, asked): &(LeaderClaim, Instant)| {
            asked.elapsed() < self.promised / 2 && (last.vote, &last.configs) == (claim.vote, &claim.configs)
        };
        self.is_used
            && stays
            && self.last.lock().as_ref().is_some_and(is_fresh)
            && claim.vote.leader_id.term > self.given_up.load(Ordering::SeqCst)
    }

    pub(super) fn give_up(&self, vote: &Vote) {
        self.given_up.fetch_max(vote.leader_id.term, Ordering::SeqCst);
    }

    /// Records an AppendEntries request. Returns false if it must be rejected, because the promise is being released.
    pub(super) fn renew(&self) -> bool {
        let mut last_append = self.last_append.lock();
        let now = Instant::now();
        if now - std::mem::replace(&mut *last_append, now) > self.promised / 6 {
            self.resumed.notify_one();
        }
        self.releasing.try_lock().is_ok()
    }

    /// Returns true if this voter may have granted a lease just before it restarted, and lost that state.
    pub(super) fn may_be_promised(&self) -> bool {
        self.opened.elapsed() < self.promised
    }
}

fn claim(me: MemberId, state: &RaftState<C>) -> Result<LeaderClaim, ReadIndexError> {
    let vote = state.vote_ref();
    let leader = vote.committed.then_some(vote.leader_id.voted_for);
    if leader != Some(me) || !state.server_state.is_leader() {
        return Err(ReadIndexError::NotLeader(leader.filter(|leader| *leader != me)));
    }
    let committed = state.cluster_committed().ok_or(ReadIndexError::Early)?;
    if **committed.committed_leader_id() != vote.leader_id.term {
        return Err(ReadIndexError::Early);
    }
    Ok(LeaderClaim {
        vote: *vote,
        index: committed.index,
        configs: state
            .membership_state
            .effective()
            .membership()
            .get_joint_config()
            .clone(),
    })
}

impl Replica {
    /// Returns the arrival time of the last AppendEntries request, or the start of this Raft instance.
    pub(crate) fn last_append(&self) -> Instant {
        *self.network.lease.last_append.lock()
    }

    /// Completes when an AppendEntries request arrives after a pause. It supports one caller.
    pub(crate) async fn appends_resumed(&self) {
        self.network.lease.resumed.notified().await;
    }

    /// Lets this voter vote and campaign before openraft's longer leader lease has expired. Returns false, and does
    /// nothing, while a leader may still rely on this voter's promise for lease reads.
    pub(crate) async fn release_leader(&self) -> bool {
        let lease = &self.network.lease;
        let _releasing = lease.releasing.lock().await;
        let vote = self.metrics().vote;
        let leader = vote.leader_id.voted_for;
        if self.last_append().elapsed() < lease.promised || !vote.committed || leader == self.me {
            return false;
        }
        // A transfer to another member has no effect on this one but to end the leader's lease.
        let request = TransferLeaderRequest::new(vote, leader, None);
        self.gate()
            .call(self.raft.handle_transfer_leader(request))
            .await
            .is_ok()
    }

    /// Returns the index that must be applied before a read that starts now. After this call starts, a quorum confirms
    /// that it has seen no later term (Ongaro's thesis, 6.4), unless a [`ReadLease`] covers the read.
    pub(crate) async fn confirmed_index(&self, deadline: Duration) -> Result<u64, ReadIndexError> {
        let confirming = async {
            let mut applied = self.machine.applied();
            applied.mark_unchanged();
            match self.confirm().await {
                // The first entry of the term is about to be committed.
                Err(ReadIndexError::Early) if applied.changed().await.is_ok() => self.confirm().await,
                result => result,
            }
        };
        tokio::time::timeout(deadline, confirming)
            .await
            .unwrap_or(Err(ReadIndexError::NoMajority))
    }

    /// Returns the last confirmed index, if this replica was then the only voter and its log still ends there.
    ///
    /// Another leader needs a configuration entry, which is in this log before any peer can have it. The read therefore
    /// needs no round trip to the Raft task, and no assumption about clocks.
    pub(crate) fn sole_voter_index(&self) -> Option<u64> {
        let index = self.network.lease.last.lock().as_ref()?.0.sole_voter_index(self.me)?;
        let status = self.status();
        let is_leading = status.is_leader && status.failure.is_none() && self.gate().check().is_ok();
        (is_leading && self.store.last_index() == Some(index)).then_some(index)
    }

    async fn confirm(&self) -> Result<u64, ReadIndexError> {
        let me = self.me;
        let claim = self.with_state(move |state| claim(me, state)).await;
        let claim = claim.map_err(ReadIndexError::Stopped)??;
        let (index, vote, began) = (claim.index, claim.vote, Instant::now());
        if self.network.lease.covers(&claim) {
            return Ok(index);
        }
        let others: BTreeSet<MemberId> = claim.configs.iter().flatten().copied().filter(|id| *id != me).collect();
        let mut asked: FuturesUnordered<_> = others.into_iter().map(|peer| self.ask(peer, &vote)).collect();
        // The leader counts itself.
        let mut agreed = BTreeSet::from([me]);
        while !claim.configs.iter().all(|voters| is_majority(voters, &agreed)) {
            match asked.next().await {
                Some((peer, Some(true))) => drop(agreed.insert(peer)),
                Some((_, Some(false))) => return Err(ReadIndexError::NotLeader(None)),
                Some((_, None)) => {}
                None => return Err(ReadIndexError::NoMajority),
            }
        }
        *self.network.lease.last.lock() = Some((claim, began));
        Ok(index)
    }

    /// Asks `peer` to confirm that it has seen no vote later than `vote`. The result is `None` if it does not respond.
    async fn ask(&self, peer: MemberId, vote: &Vote) -> (MemberId, Option<bool>) {
        // An empty AppendEntries without a previous log id conflicts with no log.
        let request = AppendEntriesRequest {
            vote: *vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let mut target = self.network.clone().new_client(peer, &()).await;
        let option = RPCOption::new(self.deadlines().scale(ASK_DEADLINE));
        let answer = match target.append_entries(request, option).await {
            Ok(AppendEntriesResponse::HigherVote(_)) => Some(false),
            Ok(_) => Some(true),
            Err(error) => {
                tracing::trace!(%error, peer = %peer.short(), "failed to confirm leadership with a voter");
                None
            }
        };
        (peer, answer)
    }
}

/// Timeout of one voter's confirmation.
const ASK_DEADLINE: Duration = Duration::from_millis(500);
