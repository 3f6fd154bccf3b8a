//! Object storage on the replicated store: compare-and-swap writes, linearizable and stale reads, and encryption at
//! rest.

pub mod change_detector;
pub mod decoded;
pub mod encryption;
mod group_commit;
pub mod quota;
mod reencrypt;
pub mod retry;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_catalog::Resource;
use engenho_store::{
    Compare, KeyRange, KeyValue, Op, OpResult, RangeRequest, RangeResponse, StoreClient, StoreError, Txn, TxnOutcome,
    TxnResponse, WriteError,
};
use revoada_core::MemberId;
use revoada_core::command::RequestId;
use revoada_core::consensus::ReadError;
use serde_json::Value;

use crate::object::{self, Encoded};
use crate::status::Status;
use crate::storage::encryption::{EncryptionPolicy, Encryptor, MAGIC};
use crate::storage::group_commit::GroupCommit;
use crate::storage::quota::{StoreQuota, Writer};
use crate::storage::retry::{SlotError, Slots};

/// Maximum time that a read waits for a future resourceVersion (upstream's limit).
const FUTURE_REVISION_WAIT: Duration = Duration::from_secs(3);

/// Time for which a read on one replica waits for an election.
const ELECTION_WAIT: Duration = Duration::from_secs(7);
const ELECTION_POLL: Duration = Duration::from_millis(50);

/// Returns the display name of a member.
pub type MemberName = Arc<dyn Fn(&MemberId) -> String + Send + Sync>;

/// A stored object, decrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// JSON in the storage version, including the resourceVersion.
    pub bytes: Bytes,
    /// Revision of the object's last write.
    pub revision: u64,
}

/// Preconditions and writes on other keys, which are committed in one transaction with an object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TxnExtras {
    compares: Vec<Compare>,
    ops: Vec<Op>,
}

impl TxnExtras {
    /// Requires that a key is still at `revision`.
    pub fn guard(&mut self, key: String, revision: u64) {
        self.compares.push(Compare::mod_revision(key, revision));
    }

    /// Writes a key that must not exist yet.
    pub fn create(&mut self, op: Op, key: String) {
        self.guard(key, 0);
        self.ops.push(op);
    }

    /// Writes a key that must still be at `revision`.
    pub fn replace(&mut self, op: Op, key: String, revision: u64) {
        self.guard(key, revision);
        self.ops.push(op);
    }

    /// Deletes a key that must still be at `revision`.
    pub fn delete(&mut self, key: String, revision: u64) {
        self.guard(key.clone(), revision);
        self.ops.push(Op::delete(key));
    }

    /// Returns whether there are no preconditions and no writes.
    pub fn is_empty(&self) -> bool {
        self.compares.is_empty() && self.ops.is_empty()
    }

    /// Returns the size of the values that are written to new keys.
    fn created_bytes(&self) -> usize {
        let created = |op: &Op| match op {
            Op::Put { key, value, .. } if self.compares.contains(&Compare::mod_revision(key.clone(), 0)) => value.len(),
            _ => 0,
        };
        self.ops.iter().map(created).sum()
    }

    /// Converts these into a transaction of their own.
    pub fn into_txn(self) -> Txn {
        Txn {
            compares: self.compares,
            success: self.ops,
            failure: Vec::new(),
        }
    }

    /// Appends the preconditions and writes of `other`.
    pub fn and(&mut self, other: Self) {
        self.compares.extend(other.compares);
        self.ops.extend(other.ops);
    }
}

/// Failure of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteFailure {
    /// The object's revision is not the expected one. Holds the current object, if it exists.
    Conflict(Option<Stored>),
    /// A precondition on another key failed.
    Guarded,
    /// Any other error.
    Status(Status),
}

/// Request extension with a Raft term: the request's writes fail unless they commit in that term. It is for in-process
/// callers that act as the leader; clients cannot set extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fence(pub u64);

/// The way in which a request's writes are committed.
#[derive(Clone)]
enum Writes {
    /// As proposals of this member, fenced by the term if there is one.
    Proposed(Option<u64>),
    /// Under the request IDs (slots) of a forwarded write.
    InSlots(Arc<Slots>),
    /// Not at all: an earlier attempt committed the deletion at this revision, and reads see the state before it.
    Replayed(u64),
}

/// Timeout of a write in a slow cluster that has a quorum. Loss of quorum is reported sooner.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of operations in a transaction. A Service is written together with its allocations, and an update
/// can release and allocate the whole node port range.
const TXN_OPS_MAX: usize = 4_096;

/// Object-level interface to the replicated store.
#[derive(Clone)]
pub struct Storage {
    client: StoreClient,
    encryption: EncryptionPolicy,
    read_timeout: Duration,
    member_name: MemberName,
    writes: Writes,
    groups: Arc<GroupCommit>,
    /// The store quota, if it applies to these writes.
    quota: Option<(StoreQuota, Writer)>,
}

impl Storage {
    /// Creates a storage whose reads wait at most `read_timeout` for the local replica to catch up.
    pub fn new(
        client: StoreClient,
        encryption: EncryptionPolicy,
        read_timeout: Duration,
        member_name: MemberName,
    ) -> Self {
        Self {
            client: StoreClient {
                ops_max: TXN_OPS_MAX,
                ..client
            },
            encryption,
            read_timeout,
            member_name,
            writes: Writes::Proposed(None),
            groups: Arc::new(GroupCommit::new()),
            quota: None,
        }
    }

    /// Returns a copy whose writes commit only in the term of `fence`.
    pub fn fenced(&self, fence: Fence) -> Self {
        self.writing(Writes::Proposed(Some(fence.0)))
    }

    /// Returns a copy whose writes the history attributes to `user`.
    pub fn by(mut self, user: &str) -> Self {
        self.client.user = user.into();
        self
    }

    /// Returns a copy whose writes are subject to the store quota.
    pub fn with_quota(self, quota: StoreQuota, writer: Writer) -> Self {
        let quota = Some((quota, writer));
        Self { quota, ..self }
    }

    /// Returns a copy that proposes writes in the slots of a forwarded request.
    pub fn in_slots(&self, slots: Arc<Slots>) -> Self {
        self.writing(Writes::InSlots(slots))
    }

    /// Returns a read-only view of the state before the deletion at `revision`. Running the verb on it rebuilds the
    /// original response.
    pub fn replaying(&self, revision: u64) -> Self {
        self.writing(Writes::Replayed(revision))
    }

    /// Returns the storage for the idempotent writes that follow a request's first one. They use no slot, because a
    /// retry may repeat them.
    pub fn after_commit(&self) -> Self {
        match self.writes {
            Writes::Proposed(_) => self.clone(),
            Writes::InSlots(_) | Writes::Replayed(_) => self.writing(Writes::Proposed(None)),
        }
    }

    /// Returns whether this view only replays an earlier deletion.
    pub fn is_replaying(&self) -> bool {
        matches!(self.writes, Writes::Replayed(_))
    }

    fn writing(&self, writes: Writes) -> Self {
        Self { writes, ..self.clone() }
    }

    /// Determines the final outcome of a forwarded write's request ID.
    pub async fn settle(&self, request: RequestId) -> Result<TxnOutcome, WriteError> {
        self.client.settle(request, WRITE_TIMEOUT).await
    }

    /// Waits until the local replica has applied a committed revision. Returns false on timeout.
    pub async fn wait_for(&self, revision: u64) -> bool {
        self.client.store.wait_revision(revision, self.read_timeout).await
    }

    /// Returns a key as it was written at `revision`, if the local replica still has that version.
    pub fn written_at(&self, key: &Bytes, revision: u64) -> Result<Option<KeyValue>, Status> {
        let written = match self.client.store.get(key) {
            Some(newest) if newest.mod_revision == revision => Some(newest),
            _ => self.at(key.clone(), revision)?,
        };
        Ok(written.filter(|kv| kv.mod_revision == revision))
    }

    fn at(&self, key: Bytes, revision: u64) -> Result<Option<KeyValue>, Status> {
        let request = RangeRequest::new(KeyRange::key(key)).at(revision);
        let found = self.range(&request).map_err(|e| Status::unavailable(&e.to_string()))?;
        Ok(found.kvs.into_iter().next())
    }

    /// Returns the underlying store client.
    pub fn client(&self) -> &StoreClient {
        &self.client
    }

    /// Returns the encrypted resources and their cipher.
    pub fn encryption(&self) -> &EncryptionPolicy {
        &self.encryption
    }

    /// Returns whether the resource is encrypted at rest.
    pub fn is_encrypted(&self, resource: &Resource) -> bool {
        let plural = &*resource.plural;
        let mut rests = self
            .encryption
            .resources
            .iter()
            .filter_map(|name| name.strip_prefix(plural));
        rests.any(|rest| {
            (rest.is_empty() && resource.group.is_empty()) || rest.strip_prefix('.') == Some(&resource.group)
        })
    }

    /// Converts the error of a linearizable read to a 503.
    pub fn read_status(&self, error: &ReadError) -> Status {
        Status::read(error, |id| (self.member_name)(id))
    }

    /// Returns the warning for a read of whatever the local replica has, if there is no quorum.
    pub fn stale_warning(&self) -> Option<String> {
        let status = self.client.consensus.status();
        let names = status.missing.iter().map(|id| (self.member_name)(id));
        (!status.quorum).then(|| stale_text(&Vec::from_iter(names)))
    }

    /// Waits until the local replica has reached a revision that a client asks for.
    pub async fn reach(&self, revision: u64) -> Result<(), Status> {
        match self.client.store.wait_revision(revision, FUTURE_REVISION_WAIT).await {
            true => Ok(()),
            false => Err(Status::too_large_revision(revision, self.client.store.revision())),
        }
    }

    /// Like [`Storage::linearize`], but outlasts a slow election: it tries again while a majority is alive and has no
    /// leader.
    pub async fn linearize_patiently(&self) -> Result<(), ReadError> {
        let deadline = tokio::time::Instant::now() + ELECTION_WAIT;
        loop {
            let before = self.client.consensus.status().leader;
            let result = self.linearize().await;
            if !matches!(result, Err(ReadError::Timeout { .. })) {
                return result;
            }
            let now = self.client.consensus.status();
            let is_electing = now.leader != before || now.leader.is_none_or(|leader| now.missing.contains(&leader));
            if !is_electing || tokio::time::Instant::now() >= deadline {
                return result;
            }
            tokio::time::sleep(ELECTION_POLL).await;
        }
    }

    /// Waits until the local replica has applied all writes that were committed before the call.
    pub async fn linearize(&self) -> Result<(), ReadError> {
        self.client.linearizable(self.read_timeout).await.map(drop)
    }

    /// Reads an object from the local replica.
    pub fn get(&self, key: &str) -> Result<Option<Stored>, Status> {
        let found = match self.writes {
            Writes::Replayed(revision) => {
                self.at(Bytes::copy_from_slice(key.as_bytes()), revision.saturating_sub(1))?
            }
            Writes::Proposed(_) | Writes::InSlots(_) => self.client.store.get(key.as_bytes()),
        };
        found.map(|kv| self.open(&kv)).transpose()
    }

    /// Returns the revision of a key in the local replica.
    pub fn revision_of(&self, key: &str) -> Option<u64> {
        self.client.store.get(key.as_bytes()).map(|kv| kv.mod_revision)
    }

    /// Reads a key range from the local replica.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, StoreError> {
        self.client.store.range(request)
    }

    /// Reads all keys with `prefix` from the local replica.
    pub fn list(&self, prefix: &str) -> Result<RangeResponse, Status> {
        let request = RangeRequest::new(KeyRange::prefix(prefix.to_owned()));
        self.range(&request).map_err(|e| Status::internal(&e))
    }

    /// Returns the object in a key-value pair, decrypting it if necessary.
    pub fn open(&self, kv: &KeyValue) -> Result<Stored, Status> {
        let bytes = self.open_value(&kv.key, &kv.value, kv.mod_revision)?;
        Ok(Stored {
            bytes,
            revision: kv.mod_revision,
        })
    }

    /// Returns the JSON in a stored value, decrypting it if necessary.
    pub fn open_value(&self, key: &[u8], value: &Bytes, revision: u64) -> Result<Bytes, Status> {
        open_value_with(&*self.encryption.encryptor, key, value, revision)
    }

    /// Returns the operation that writes an object, encrypted if its resource requires that.
    pub fn put(&self, resource: &Resource, key: &str, encoded: &Encoded) -> Result<Op, Status> {
        if !self.is_encrypted(resource) {
            return Ok(Op::put_spliced(key.to_owned(), encoded.bytes.clone(), encoded.splice));
        }
        self.put_encrypted(key, encoded)
    }

    fn put_encrypted(&self, key: &str, encoded: &Encoded) -> Result<Op, Status> {
        let value = self.encryption.seal(key.as_bytes(), &encoded.bytes, encoded.splice);
        Ok(Op::put(key.to_owned(), value.map_err(Status::internal)?))
    }

    /// Writes an object whose key must be at revision `expected` (0: absent), and returns the new revision.
    pub async fn write(
        &self,
        resource: &Resource,
        key: &str,
        encoded: &Encoded,
        expected: u64,
        extras: TxnExtras,
    ) -> Result<u64, WriteFailure> {
        let reservation = self.quota.as_ref().map(|(quota, writer)| {
            let written = encoded.bytes.len() + extras.created_bytes();
            let replaced = || Ok(self.get(key)?.map(|stored| stored.bytes.len()));
            quota.admit(&self.client.store, *writer, key, written as u64, replaced)
        });
        let _reservation = reservation.transpose().map_err(WriteFailure::Status)?;
        let mut ops = vec![self.put(resource, key, encoded).map_err(WriteFailure::Status)?];
        if expected == 0 && matches!(self.writes, Writes::InSlots(_)) {
            // Record the key in the transaction's result, the only place where a retry can find a generated name.
            ops.push(Op::Range(RangeRequest {
                keys_only: true,
                ..RangeRequest::new(KeyRange::key(key.to_owned()))
            }));
        }
        self.change(key, ops, expected, extras).await
    }

    /// Deletes an object whose key must be at revision `expected`.
    pub async fn delete(&self, key: &str, expected: u64, extras: TxnExtras) -> Result<u64, WriteFailure> {
        if let Writes::Replayed(revision) = self.writes {
            return Ok(revision);
        }
        self.change(key, vec![Op::delete(key.to_owned())], expected, extras)
            .await
    }

    /// Returns the preconditions and operations that create several objects in one transaction.
    pub fn create_ops(&self, items: &[(&Resource, String, Encoded)]) -> Result<(Vec<Compare>, Vec<Op>), Status> {
        let compares = items.iter().map(|(_, key, _)| Compare::absent(key.clone())).collect();
        let ops = items
            .iter()
            .map(|(resource, key, encoded)| self.put(resource, key, encoded));
        Ok((compares, ops.collect::<Result<_, _>>()?))
    }

    /// Commits a transaction and returns whether its preconditions held.
    pub async fn txn(&self, txn: Txn, fence: Option<u64>) -> Result<bool, Status> {
        self.client
            .txn(txn, fence, WRITE_TIMEOUT)
            .await
            .map(|r| r.succeeded)
            .map_err(|e| self.write_status(e))
    }

    async fn change(&self, key: &str, mut ops: Vec<Op>, expected: u64, extras: TxnExtras) -> Result<u64, WriteFailure> {
        let mut compares = vec![Compare::mod_revision(key.to_owned(), expected)];
        compares.extend(extras.compares);
        ops.extend(extras.ops);
        // A slot's response stays in the deduplication table, where a large object would evict other requests' slots.
        let keys_only = matches!(self.writes, Writes::InSlots(_));
        let txn = Txn {
            compares,
            success: ops,
            failure: vec![Op::Range(RangeRequest {
                keys_only,
                ..RangeRequest::new(KeyRange::key(key.to_owned()))
            })],
        };
        let response = self.commit(txn).await.map_err(WriteFailure::Status)?;
        if response.succeeded {
            return Ok(response.revision);
        }
        let current = response.results.into_iter().find_map(|result| match result {
            OpResult::Range(range) => range.kvs.into_iter().next(),
            _ => None,
        });
        match current {
            Some(kv) if kv.mod_revision == expected => Err(WriteFailure::Guarded),
            None if expected == 0 => Err(WriteFailure::Guarded),
            Some(kv) if keys_only => {
                // If the replica is still behind, the next transaction conflicts again.
                self.wait_for(kv.mod_revision).await;
                Err(self.get(key).map_or_else(WriteFailure::Status, WriteFailure::Conflict))
            }
            Some(kv) => Err(WriteFailure::Conflict(Some(
                self.open(&kv).map_err(WriteFailure::Status)?,
            ))),
            None => Err(WriteFailure::Conflict(None)),
        }
    }

    async fn commit(&self, txn: Txn) -> Result<TxnResponse, Status> {
        let (client, timeout) = (&self.client, WRITE_TIMEOUT);
        let slots = match &self.writes {
            Writes::Proposed(fence) => {
                let response = self.groups.commit(client, txn, *fence).await;
                return response.map_err(|e| self.write_status(e));
            }
            Writes::InSlots(slots) => slots,
            Writes::Replayed(_) => {
                return Err(Status::unavailable(
                    "failed to rebuild the response of an earlier attempt",
                ));
            }
        };
        // Prepare before using a slot: a transaction that fails here was never proposed.
        let txn = client.prepare(txn).map_err(|e| self.write_status(e.into()))?;
        slots.propose(client, txn, timeout).await.map_err(|error| match error {
            SlotError::Write(error) => self.write_status(error),
            SlotError::Exhausted => Status::unavailable("too many conflicting changes to the object; try again"),
            SlotError::Closed => Status::outcome_unknown("one of its earlier transactions has no confirmed result"),
            SlotError::Overtaken => Status::outcome_unknown("it was retried on another member"),
        })
    }

    fn write_status(&self, error: WriteError) -> Status {
        match error {
            WriteError::Propose(error) => Status::propose(&error, |id| (self.member_name)(id)),
            WriteError::Store(error @ StoreError::TooLarge { .. }) => Status::entry_too_large(&error.to_string()),
            error => Status::internal(error),
        }
    }
}

fn stale_text(missing: &[String]) -> String {
    let voters = if missing.is_empty() {
        String::new()
    } else {
        format!(", missing voters: {}", missing.join(", "))
    };
    format!("stale read: no quorum{voters}; this replica may be behind")
}

/// Like [`Storage::open_value`], with other keys, such as those of a snapshot.
pub fn open_value_with(encryptor: &dyn Encryptor, key: &[u8], value: &Bytes, revision: u64) -> Result<Bytes, Status> {
    if !is_encrypted_value(value) {
        return Ok(value.clone());
    }
    let (plain, offset) = encryption::open(encryptor, key, value).map_err(Status::internal)?;
    Ok(object::splice(&plain, offset, revision))
}

/// Returns whether a stored value is encrypted.
pub fn is_encrypted_value(value: &[u8]) -> bool {
    value.starts_with(MAGIC)
}

/// Parses the JSON of a stored object.
pub fn parse_stored(bytes: &[u8]) -> Result<Value, Status> {
    // One UTF-8 check of the whole text saves one for each string.
    str::from_utf8(bytes)
        .map_or_else(|_| serde_json::from_slice(bytes), serde_json::from_str)
        .map_err(undecodable)
}

/// Returns the error for a stored object that is not valid JSON.
pub fn undecodable(error: serde_json::Error) -> Status {
    Status::internal(format!("failed to decode stored object: {error}"))
}
