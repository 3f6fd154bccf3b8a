//! Group commit: transactions that arrive while earlier ones are in flight share the next Raft log entry.
//!
//! A single writer is not delayed. Under load, hundreds of transactions share one proposal, one message to each
//! follower, and one row in the deduplication table.

use engenho_store::{NestedTxn, Op, StoreCommand, StoreResponse, TxnResponse};
use futures_util::StreamExt;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tonic::Status;

use crate::replica::{DEADLINE, Replica};
use crate::status;

/// Maximum number of log entries in flight. The second is sent while the first is being written.
const ENTRIES_MAX: usize = 2;
/// Number of transactions, and of bytes, at which a log entry is full.
const ENTRY_TXNS: usize = 512;
const ENTRY_BYTES: usize = 256 * 1024;
/// Maximum number of queued transactions, and their maximum total size.
const WAITING_MAX: usize = 32_768;
const WAITING_BYTES_MAX: usize = 512 << 20;

pub(crate) struct QueuedWrite {
    txn: NestedTxn,
    bytes: usize,
    reply: oneshot::Sender<Result<TxnResponse, Status>>,
}

/// Queue of writes that have not been proposed yet.
pub(crate) struct CommitQueue {
    writes: mpsc::Sender<QueuedWrite>,
    bytes: Semaphore,
}

impl CommitQueue {
    /// Creates the queue, and the receiver to pass to [`Replica::commit_all`].
    pub(crate) fn new() -> (Self, mpsc::Receiver<QueuedWrite>) {
        let (writes, waiting) = mpsc::channel(WAITING_MAX);
        (
            Self {
                writes,
                bytes: Semaphore::new(WAITING_BYTES_MAX),
            },
            waiting,
        )
    }

    /// Commits a transaction whose approximate size is `bytes`.
    pub(crate) async fn commit(&self, txn: NestedTxn, bytes: usize) -> Result<TxnResponse, Status> {
        let budget = self.bytes.try_acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX));
        budget.map_err(|_| status::TOO_MANY_REQUESTS)?.forget();
        let (reply, receiver) = oneshot::channel();
        if let Err(refused) = self.writes.try_send(QueuedWrite { txn, bytes, reply }) {
            self.bytes.add_permits(bytes);
            return Err(Status::from(match refused {
                mpsc::error::TrySendError::Full(_) => status::TOO_MANY_REQUESTS,
                mpsc::error::TrySendError::Closed(_) => status::STOPPED,
            }));
        }
        let receiver = tokio::time::timeout(DEADLINE, receiver)
            .await
            .map_err(|_| status::TIMEOUT)?;
        receiver.map_err(|_| status::STOPPED)?
    }
}

impl Replica {
    /// Commits queued writes until the future is dropped.
    pub(crate) async fn commit_all(self, waiting: mpsc::Receiver<QueuedWrite>) {
        let budget = &self.queue.bytes;
        let entries = futures_util::stream::unfold(waiting, |mut waiting| async move {
            let first = waiting.recv().await?;
            // Yield so that requests that arrived together with this one can join the batch.
            tokio::task::yield_now().await;
            let (mut bytes, mut writes) = (first.bytes, vec![first]);
            while bytes < ENTRY_BYTES
                && writes.len() < ENTRY_TXNS
                && let Ok(next) = waiting.try_recv()
            {
                bytes += next.bytes;
                writes.push(next);
            }
            budget.add_permits(bytes);
            Some((writes, waiting))
        });
        entries
            .for_each_concurrent(ENTRIES_MAX, |writes| self.commit_entry(writes))
            .await;
    }

    async fn commit_entry(&self, mut writes: Vec<QueuedWrite>) {
        writes.retain(|write| !write.reply.is_closed());
        let grows = |write: &QueuedWrite| {
            write
                .txn
                .ops()
                .any(|op| matches!(op, Op::Put { .. } | Op::Update { .. }))
        };
        let growth: usize = writes
            .iter()
            .filter(|write| grows(write))
            .map(|write| write.bytes)
            .sum();
        if growth > 0
            && let Err(refusal) = self.check_quota(growth as u64).await
        {
            for write in writes.extract_if(.., |write| grows(write)) {
                let _ = write.reply.send(Err(refusal.clone()));
            }
        }
        if writes.is_empty() {
            return;
        }
        let (txns, replies): (Vec<_>, Vec<_>) = writes.into_iter().map(|write| (write.txn, write.reply)).unzip();
        let results = self
            .propose_batch(txns)
            .await
            .unwrap_or_else(|failure| vec![Err(failure); replies.len()]);
        for (reply, result) in replies.into_iter().zip(results) {
            // The client may have disconnected.
            let _ = reply.send(result);
        }
    }

    async fn propose_batch(&self, txns: Vec<NestedTxn>) -> Result<Vec<Result<TxnResponse, Status>>, Status> {
        let StoreResponse::Batch(results) = self.propose(StoreCommand::Batch(txns)).await? else {
            return Err(status::mismatch());
        };
        self.applied(results.iter().flatten().next_back().map_or(0, |last| last.revision))
            .await?;
        Ok(results
            .into_iter()
            .map(|result| result.map_err(status::of_store))
            .collect())
    }
}
