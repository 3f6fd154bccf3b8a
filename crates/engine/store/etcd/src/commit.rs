//! Group commit: transactions that wait while others are on their way share the next entry of the log.
//!
//! A lone writer waits for nobody. Among many, one proposal, one message to each follower and one row in the table of
//! retries serve hundreds.

use engenho_store::{NestedTxn, Op, StoreCommand, StoreResponse, TxnResponse};
use futures_util::StreamExt;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tonic::Status;

use crate::replica::{DEADLINE, Replica};
use crate::status;

/// Entries on their way at once: while one is written, the next is sent.
const ENTRIES_MAX: usize = 2;
/// An entry takes no further transaction once it has so many, or so many bytes.
const ENTRY_TXNS: usize = 512;
const ENTRY_BYTES: usize = 256 * 1024;
/// Most transactions that wait, and most bytes of them.
const WAITING_MAX: usize = 32_768;
const WAITING_BYTES_MAX: usize = 512 << 20;

pub(crate) struct Write {
    txn: NestedTxn,
    bytes: usize,
    answer: oneshot::Sender<Result<TxnResponse, Status>>,
}

/// Where writes wait.
pub(crate) struct Queue {
    writes: mpsc::Sender<Write>,
    bytes: Semaphore,
}

impl Queue {
    /// The queue, and its other end for [`Replica::commit_all`].
    pub fn new() -> (Self, mpsc::Receiver<Write>) {
        let (writes, waiting) = mpsc::channel(WAITING_MAX);
        (
            Self {
                writes,
                bytes: Semaphore::new(WAITING_BYTES_MAX),
            },
            waiting,
        )
    }

    /// Commits a transaction of about `bytes`.
    pub async fn commit(&self, txn: NestedTxn, bytes: usize) -> Result<TxnResponse, Status> {
        let room = self.bytes.try_acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX));
        room.map_err(|_| status::TOO_MANY_REQUESTS)?.forget();
        let (answer, answered) = oneshot::channel();
        if let Err(refused) = self.writes.try_send(Write { txn, bytes, answer }) {
            self.bytes.add_permits(bytes);
            return Err(Status::from(match refused {
                mpsc::error::TrySendError::Full(_) => status::TOO_MANY_REQUESTS,
                mpsc::error::TrySendError::Closed(_) => status::STOPPED,
            }));
        }
        let answered = tokio::time::timeout(DEADLINE, answered)
            .await
            .map_err(|_| status::TIMEOUT)?;
        answered.map_err(|_| status::STOPPED)?
    }
}

impl Replica {
    /// Commits what waits, until it is dropped.
    pub async fn commit_all(self, waiting: mpsc::Receiver<Write>) {
        let room = &self.queue.bytes;
        let entries = futures_util::stream::unfold(waiting, |mut waiting| async move {
            let first = waiting.recv().await?;
            // Calls that have arrived with it are still being read.
            tokio::task::yield_now().await;
            let (mut bytes, mut writes) = (first.bytes, vec![first]);
            while bytes < ENTRY_BYTES
                && writes.len() < ENTRY_TXNS
                && let Ok(next) = waiting.try_recv()
            {
                bytes += next.bytes;
                writes.push(next);
            }
            room.add_permits(bytes);
            Some((writes, waiting))
        });
        entries
            .for_each_concurrent(ENTRIES_MAX, |writes| self.commit_entry(writes))
            .await;
    }

    async fn commit_entry(&self, mut writes: Vec<Write>) {
        writes.retain(|write| !write.answer.is_closed());
        let grows = |write: &Write| {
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
                let _ = write.answer.send(Err(refusal.clone()));
            }
        }
        if writes.is_empty() {
            return;
        }
        let (txns, answers): (Vec<_>, Vec<_>) = writes.into_iter().map(|write| (write.txn, write.answer)).unzip();
        let results = self
            .propose_batch(txns)
            .await
            .unwrap_or_else(|failure| vec![Err(failure); answers.len()]);
        for (answer, result) in answers.into_iter().zip(results) {
            // Its client may have left.
            let _ = answer.send(result);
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
