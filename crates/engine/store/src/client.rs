//! Store client: writes through Raft, and linearizable reads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use revoada_core::command::RequestId;
use revoada_core::consensus::{Applied, Consensus, ProposeError, ReadError};

use crate::command::{DecodeError, StoreCommand, Txn};
use crate::lease::LeaseInfo;
use crate::recorder::{Attribution, SYSTEM_USER};
use crate::response::{StoreError, StoreResponse, TxnResponse, decode_response};
use crate::store::Store;

/// Maximum number of operations in a transaction; the default of etcd's `--max-txn-ops`.
const TXN_OPS_MAX: usize = 128;

/// Error of a write.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The command was not committed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The store rejected the command and changed nothing.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The command was applied, but its response cannot be decoded.
    #[error("failed to decode the response to a committed write: {source}")]
    Decode {
        /// The decoding error.
        #[source]
        source: DecodeError,
    },
    /// The command was applied, but the response is of the wrong type.
    #[error("the response to a committed write does not match the command")]
    Mismatch,
}

/// A validated and encoded transaction for [`StoreClient::txn_as`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedTxn(Bytes);

/// Final outcome of a request ID whose transaction was in doubt. See [`StoreClient::settle`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnOutcome {
    /// No transaction was applied under the ID, and none will be.
    Void,
    /// The compares failed or the transaction was rejected. Nothing was written.
    Failed,
    /// The compares succeeded and the transaction was applied.
    Done(TxnResponse),
}

impl TxnOutcome {
    fn of(response: Result<StoreResponse, StoreError>) -> Result<Self, WriteError> {
        match response {
            // Only the transaction that `settle` proposes has no operations.
            Ok(StoreResponse::Txn(txn)) if txn.succeeded && txn.results.is_empty() => Ok(Self::Void),
            Ok(StoreResponse::Txn(txn)) if txn.succeeded => Ok(Self::Done(txn)),
            Ok(StoreResponse::Txn(_)) | Err(_) => Ok(Self::Failed),
            Ok(_) => Err(WriteError::Mismatch),
        }
    }
}

/// A replica's store together with the Raft handle for writing to it.
#[derive(Clone)]
pub struct StoreClient {
    /// The local replica's store.
    pub store: Arc<Store>,
    /// Handle for Raft proposals and read indexes.
    pub consensus: Arc<dyn Consensus>,
    /// Maximum number of operations in a transaction.
    pub ops_max: usize,
    /// The author of this client's writes.
    pub user: Arc<str>,
}

impl StoreClient {
    /// Creates a client with etcd's default limits.
    pub fn new(store: Arc<Store>, consensus: Arc<dyn Consensus>) -> Self {
        Self {
            store,
            consensus,
            ops_max: TXN_OPS_MAX,
            user: SYSTEM_USER.into(),
        }
    }

    /// Commits a transaction; with `fence`, only in that Raft term. The response may arrive before the local replica
    /// has applied the transaction: see [`Store::wait_revision`].
    pub async fn txn(&self, txn: Txn, fence: Option<u64>, deadline: Duration) -> Result<TxnResponse, WriteError> {
        match self.propose(&StoreCommand::Txn(txn), fence, deadline).await? {
            StoreResponse::Txn(response) => Ok(response),
            _ => Err(WriteError::Mismatch),
        }
    }

    /// Validates and commits a command.
    pub async fn propose(
        &self,
        command: &StoreCommand,
        fence: Option<u64>,
        deadline: Duration,
    ) -> Result<StoreResponse, WriteError> {
        self.propose_for(std::slice::from_ref(&self.user), command, fence, deadline)
            .await
    }

    /// Like [`StoreClient::propose`], with the author of each transaction.
    pub async fn propose_for(
        &self,
        users: &[Arc<str>],
        command: &StoreCommand,
        fence: Option<u64>,
        deadline: Duration,
    ) -> Result<StoreResponse, WriteError> {
        let payload = self.encode(command, users)?;
        let applied = self.consensus.propose(payload, fence, deadline).await?;
        Ok(response_of(&applied)??)
    }

    fn encode(&self, command: &StoreCommand, users: &[Arc<str>]) -> Result<Bytes, StoreError> {
        command.validate(self.ops_max)?;
        let encoded = match self
            .store
            .recorder()
            .and_then(|recorder| recorder.attribution_time_ms())
        {
            Some(unix_ms) => command.encode_attributed(&Attribution {
                unix_ms,
                users: users.to_vec(),
            }),
            None => command.encode(),
        };
        encoded.map_err(|error| StoreError::BadCommand {
            reason: error.to_string(),
        })
    }

    /// Validates and encodes a transaction for [`StoreClient::txn_as`]. The success branch must not be empty, because
    /// [`StoreClient::settle`] uses the empty transaction as its marker.
    pub fn prepare(&self, txn: Txn) -> Result<PreparedTxn, StoreError> {
        if txn.success.is_empty() {
            return Err(StoreError::BadCommand {
                reason: "a transaction with a caller-chosen request ID needs at least one success operation".into(),
            });
        }
        self.encode(&StoreCommand::Txn(txn), std::slice::from_ref(&self.user))
            .map(PreparedTxn)
    }

    /// Commits a transaction under a request ID that another member chose and may [settle](StoreClient::settle).
    /// Returns `None` if the ID was already settled; the transaction is then never applied. A [`WriteError::Store`]
    /// comes from the state machine: the ID is used up, and nothing was written.
    pub async fn txn_as(
        &self,
        request: RequestId,
        txn: PreparedTxn,
        deadline: Duration,
    ) -> Result<Option<TxnResponse>, WriteError> {
        let applied = self.consensus.propose_as(request, txn.0, deadline).await?;
        match response_of(&applied)?? {
            StoreResponse::Txn(txn) if txn.succeeded && txn.results.is_empty() => Ok(None),
            StoreResponse::Txn(txn) => Ok(Some(txn)),
            _ => Err(WriteError::Mismatch),
        }
    }

    /// Returns the outcome of a request ID. If nothing was applied under the ID, ensures that nothing ever will be.
    ///
    /// This proposes an empty transaction under the same ID. The first entry in the Raft log wins, so every replica and
    /// every later call return the same outcome.
    pub async fn settle(&self, request: RequestId, deadline: Duration) -> Result<TxnOutcome, WriteError> {
        let payload = self.encode(&StoreCommand::Txn(Txn::default()), &[])?;
        let applied = self.consensus.propose_as(request, payload, deadline).await?;
        TxnOutcome::of(response_of(&applied)?)
    }

    /// Waits until the local store has applied everything that was committed before the call (Raft read index).
    pub async fn linearizable(&self, deadline: Duration) -> Result<u64, ReadError> {
        self.consensus.read_index(deadline).await
    }

    /// Compacts the history before `revision`. Returns the store's current revision.
    pub async fn compact(&self, revision: u64, fence: Option<u64>, deadline: Duration) -> Result<u64, WriteError> {
        match self
            .propose(&StoreCommand::Compact { revision }, fence, deadline)
            .await?
        {
            StoreResponse::Compact { revision } => Ok(revision),
            _ => Err(WriteError::Mismatch),
        }
    }

    /// Grants a lease with a TTL of `ttl_s` seconds and returns its ID. If `id` is 0, the store chooses one.
    pub async fn lease_grant(&self, id: i64, ttl_s: i64, deadline: Duration) -> Result<i64, WriteError> {
        match self
            .propose(&StoreCommand::LeaseGrant { id, ttl_s }, None, deadline)
            .await?
        {
            StoreResponse::LeaseGrant { id, .. } => Ok(id),
            _ => Err(WriteError::Mismatch),
        }
    }

    /// Revokes a lease. Returns the number of attached keys that were deleted.
    pub async fn lease_revoke(&self, id: i64, fence: Option<u64>, deadline: Duration) -> Result<u64, WriteError> {
        match self.propose(&StoreCommand::LeaseRevoke { id }, fence, deadline).await? {
            StoreResponse::LeaseRevoke { deleted, .. } => Ok(deleted),
            _ => Err(WriteError::Mismatch),
        }
    }

    /// Revokes an expired lease, unless it has been renewed since `lease` was read. Returns the number of deleted keys.
    pub async fn lease_expire(
        &self,
        lease: &LeaseInfo,
        fence: Option<u64>,
        deadline: Duration,
    ) -> Result<u64, WriteError> {
        let (id, renewals) = (lease.id, lease.renewals);
        let command = StoreCommand::LeaseExpire { id, renewals };
        match self.propose(&command, fence, deadline).await? {
            StoreResponse::LeaseRevoke { deleted, .. } => Ok(deleted),
            _ => Err(WriteError::Mismatch),
        }
    }

    /// Checkpoints the age of leases, so that a restart does not reset their TTL.
    pub async fn lease_checkpoint(
        &self,
        leases: &[LeaseInfo],
        fence: Option<u64>,
        deadline: Duration,
    ) -> Result<(), WriteError> {
        let ages = leases
            .iter()
            .map(|lease| (lease.id, lease.renewals, lease.age.as_millis() as u64));
        self.propose(&StoreCommand::LeaseCheckpoint(ages.collect()), fence, deadline)
            .await
            .map(drop)
    }

    /// Renews a lease. Returns its TTL in seconds.
    pub async fn lease_keep_alive(&self, id: i64, deadline: Duration) -> Result<i64, WriteError> {
        match self
            .propose(&StoreCommand::LeaseKeepAlive { id }, None, deadline)
            .await?
        {
            StoreResponse::LeaseKeepAlive { ttl_s, .. } => Ok(ttl_s),
            _ => Err(WriteError::Mismatch),
        }
    }
}

fn response_of(applied: &Applied) -> Result<Result<StoreResponse, StoreError>, WriteError> {
    decode_response(&applied.response).map_err(|source| WriteError::Decode { source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Compare, Op};
    use crate::model::{KeyRange, RangeRequest};
    use crate::response::OpResult;
    use crate::testing;

    const SECOND: Duration = Duration::from_secs(1);

    fn write(ops: Vec<Op>) -> Txn {
        Txn {
            success: ops,
            ..Txn::default()
        }
    }

    #[tokio::test]
    async fn spliced_put_stores_its_own_revision() {
        let client = testing::client();
        let txn = Txn {
            compares: vec![Compare::absent("k")],
            success: vec![Op::put_spliced("k", r#"{"resourceVersion":""}"#, 20), Op::get("k")],
            failure: vec![],
        };
        let response = client.txn(txn.clone(), None, SECOND).await.unwrap();
        assert_eq!((response.revision, response.succeeded), (2, true));
        assert_eq!(
            response.results[0],
            OpResult::Put {
                mod_revision: 2,
                bytes: 23,
                prev: None
            }
        );
        let OpResult::Range(read) = &response.results[1] else {
            panic!("{response:?}")
        };
        assert_eq!(read.kvs[0].value, r#"{"resourceVersion":"2"}"#);
        assert_eq!(client.store.get(b"k"), Some(read.kvs[0].clone()));

        let again = client.txn(txn, None, SECOND).await.unwrap();
        assert_eq!((again.revision, again.succeeded, again.results), (2, false, vec![]));
        let bad = client
            .txn(write(vec![Op::put_spliced("k", "ab", 3)]), None, SECOND)
            .await;
        assert_eq!(
            bad,
            Err(StoreError::BadSplice {
                key: "k".into(),
                offset: 3,
                bytes: 2
            }
            .into())
        );
    }

    #[tokio::test]
    async fn settled_request_id_keeps_its_outcome() {
        let client = testing::client();
        let id = |seq| RequestId {
            origin: revoada_core::MemberId([1; 32]),
            boot: 1,
            seq,
        };
        let create = |value: &str| {
            let txn = Txn {
                compares: vec![Compare::absent("k")],
                success: vec![Op::put("k", value.to_owned())],
                failure: vec![],
            };
            client.prepare(txn).unwrap()
        };
        let done = client.txn_as(id(1), create("a"), SECOND).await.unwrap().unwrap();
        assert!(done.succeeded);
        assert_eq!(client.txn_as(id(1), create("b"), SECOND).await, Ok(Some(done.clone())));
        assert_eq!(client.settle(id(1), SECOND).await, Ok(TxnOutcome::Done(done)));

        let failed = client.txn_as(id(2), create("b"), SECOND).await.unwrap().unwrap();
        assert!(!failed.succeeded);
        assert_eq!(client.settle(id(2), SECOND).await, Ok(TxnOutcome::Failed));

        client.txn(write(vec![Op::delete("k")]), None, SECOND).await.unwrap();
        assert_eq!(client.settle(id(3), SECOND).await, Ok(TxnOutcome::Void));
        assert_eq!(client.settle(id(3), SECOND).await, Ok(TxnOutcome::Void));
        assert_eq!(client.txn_as(id(3), create("late"), SECOND).await, Ok(None));
        assert_eq!(client.store.get(b"k"), None);
        assert!(client.prepare(Txn::default()).is_err());
    }

    #[tokio::test]
    async fn invalid_txn_is_rejected_atomically() {
        let client = testing::client();
        let refused = |ops: Vec<Op>| {
            let client = client.clone();
            async move {
                match client.txn(write(ops), None, SECOND).await {
                    Err(WriteError::Store(error)) => error,
                    other => panic!("{other:?}"),
                }
            }
        };
        assert_eq!(refused(vec![Op::put("", "x")]).await, StoreError::KeyEmpty);
        let twice = StoreError::DuplicateKey { key: "a".into() };
        assert_eq!(refused(vec![Op::put("a", "x"), Op::put("a", "y")]).await, twice);
        let delete_all = Op::DeleteRange {
            range: KeyRange::all(),
            prev_kv: false,
        };
        assert_eq!(refused(vec![delete_all, Op::put("a", "y")]).await, twice);
        let many = (0..129).map(|i| Op::put(format!("{i}"), "x")).collect();
        assert_eq!(refused(many).await, StoreError::TooManyOps { ops: 129, ops_max: 128 });
        let leased = Op::Put {
            key: "b".into(),
            value: "".into(),
            lease: 9,
            prev_kv: false,
            revision_splice: None,
        };
        assert_eq!(
            refused(vec![Op::put("a", "x"), leased]).await,
            StoreError::LeaseNotFound { id: 9 }
        );
        let future = Op::Range(RangeRequest::new(KeyRange::all()).at(5));
        let error = StoreError::FutureRevision {
            revision: 5,
            current: 1,
        };
        assert_eq!(refused(vec![Op::put("a", "x"), future]).await, error);
        assert_eq!(client.store.revision(), 1);
    }

    #[tokio::test]
    async fn renewed_lease_does_not_expire() {
        let client = testing::client();
        let id = client.lease_grant(0, 60, SECOND).await.unwrap();
        let seen = client.store.leases()[0];
        client.lease_keep_alive(id, SECOND).await.unwrap();
        let renewed = StoreError::LeaseRenewed { id };
        assert_eq!(
            client.lease_expire(&seen, None, SECOND).await,
            Err(renewed.clone().into())
        );
        client.lease_revoke(id, None, SECOND).await.unwrap();
        client.lease_grant(id, 60, SECOND).await.unwrap();
        assert_eq!(client.lease_expire(&seen, None, SECOND).await, Err(renewed.into()));
        let seen = client.store.leases()[0];
        assert_eq!(client.lease_expire(&seen, None, SECOND).await, Ok(0));
        assert!(client.store.leases().is_empty());
    }

    #[tokio::test]
    async fn lease_revoke_deletes_attached_keys() {
        let client = testing::client();
        let id = client.lease_grant(0, 60, SECOND).await.unwrap();
        assert_eq!(
            client.lease_grant(id, 60, SECOND).await,
            Err(StoreError::LeaseExists { id }.into())
        );
        assert!(matches!(
            client.lease_grant(0, 0, SECOND).await,
            Err(WriteError::Store(StoreError::LeaseTtl { ttl_s: 0, .. }))
        ));
        let put = |key: &str, lease| Op::Put {
            key: key.to_owned().into(),
            value: "v".into(),
            lease,
            prev_kv: false,
            revision_splice: None,
        };
        client
            .txn(write(vec![put("a", id), put("b", id), put("c", 0)]), None, SECOND)
            .await
            .unwrap();
        client.txn(write(vec![put("b", 0)]), None, SECOND).await.unwrap();
        assert_eq!(client.store.lease_keys(id), Some(vec!["a".into()]));
        assert_eq!(client.lease_keep_alive(id, SECOND).await, Ok(60));
        assert_eq!(client.store.leases()[0].renewals, 2);
        assert_eq!(client.lease_revoke(id, None, SECOND).await, Ok(1));
        assert_eq!((client.store.revision(), client.store.get(b"a")), (4, None));
        assert_eq!(
            client.lease_revoke(id, None, SECOND).await,
            Err(StoreError::LeaseNotFound { id }.into())
        );
    }

    #[tokio::test]
    async fn fencing_and_consensus_errors_are_returned() {
        let store = Store::open(Default::default());
        let node = testing::SingleNode::new(store.clone());
        let client = StoreClient::new(store, node.clone());
        node.set_term(3);
        let fenced = client.txn(write(vec![Op::put("a", "x")]), Some(2), SECOND).await;
        assert_eq!(fenced, Err(ProposeError::Fenced { fence: 2, term: 3 }.into()));
        client
            .txn(write(vec![Op::put("a", "x")]), Some(3), SECOND)
            .await
            .unwrap();
        assert!(client.store.wait_revision(2, SECOND).await);
        assert!(!client.store.wait_revision(3, Duration::from_millis(5)).await);
        assert_eq!(client.compact(2, None, SECOND).await, Ok(2));
        let again = StoreError::Compacted {
            revision: 2,
            compacted: 2,
        };
        assert_eq!(client.compact(2, None, SECOND).await, Err(again.into()));
        assert_eq!(client.linearizable(SECOND).await, Ok(3));
        node.fail_with(Some(ProposeError::NoQuorum {
            missing: vec![],
            voters: 3,
        }));
        assert!(matches!(
            client.txn(write(vec![]), None, SECOND).await,
            Err(WriteError::Propose(_))
        ));
        assert!(client.linearizable(SECOND).await.is_err());
    }
}
