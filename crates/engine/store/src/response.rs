//! Responses and errors of store commands, and their encoding.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{DecodeError, decode, encode};
use crate::model::{KeyValue, RangeRequest, RangeResponse};

/// Response to a [`crate::StoreCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreResponse {
    /// Response to a transaction.
    Txn(TxnResponse),
    /// Response to a compaction.
    Compact {
        /// The store's current revision.
        revision: u64,
    },
    /// Response to a lease grant.
    LeaseGrant {
        /// The store's current revision.
        revision: u64,
        /// Lease ID.
        id: i64,
        /// TTL in seconds.
        ttl_s: i64,
    },
    /// Response to a lease revocation or expiry.
    LeaseRevoke {
        /// The store's revision after the keys were deleted.
        revision: u64,
        /// Number of keys that were deleted.
        deleted: u64,
    },
    /// Response to a lease keep-alive.
    LeaseKeepAlive {
        /// The store's current revision.
        revision: u64,
        /// TTL in seconds.
        ttl_s: i64,
    },
    /// Response to a batch: one result per transaction.
    Batch(Vec<Result<TxnResponse, StoreError>>),
    /// Response to a lease checkpoint.
    LeaseCheckpoint,
}

/// Response to a [`crate::Txn`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnResponse {
    /// The store's revision after the transaction. If the transaction wrote anything, it created this revision.
    pub revision: u64,
    /// True if all compares succeeded.
    pub succeeded: bool,
    /// One result per operation of the executed branch.
    pub results: Vec<OpResult>,
}

/// Result of one operation in a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpResult {
    /// Result of a put.
    Put {
        /// Revision of the write.
        mod_revision: u64,
        /// Length of the value as stored, in bytes.
        bytes: u64,
        /// The previous key-value pair, if requested.
        prev: Option<KeyValue>,
    },
    /// Result of a delete.
    DeleteRange {
        /// Number of deleted keys.
        deleted: u64,
        /// The deleted key-value pairs, if requested.
        prevs: Vec<KeyValue>,
    },
    /// Result of a read.
    Range(RangeResponse),
    /// A read at an older revision, which the caller must run itself. The history is local to each replica, so it must
    /// not affect a replicated response.
    Deferred(RangeRequest),
    /// Result of a nested transaction. The results of its operations follow.
    Txn {
        /// True if all its compares succeeded.
        succeeded: bool,
    },
}

impl OpResult {
    /// Returns the approximate encoded size of the key-value pairs in this result.
    pub fn bytes(&self) -> usize {
        let kvs = match self {
            Self::Put { prev, .. } => prev.as_slice(),
            Self::DeleteRange { prevs, .. } => prevs,
            Self::Range(range) => &range.kvs,
            Self::Deferred(_) | Self::Txn { .. } => &[],
        };
        kvs.iter().map(|kv| kv.key.len() + kv.value.len() + 48).sum()
    }
}

/// Error of a read, or of a command that was rejected without changing anything.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum StoreError {
    /// The revision has been compacted.
    #[error("revision {revision} has been compacted; the oldest readable revision is {compacted}")]
    Compacted {
        /// The requested revision.
        revision: u64,
        /// The oldest readable revision.
        compacted: u64,
    },
    /// The revision does not exist yet.
    #[error("revision {revision} is in the future; the current revision is {current}")]
    FutureRevision {
        /// The requested revision.
        revision: u64,
        /// The store's current revision.
        current: u64,
    },
    /// The transaction has too many operations.
    #[error("transaction has {ops} operations; the limit is {ops_max}")]
    TooManyOps {
        /// Number of operations.
        ops: usize,
        /// The limit.
        ops_max: usize,
    },
    /// A key is empty.
    #[error("the key is empty")]
    KeyEmpty,
    /// A range cannot contain any key.
    #[error("the range starting at {start:?} is empty: its end must be after its start")]
    EmptyRange {
        /// Start of the range.
        start: Bytes,
    },
    /// A key or value is too large.
    #[error("a key of {key_bytes} bytes with a value of {value_bytes} bytes is too large")]
    TooLarge {
        /// Length of the key.
        key_bytes: usize,
        /// Length of the value.
        value_bytes: usize,
    },
    /// A key is modified twice in one transaction.
    #[error("key {key:?} is modified twice in one transaction")]
    DuplicateKey {
        /// The key.
        key: Bytes,
    },
    /// The offset for the revision splice is outside the value.
    #[error("cannot insert the revision at offset {offset} of the {bytes}-byte value of key {key:?}")]
    BadSplice {
        /// The key.
        key: Bytes,
        /// The requested offset.
        offset: u32,
        /// Length of the value.
        bytes: usize,
    },
    /// The lease does not exist.
    #[error("lease {id} not found")]
    LeaseNotFound {
        /// Lease ID.
        id: i64,
    },
    /// The lease already exists.
    #[error("lease {id} already exists")]
    LeaseExists {
        /// Lease ID.
        id: i64,
    },
    /// The lease TTL is out of range.
    #[error("invalid lease TTL of {ttl_s} s: must be between 1 and {ttl_s_max} s")]
    LeaseTtl {
        /// The requested TTL in seconds.
        ttl_s: i64,
        /// The limit.
        ttl_s_max: i64,
    },
    /// The command cannot be decoded or is malformed.
    #[error("invalid store command: {reason}")]
    BadCommand {
        /// The decoder's or validator's message.
        reason: String,
    },
    /// The local history cannot be read.
    #[error("failed to read this replica's MVCC history: {reason}")]
    History {
        /// The I/O or format error.
        reason: String,
    },
    /// The lease was renewed after the leader found it expired.
    #[error("lease {id} was renewed before it could be expired")]
    LeaseRenewed {
        /// Lease ID.
        id: i64,
    },
    /// The key of an [`crate::Op::Update`] does not exist.
    #[error("key {key:?} not found")]
    KeyNotFound {
        /// The key.
        key: Bytes,
    },
    /// The response to a transaction would exceed the size limit.
    #[error(
        "the response would exceed {bytes_max} bytes: read large ranges outside of transactions, and delete them without prev_kv"
    )]
    AnswerTooLarge {
        /// The limit.
        bytes_max: usize,
    },
}

/// Encodes a command's result.
pub(crate) fn encode_response(response: &Result<StoreResponse, StoreError>) -> Bytes {
    encode(response).unwrap_or_else(|error| {
        // Serialising into memory fails only on an encoder bug. The client then gets an undecodable response.
        tracing::error!(%error, "failed to encode a store response");
        Bytes::new()
    })
}

/// Decodes a command's result.
pub fn decode_response(bytes: &[u8]) -> Result<Result<StoreResponse, StoreError>, DecodeError> {
    decode(bytes)
}
