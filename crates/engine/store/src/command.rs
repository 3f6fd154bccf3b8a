//! Store commands in the Raft log (transaction, compaction, lease), their encoding and their stateless validation.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{KeyRange, RangeRequest};
use crate::recorder::Attribution;
use crate::response::StoreError;

/// Encoding version: the first byte of each command and response.
pub(crate) const WIRE_VERSION: u8 = 1;
/// First byte of a command that follows an [`Attribution`]. It needs format level 7.
const ATTRIBUTED_VERSION: u8 = 2;
/// Maximum number of operations in a transaction that replicas accept, regardless of a client's own limit.
pub(crate) const TXN_OPS_HARD_MAX: usize = 16_384;
/// Maximum size of a key, in bytes.
pub(crate) const KEY_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of a value, in bytes.
pub(crate) const VALUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum lease TTL in seconds, as in etcd.
const LEASE_TTL_S_MAX: i64 = 9_000_000_000;

/// Payload of a Raft log entry for the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreCommand {
    /// Runs a transaction.
    Txn(Txn),
    /// Compacts the history: drops versions that are visible only before `revision`.
    Compact {
        /// The oldest revision that remains readable.
        revision: u64,
    },
    /// Grants a lease.
    LeaseGrant {
        /// Lease ID, or 0 to let the store choose one.
        id: i64,
        /// TTL in seconds.
        ttl_s: i64,
    },
    /// Revokes a lease and deletes its keys.
    LeaseRevoke {
        /// Lease ID.
        id: i64,
    },
    /// Renews a lease.
    LeaseKeepAlive {
        /// Lease ID.
        id: i64,
    },
    /// Revokes an expired lease and deletes its keys, unless it was renewed after the leader found it expired.
    LeaseExpire {
        /// Lease ID.
        id: i64,
        /// The lease's renewal counter when it expired.
        renewals: u64,
    },
    /// Independent transactions in one log entry (group commit). Each one that writes gets its own revision.
    Batch(Vec<NestedTxn>),
    /// Checkpoints the age of leases for replicas that start later. Each tuple holds the lease ID, its renewal counter,
    /// and the milliseconds since the last renewal.
    LeaseCheckpoint(Vec<(i64, u64, u64)>),
}

/// A transaction followed by its nested transactions, each anywhere after the one that refers to it with [`Op::Txn`].
/// The list is flat so that no input can make the decoder recurse. As in etcd, all compares see the state before the
/// first operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NestedTxn(pub Vec<Txn>);

impl NestedTxn {
    /// Runs [`Txn::validate`] on each transaction, and checks that the transactions form a tree.
    pub fn validate(&self, ops_max: usize) -> Result<(), StoreError> {
        validate_tree(&self.0, ops_max)
    }

    /// Returns the operations of all branches.
    pub fn ops(&self) -> impl Iterator<Item = &Op> {
        self.0.iter().flat_map(|txn| txn.success.iter().chain(&txn.failure))
    }
}

pub(crate) fn validate_tree(txns: &[Txn], ops_max: usize) -> Result<(), StoreError> {
    // The reason must not change: it is part of a replicated response.
    let no_tree = || StoreError::BadCommand {
        reason: "its transactions make no tree".to_owned(),
    };
    let mut named = BTreeSet::new();
    for (index, txn) in txns.iter().enumerate() {
        txn.validate(ops_max)?;
        for op in txn.success.iter().chain(&txn.failure) {
            if let Op::Txn(inner) = op
                && !((index + 1..txns.len()).contains(inner) && named.insert(*inner))
            {
                return Err(no_tree());
            }
        }
    }
    if named.len() + 1 == txns.len() {
        Ok(())
    } else {
        Err(no_tree())
    }
}

/// A transaction: runs `success` if all `compares` succeed, and `failure` otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Txn {
    /// Conditions that must all be true.
    pub compares: Vec<Compare>,
    /// Operations to run if all compares succeed.
    pub success: Vec<Op>,
    /// Operations to run if any compare fails.
    pub failure: Vec<Op>,
}

/// A condition on every key of a range. A range without keys is treated as one missing key: its revisions, version and
/// lease are 0, and every compare of its value fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// Key range.
    pub range: KeyRange,
    /// The field to compare, and the operand.
    pub target: CompareTarget,
    /// The comparison operator.
    pub result: CompareResult,
}

impl Compare {
    /// Returns a compare that succeeds if `key` was last modified at `revision`. Revision 0 matches a missing key.
    pub fn mod_revision(key: impl Into<Bytes>, revision: u64) -> Self {
        Self {
            range: KeyRange::key(key),
            target: CompareTarget::Mod(revision),
            result: CompareResult::Equal,
        }
    }

    /// Returns a compare that succeeds if `key` does not exist.
    pub fn absent(key: impl Into<Bytes>) -> Self {
        Self::mod_revision(key, 0)
    }
}

/// The field of a key that is compared, with the operand.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareTarget {
    /// Number of writes since creation.
    Version(u64),
    /// Create revision.
    Create(u64),
    /// Modification revision.
    Mod(u64),
    /// The stored value.
    Value(Bytes),
    /// Lease ID.
    Lease(i64),
}

/// Comparison operator, with the key's field on the left and the operand on the right.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareResult {
    /// Equal.
    Equal,
    /// Greater.
    Greater,
    /// Less.
    Less,
    /// Not equal.
    NotEqual,
}

/// An operation in a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Writes a key.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// ID of the lease to attach the key to, or 0 for none.
        lease: i64,
        /// If true, returns the previous key-value pair.
        prev_kv: bool,
        /// Byte offset in `value` at which the decimal revision of this write is inserted.
        revision_splice: Option<u32>,
    },
    /// Deletes all keys in a range.
    DeleteRange {
        /// Key range.
        range: KeyRange,
        /// If true, returns the deleted key-value pairs.
        prev_kv: bool,
    },
    /// Reads a range, including earlier writes of the same transaction.
    Range(RangeRequest),
    /// Writes an existing key, keeping its value or lease (etcd's `ignore_value` and `ignore_lease`).
    Update {
        /// The key.
        key: Bytes,
        /// New value, or `None` to keep the current one.
        value: Option<Bytes>,
        /// New lease ID, or `None` to keep the current one.
        lease: Option<i64>,
        /// If true, returns the previous key-value pair.
        prev_kv: bool,
    },
    /// Runs the transaction at this index of a [`NestedTxn`].
    Txn(usize),
}

impl Op {
    /// Returns a put without a lease.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::Put {
            key: key.into(),
            value: value.into(),
            lease: 0,
            prev_kv: false,
            revision_splice: None,
        }
    }

    /// Returns a put that inserts its own revision into the value at byte `offset`.
    pub fn put_spliced(key: impl Into<Bytes>, value: impl Into<Bytes>, offset: u32) -> Self {
        Self::Put {
            key: key.into(),
            value: value.into(),
            lease: 0,
            prev_kv: false,
            revision_splice: Some(offset),
        }
    }

    /// Returns a delete of one key that responds with the previous key-value pair.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self::DeleteRange {
            range: KeyRange::key(key),
            prev_kv: true,
        }
    }

    /// Returns a read of one key.
    pub fn get(key: impl Into<Bytes>) -> Self {
        Self::Range(RangeRequest::new(KeyRange::key(key)))
    }
}

impl Txn {
    /// Runs the stateless checks: operation counts, keys, splice offsets, and that no key is written twice.
    pub fn validate(&self, ops_max: usize) -> Result<(), StoreError> {
        let most = self.compares.len().max(self.success.len()).max(self.failure.len());
        if most > ops_max {
            return Err(StoreError::TooManyOps { ops: most, ops_max });
        }
        if let Some(compare) = self.compares.iter().find(|compare| compare.range.is_empty()) {
            return Err(StoreError::EmptyRange {
                start: compare.range.start.clone(),
            });
        }
        validate_branch(self.success.iter())?;
        validate_branch(self.failure.iter())
    }
}

/// Validates operations that run together.
pub(crate) fn validate_branch<'a>(ops: impl Iterator<Item = &'a Op> + Clone) -> Result<(), StoreError> {
    let mut written: BTreeSet<&[u8]> = BTreeSet::new();
    let is_alone = ops.clone().nth(1).is_none();
    for op in ops.clone() {
        let (key, bytes, splice) = match op {
            Op::Put {
                key,
                value,
                revision_splice,
                ..
            } => (key, value.len(), *revision_splice),
            Op::Update { key, value, .. } => (key, value.as_ref().map_or(0, Bytes::len), None),
            Op::DeleteRange { range, .. } | Op::Range(RangeRequest { range, .. }) if range.is_empty() => {
                return Err(StoreError::EmptyRange {
                    start: range.start.clone(),
                });
            }
            Op::DeleteRange { .. } | Op::Range(_) | Op::Txn(_) => continue,
        };
        if key.is_empty() {
            return Err(StoreError::KeyEmpty);
        }
        if key.len() > KEY_BYTES_MAX || bytes > VALUE_BYTES_MAX {
            return Err(StoreError::TooLarge {
                key_bytes: key.len(),
                value_bytes: bytes,
            });
        }
        if let Some(offset) = splice
            && usize::try_from(offset).map_or(true, |offset| offset > bytes)
        {
            return Err(StoreError::BadSplice {
                key: key.clone(),
                offset,
                bytes,
            });
        }
        if !is_alone && !written.insert(key) {
            return Err(StoreError::DuplicateKey { key: key.clone() });
        }
    }
    for op in ops {
        if let Op::DeleteRange { range, .. } = op {
            let first = written.range(range.start.as_ref()..).next();
            if let Some(key) = first.filter(|key| range.contains(key)) {
                return Err(StoreError::DuplicateKey {
                    key: Bytes::copy_from_slice(key),
                });
            }
        }
    }
    Ok(())
}

/// Inserts `revision` in decimal at byte `offset` of `value`. Returns `None` if the offset is out of bounds.
pub fn splice_revision(value: &[u8], offset: u32, revision: u64) -> Option<Bytes> {
    let (head, tail) = value.split_at_checked(usize::try_from(offset).ok()?)?;
    let digits = revision.to_string();
    let mut spliced = Vec::with_capacity(value.len() + digits.len());
    spliced.extend_from_slice(head);
    spliced.extend_from_slice(digits.as_bytes());
    spliced.extend_from_slice(tail);
    Some(spliced.into())
}

/// Error decoding a command or response.
///
/// The messages must not change: they are part of the replicated response [`StoreError::BadCommand`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input is empty.
    #[error("empty")]
    Empty,
    /// The input was written by a newer engenho.
    #[error("written in version {version} of the encoding, this engenho reads version {WIRE_VERSION}: upgrade it")]
    Version {
        /// Encoding version of the input.
        version: u8,
    },
    /// The input is not a valid encoding.
    #[error("malformed: {reason}")]
    Malformed {
        /// The decoder's message.
        reason: String,
    },
    /// The input has trailing bytes.
    #[error("{bytes} bytes too many")]
    Trailing {
        /// Number of trailing bytes.
        bytes: usize,
    },
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Bytes, postcard::Error> {
    encode_as(WIRE_VERSION, value)
}

fn encode_as<T: Serialize>(version: u8, value: &T) -> Result<Bytes, postcard::Error> {
    Ok(postcard::to_extend(value, vec![version])?.into())
}

fn malformed(error: postcard::Error) -> DecodeError {
    DecodeError::Malformed {
        reason: error.to_string(),
    }
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    let (version, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if *version != WIRE_VERSION {
        return Err(DecodeError::Version { version: *version });
    }
    decode_body(body)
}

fn decode_body<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, DecodeError> {
    let (value, rest) = postcard::take_from_bytes(body).map_err(malformed)?;
    match rest.len() {
        0 => Ok(value),
        bytes => Err(DecodeError::Trailing { bytes }),
    }
}

impl StoreCommand {
    /// Encodes the command for the Raft log.
    pub fn encode(&self) -> Result<Bytes, DecodeError> {
        encode(self).map_err(malformed)
    }

    /// Encodes the command with its time and authors.
    pub fn encode_attributed(&self, attribution: &Attribution) -> Result<Bytes, DecodeError> {
        encode_as(ATTRIBUTED_VERSION, &(attribution, self)).map_err(malformed)
    }

    /// Decodes a command, with or without an attribution. Memory use is bounded by the length of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::decode_attributed(bytes).map(|(_, command)| command)
    }

    /// Like [`StoreCommand::decode`], but also returns the attribution.
    pub(crate) fn decode_attributed(bytes: &[u8]) -> Result<(Option<Attribution>, Self), DecodeError> {
        match bytes.split_first() {
            Some((&ATTRIBUTED_VERSION, body)) => {
                decode_body(body).map(|(attribution, command)| (Some(attribution), command))
            }
            _ => decode(bytes).map(|command| (None, command)),
        }
    }

    /// Runs the stateless checks.
    pub fn validate(&self, ops_max: usize) -> Result<(), StoreError> {
        match self {
            Self::Txn(txn) => validate_tree(std::slice::from_ref(txn), ops_max),
            Self::LeaseGrant { ttl_s, .. } if !(1..=LEASE_TTL_S_MAX).contains(ttl_s) => Err(StoreError::LeaseTtl {
                ttl_s: *ttl_s,
                ttl_s_max: LEASE_TTL_S_MAX,
            }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bytes() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        (bytes(), proptest::option::of(bytes())).prop_map(|(start, end)| KeyRange { start, end })
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            (bytes(), bytes(), any::<i64>(), any::<bool>(), any::<Option<u32>>()).prop_map(
                |(key, value, lease, prev_kv, revision_splice)| Op::Put {
                    key,
                    value,
                    lease,
                    prev_kv,
                    revision_splice
                }
            ),
            (range(), any::<bool>()).prop_map(|(range, prev_kv)| Op::DeleteRange { range, prev_kv }),
            (range(), any::<Option<u64>>(), 0..9usize, any::<bool>()).prop_map(|(range, revision, limit, flag)| {
                Op::Range(RangeRequest {
                    range,
                    limit,
                    revision,
                    keys_only: flag,
                    count_only: !flag,
                })
            }),
        ]
    }

    fn command() -> impl Strategy<Value = StoreCommand> {
        let target = prop_oneof![
            any::<u64>().prop_map(CompareTarget::Version),
            any::<u64>().prop_map(CompareTarget::Mod),
            bytes().prop_map(CompareTarget::Value),
            any::<i64>().prop_map(CompareTarget::Lease),
        ];
        let compare = (range(), target).prop_map(|(range, target)| Compare {
            range,
            target,
            result: CompareResult::NotEqual,
        });
        let ops = || proptest::collection::vec(op(), 0..4);
        let txn = (proptest::collection::vec(compare, 0..3), ops(), ops());
        prop_oneof![
            4 => txn.prop_map(|(compares, success, failure)| StoreCommand::Txn(Txn { compares, success, failure })),
            1 => any::<u64>().prop_map(|revision| StoreCommand::Compact { revision }),
            1 => any::<(i64, i64)>().prop_map(|(id, ttl_s)| StoreCommand::LeaseGrant { id, ttl_s }),
            1 => any::<i64>().prop_map(|id| StoreCommand::LeaseRevoke { id }),
            1 => any::<(i64, u64)>().prop_map(|(id, renewals)| StoreCommand::LeaseExpire { id, renewals }),
        ]
    }

    proptest! {
        #[test]
        fn commands_round_trip(command in command()) {
            let bytes = command.encode().unwrap();
            prop_assert_eq!(StoreCommand::decode(&bytes), Ok(command));
        }

        #[test]
        fn decoding_truncated_or_corrupt_commands_never_panics(
            command in command(),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let bytes = command.encode().unwrap();
            let at = at.index(bytes.len());
            prop_assert!(StoreCommand::decode(&bytes[..at]).is_err());
            let longer = [&bytes[..], &[byte]].concat();
            prop_assert_eq!(StoreCommand::decode(&longer), Err(DecodeError::Trailing { bytes: 1 }));
            let mut damaged = bytes.to_vec();
            damaged[at] = byte;
            if let Ok(command) = StoreCommand::decode(&damaged) {
                let _ = command.validate(8);
            }
        }
    }

    #[test]
    fn attributed_command_of_level_7_opens() {
        let stored = b"\x02\xe8\x07\x01\x05alice\x00\x00\x01\x00\x01k\x01v\x00\x00\x00\x00";
        let attribution = Attribution {
            unix_ms: 1000,
            users: vec!["alice".into()],
        };
        let command = StoreCommand::Txn(Txn {
            success: vec![Op::put("k", "v")],
            ..Txn::default()
        });
        assert_eq!(command.encode_attributed(&attribution).unwrap(), &stored[..]);
        assert_eq!(
            StoreCommand::decode_attributed(stored),
            Ok((Some(attribution), command))
        );
        assert!((0..stored.len()).all(|end| StoreCommand::decode(&stored[..end]).is_err()));
    }

    #[test]
    fn decode_reports_unknown_version_and_empty_input() {
        assert_eq!(StoreCommand::decode(&[9, 0]), Err(DecodeError::Version { version: 9 }));
        assert_eq!(StoreCommand::decode(&[]), Err(DecodeError::Empty));
    }

    #[test]
    fn splice_revision_checks_offset_bounds() {
        assert_eq!(splice_revision(b"ab", 0, 7), Some(Bytes::from_static(b"7ab")));
        assert_eq!(splice_revision(b"ab", 2, 7), Some(Bytes::from_static(b"ab7")));
        assert_eq!(splice_revision(b"ab", 3, 7), None);
    }
}
