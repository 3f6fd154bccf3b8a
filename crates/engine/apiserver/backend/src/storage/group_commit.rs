//! Group commit: transactions that arrive while earlier ones are in flight share one Raft log entry.
//!
//! There is no task: the requests of a group drive its proposal together, and it is dropped with the last of them. A
//! single writer proposes directly.

use std::sync::Arc;
use std::time::Duration;

use engenho_store::{
    NestedTxn, Op, StoreClient, StoreCommand, StoreError, StoreResponse, Txn, TxnResponse, WriteError,
};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::WRITE_TIMEOUT;

/// Number of entries in flight at which transactions start to form groups.
const ENTRIES_MAX: usize = 2;
/// Maximum wait of a group for an earlier entry. A slow link or an election therefore adds no more than this to a write.
const WAIT_MAX: Duration = Duration::from_millis(5);
/// Maximum number of transactions in a group.
const TXNS_MAX: usize = 32;
/// Maximum size of the values of a transaction in a group.
const TXN_BYTES_MAX: usize = 32 * 1024;

type Proposal = BoxFuture<'static, Result<Arc<[Result<TxnResponse, StoreError>]>, WriteError>>;

type AuthoredTxn = (NestedTxn, Arc<str>);

/// The newest group of one fence.
struct Group {
    fence: Option<u64>,
    /// The transactions and their authors. Emptied when the group is proposed.
    txns: Arc<Mutex<Vec<AuthoredTxn>>>,
    proposal: WeakShared<Proposal>,
}

/// The groups of one API server.
pub(super) struct GroupCommit {
    entries: Arc<Semaphore>,
    /// For writes without a fence, and with one.
    newest: [Mutex<Option<Group>>; 2],
}

impl GroupCommit {
    pub(crate) fn new() -> Self {
        Self {
            entries: Arc::new(Semaphore::new(ENTRIES_MAX)),
            newest: Default::default(),
        }
    }

    /// Commits a transaction; with `fence`, only in that Raft term. It gets its own revision and result.
    pub(crate) async fn commit(
        &self,
        client: &StoreClient,
        txn: Txn,
        fence: Option<u64>,
    ) -> Result<TxnResponse, WriteError> {
        let permit = self.entries.try_acquire();
        if permit.is_ok() || value_bytes(&txn) > TXN_BYTES_MAX {
            return client.txn(txn, fence, WRITE_TIMEOUT).await;
        }
        let grouped = NestedTxn(vec![txn.clone()]);
        grouped.validate(client.ops_max)?;
        let (proposal, index) = self.join(client, grouped, fence);
        let result = proposal.await?.get(index).cloned().ok_or(WriteError::Mismatch)?;
        match result {
            // Nothing was applied, because the others' results had filled the response.
            Err(StoreError::AnswerTooLarge { .. }) => client.txn(txn, fence, WRITE_TIMEOUT).await,
            result => Ok(result?),
        }
    }

    /// Adds a transaction to the newest group or to a new one, and returns its position there.
    fn join(&self, client: &StoreClient, txn: NestedTxn, fence: Option<u64>) -> (Shared<Proposal>, usize) {
        let txn = (txn, Arc::clone(&client.user));
        let mut newest = self.newest[usize::from(fence.is_some())].lock();
        if let Some(group) = newest.as_ref().filter(|group| group.fence == fence)
            && let Some(proposal) = group.proposal.upgrade()
        {
            let mut txns = group.txns.lock();
            if (1..TXNS_MAX).contains(&txns.len()) {
                txns.push(txn);
                return (proposal, txns.len() - 1);
            }
        }
        let txns = Arc::new(Mutex::new(vec![txn]));
        let (client, entries, waiting) = (client.clone(), Arc::clone(&self.entries), Arc::clone(&txns));
        let proposal: Proposal = Box::pin(async move {
            let _permit = tokio::time::timeout(WAIT_MAX, entries.acquire()).await;
            let (txns, users): (Vec<_>, Vec<_>) = std::mem::take(&mut *waiting.lock()).into_iter().unzip();
            let command = StoreCommand::Batch(txns);
            match client.propose_for(&users, &command, fence, WRITE_TIMEOUT).await? {
                StoreResponse::Batch(results) => Ok(results.into()),
                _ => Err(WriteError::Mismatch),
            }
        });
        let proposal = proposal.shared();
        *newest = proposal.downgrade().map(|proposal| Group { fence, txns, proposal });
        (proposal, 0)
    }
}

fn value_bytes(txn: &Txn) -> usize {
    let bytes = |op: &Op| match op {
        Op::Put { value, .. } => value.len(),
        _ => 0,
    };
    txn.success.iter().map(bytes).sum()
}

#[cfg(test)]
mod tests {
    use engenho_store::{Compare, testing};
    use futures_util::future::join_all;
    use revoada_core::consensus::ProposeError;

    use super::*;

    fn create(key: usize) -> Txn {
        Txn {
            compares: vec![Compare::absent(key.to_string())],
            success: vec![Op::put(key.to_string(), "v")],
            failure: Vec::new(),
        }
    }

    /// Returns groups whose earlier entries never finish.
    fn stalled() -> (GroupCommit, StoreClient) {
        let groups = GroupCommit::new();
        groups.entries.forget_permits(ENTRIES_MAX);
        (groups, testing::client())
    }

    #[tokio::test(start_paused = true)]
    async fn grouped_transactions_share_entries_and_keep_their_results() {
        let (groups, client) = stalled();
        let results = join_all((0..2 * TXNS_MAX).map(|n| groups.commit(&client, create(n / 2), None))).await;
        for (n, result) in results.into_iter().map(Result::unwrap).enumerate() {
            let stored = client.store.get((n / 2).to_string().as_bytes()).unwrap();
            assert_eq!((result.succeeded, result.revision), (n % 2 == 0, stored.mod_revision));
        }
        assert_eq!(client.consensus.status().applied, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn stale_fence_fails_only_its_own_transactions() {
        let (groups, client) = stalled();
        let fences = [None, Some(1), Some(0), Some(1), None].into_iter().enumerate();
        let mut results = join_all(fences.map(|(n, fence)| groups.commit(&client, create(n), fence))).await;
        assert_eq!(
            results.remove(2),
            Err(ProposeError::Fenced { fence: 0, term: 1 }.into())
        );
        assert!(results.into_iter().all(|result| result.unwrap().succeeded));
    }

    #[tokio::test(start_paused = true)]
    async fn group_lives_as_long_as_one_of_its_requests() {
        let (groups, client) = stalled();
        assert!(groups.commit(&client, create(0), None).now_or_never().is_none());
        let [mut first, mut second] = [1, 2].map(|n| Box::pin(groups.commit(&client, create(n), None)));
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.await.unwrap().succeeded);
        assert!(client.store.get(b"0").is_none());
    }
}
