//! Linearizable reads (ReadIndex) on any replica. All waiting readers share the next round trip to the leader.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::consensus::{ProposeError, ReadError};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Shared;
use super::propose::{Attempt, member_id, read_index_at};
use super::retry_pacer::PAUSE;
use crate::rpc::{call, pb};

/// Timeout of one attempt at one leader.
const ATTEMPT: Duration = Duration::from_millis(700);

/// Time to wait for suspect voters before a read fails for lack of a quorum.
const SUSPECT_WAIT: Duration = Duration::from_millis(1_500);

type Waiter = oneshot::Sender<Result<u64, ReadError>>;

/// Batches the readers that arrive during a ReadIndex round. The next round serves all of them.
#[derive(Default)]
pub(crate) struct ReadBatcher {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiting: Vec<Waiter>,
    running: bool,
}

impl ReadBatcher {
    /// Returns the index that must be applied before a read that starts now.
    pub(crate) async fn index(&self, shared: &Arc<Shared>, deadline: Duration) -> Result<u64, ReadError> {
        if let Some(index) = shared.running().and_then(|replica| replica.sole_voter_index()) {
            return Ok(index);
        }
        let (tx, rx) = oneshot::channel();
        let start = {
            let mut state = self.state.lock();
            state.waiting.push(tx);
            !std::mem::replace(&mut state.running, true)
        };
        if start {
            let owner = Arc::clone(shared);
            shared.spawn("read index", run(owner));
        }
        match tokio::time::timeout(deadline, rx).await {
            Ok(Ok(result)) => result,
            _ => Err(match shared.quorum_lost() {
                Some(ProposeError::NoQuorum { missing, voters }) => ReadError::NoQuorum { missing, voters },
                _ => ReadError::Timeout {
                    waited_ms: deadline.as_millis() as u64,
                },
            }),
        }
    }
}

/// Runs rounds until no reader is waiting. A reader that arrives during a round waits for the next one, because the
/// current round's index may predate the read.
async fn run(shared: Arc<Shared>) {
    loop {
        let batch = {
            let mut state = shared.requests.reads.state.lock();
            let batch = std::mem::take(&mut state.waiting);
            if batch.is_empty() {
                state.running = false;
                return;
            }
            batch
        };
        let result = round(&shared).await;
        for waiter in batch {
            let _ = waiter.send(result.clone());
        }
    }
}

async fn round(shared: &Arc<Shared>) -> Result<u64, ReadError> {
    let started = Instant::now();
    let deadlines = &shared.deadlines;
    let mut hint = None;
    loop {
        let presumed = shared.leader_hint();
        let leader = hint.take().or(presumed);
        // The index belongs to the current replica's epoch. The reader later checks that the replica has not changed.
        let attempt = match (leader, shared.running()) {
            (Some(leader), Some(replica)) if leader == shared.me => {
                read_index_at(shared, &replica, deadlines.scale(ATTEMPT)).await
            }
            (Some(leader), Some(replica)) => ask(shared, leader, replica.epoch).await,
            _ => Err(Attempt::NotLeader(None)),
        };
        match attempt {
            Ok(index) => return Ok(index),
            Err(Attempt::NotLeader(Some(leader))) if leader != shared.me => hint = Some(leader),
            Err(Attempt::Retry(reason)) => tracing::debug!(%reason, "retrying ReadIndex"),
            Err(_) => {}
        }
        // Wait for suspect voters, but not for dead ones.
        let lost = if started.elapsed() > SUSPECT_WAIT {
            shared.quorum_lost()
        } else {
            shared.quorum_dead()
        };
        if let Some(ProposeError::NoQuorum { missing, voters }) = lost {
            return Err(ReadError::NoQuorum { missing, voters });
        }
        if started.elapsed() > deadlines.scale(Duration::from_secs(3)) {
            return Err(ReadError::Timeout {
                waited_ms: started.elapsed().as_millis() as u64,
            });
        }
        if hint.is_none() && shared.leader_hint() == presumed {
            let _ = tokio::time::timeout(PAUSE, shared.next_election()).await;
        }
    }
}

async fn ask(shared: &Shared, leader: revoada_core::MemberId, epoch: u64) -> Result<u64, Attempt> {
    use pb::read_index_reply::Result as R;
    let attempt = shared.deadlines.scale(ATTEMPT);
    let mut client = shared.rpc.peer(leader);
    let request = pb::ReadIndexRequest {
        deadline_ms: attempt.as_millis() as u32,
        epoch,
    };
    let reply = tokio::select! {
        reply = call(leader, attempt, client.read_index(request)) => reply.map_err(|error| Attempt::Retry(error.to_string()))?,
        () = shared.leader_moved(Some(leader)) => return Err(Attempt::NotLeader(None)),
    };
    match reply.result {
        Some(R::Index(index)) => Ok(index),
        Some(R::NotLeader(not)) => Err(Attempt::NotLeader(member_id(&not.leader))),
        Some(R::NoQuorum(_)) => Err(Attempt::NoQuorum),
        Some(R::Failure(failure)) => Err(Attempt::Retry(failure.message)),
        None => Err(Attempt::Retry("empty response".into())),
    }
}
