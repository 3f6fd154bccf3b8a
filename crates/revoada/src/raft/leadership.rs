//! Whether this replica leads, by the word of a majority: what a linearizable read has to know.
//!
//! The library's own confirmation notes by position which request an answer is for, so the answer to an append passes for
//! one to a later request that ends at the same entry. Answers that a broken link held back then confirm a leader that
//! was replaced meanwhile. Here each question has an answer of its own.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::RaftState;
use openraft::network::{RPCOption, RaftNetworkFactory as _, RaftNetworkV2 as _};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::view::is_majority;
use tokio::time::Instant;

use super::replica::Replica;
use super::timing::Timing;
use super::types::{TypeConfig, Vote};

type C = TypeConfig;

/// Why leadership was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unconfirmed {
    /// Another member leads, or nobody that is known of.
    #[error("another member leads")]
    Elsewhere(Option<MemberId>),
    /// Nothing of this term is committed yet: what earlier ones committed isn't known for sure.
    #[error("the term has just begun")]
    Early,
    /// Too few answered in time.
    #[error("no majority confirmed in time")]
    NoMajority,
    /// The consensus core stopped.
    #[error("this replica stopped: {0}")]
    Stopped(String),
}

/// What a leader claims.
struct Claim {
    vote: Vote,
    /// Everything up to here is committed.
    index: u64,
    /// Each of these needs a majority of its own.
    configs: Vec<BTreeSet<MemberId>>,
}

/// The last word of a majority, for as long as nobody else can have been elected (Ongaro's thesis, 6.4.1): a voter that has
/// heard its leader neither stands nor votes for at least the shortest election timeout.
pub struct ReadLease {
    /// Whether this member uses it when it leads. It keeps its promises to others either way.
    is_used: bool,
    /// That timeout, but no more than the default, which holds even if other voters were given another one.
    promised: Duration,
    opened: Instant,
    /// What was confirmed, and when that was asked.
    last: Mutex<Option<(Claim, Instant)>>,
    /// The last term whose leadership was offered to another member, which is elected whatever voters have promised.
    given_up: AtomicU64,
}

impl ReadLease {
    pub(super) fn new(timing: Timing) -> Self {
        Self {
            is_used: timing.lease_reads,
            promised: Duration::from_millis(timing.election_min_ms.min(Timing::default().election_min_ms)),
            opened: Instant::now(),
            last: Mutex::new(None),
            given_up: AtomicU64::new(0),
        }
    }

    fn covers(&self, claim: &Claim) -> bool {
        // A leader that takes itself out may leave a sole voter behind, which elects itself at once.
        let stays = claim
            .configs
            .iter()
            .all(|voters| voters.contains(&claim.vote.leader_id.voted_for));
        let is_fresh = |(last, asked): &(Claim, Instant)| {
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

    /// Whether this voter may have given its word just before it was started again, and has forgotten.
    pub(super) fn may_be_promised(&self) -> bool {
        self.opened.elapsed() < self.promised
    }
}

fn claim(me: MemberId, state: &RaftState<C>) -> Result<Claim, Unconfirmed> {
    let vote = state.vote_ref();
    let leader = vote.committed.then_some(vote.leader_id.voted_for);
    if leader != Some(me) || !state.server_state.is_leader() {
        return Err(Unconfirmed::Elsewhere(leader.filter(|leader| *leader != me)));
    }
    let committed = state.cluster_committed().ok_or(Unconfirmed::Early)?;
    if **committed.committed_leader_id() != vote.leader_id.term {
        return Err(Unconfirmed::Early);
    }
    Ok(Claim {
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
    /// The index that a read begun now has to see applied. A majority says, after this call began, that it follows no
    /// later leader (Ongaro's thesis, 6.4), unless a [`ReadLease`] stands for that.
    pub async fn confirmed_index(&self, deadline: Duration) -> Result<u64, Unconfirmed> {
        tokio::time::timeout(deadline, self.confirm())
            .await
            .unwrap_or(Err(Unconfirmed::NoMajority))
    }

    async fn confirm(&self) -> Result<u64, Unconfirmed> {
        let me = self.me;
        let claim = self.raft.with_raft_state(move |state| claim(me, state)).await;
        let claim = claim.map_err(|fatal| Unconfirmed::Stopped(fatal.to_string()))??;
        let (index, vote, began) = (claim.index, claim.vote, Instant::now());
        if self.network.lease.covers(&claim) {
            return Ok(index);
        }
        let others: BTreeSet<MemberId> = claim.configs.iter().flatten().copied().filter(|id| *id != me).collect();
        let mut asked: FuturesUnordered<_> = others.into_iter().map(|peer| self.ask(peer, &vote)).collect();
        // Its own word is in the claim.
        let mut agreed = BTreeSet::from([me]);
        while !claim.configs.iter().all(|voters| is_majority(voters, &agreed)) {
            match asked.next().await {
                Some((peer, Some(true))) => drop(agreed.insert(peer)),
                Some((_, Some(false))) => return Err(Unconfirmed::Elsewhere(None)),
                Some((_, None)) => {}
                None => return Err(Unconfirmed::NoMajority),
            }
        }
        *self.network.lease.last.lock() = Some((claim, began));
        Ok(index)
    }

    /// Whether `peer` follows nobody later than `vote`; `None` if it does not say.
    async fn ask(&self, peer: MemberId, vote: &Vote) -> (MemberId, Option<bool>) {
        // An append of nothing, after nothing: it conflicts with no log.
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
                tracing::trace!(%error, peer = %peer.short(), "leadership is not confirmed");
                None
            }
        };
        (peer, answer)
    }
}

/// How long one voter may take.
const ASK_DEADLINE: Duration = Duration::from_millis(500);
