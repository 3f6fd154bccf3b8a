//! Version 1 of the disk and wire formats of Raft's data.
//!
//! openraft is built without serde, so its types cannot reach a disk or a peer. Each is converted to a type of this
//! file, whose fields and variants never change.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft::raft;
use revoada_core::MemberId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use super::network;
use super::types::{self, TypeConfig as C};
use crate::rpc::pb;

/// A type with a version 1 form.
pub(crate) trait Versioned: Sized {
    /// The version 1 form.
    type V1: Serialize + DeserializeOwned;

    /// Converts to the version 1 form.
    fn to_v1(&self) -> Self::V1;

    /// Converts from the version 1 form.
    fn from_v1(v1: Self::V1) -> Self;
}

/// Encodes a value for the disk.
pub(crate) fn encode<T: Versioned>(value: &T) -> Bytes {
    codec::encode(&value.to_v1())
}

/// Decodes the output of [`encode`].
pub(crate) fn decode<T: Versioned>(what: &'static str, raw: &[u8]) -> Result<T, CodecError> {
    codec::decode(what, raw).map(T::from_v1)
}

/// Encodes a value for a peer.
pub(crate) fn envelope<T: Versioned>(value: &T) -> pb::Envelope {
    network::envelope(&value.to_v1())
}

/// Decodes the output of [`envelope`].
pub(crate) fn open<T: Versioned>(what: &'static str, envelope: &pb::Envelope) -> Result<T, CodecError> {
    network::open(what, envelope).map(T::from_v1)
}

impl Versioned for () {
    type V1 = ();

    fn to_v1(&self) {}

    fn from_v1((): ()) {}
}

impl<T: Versioned> Versioned for Option<T> {
    type V1 = Option<T::V1>;

    fn to_v1(&self) -> Self::V1 {
        self.as_ref().map(T::to_v1)
    }

    fn from_v1(v1: Self::V1) -> Self {
        v1.map(T::from_v1)
    }
}

impl<T: Versioned, E: Versioned> Versioned for Result<T, E> {
    type V1 = Result<T::V1, E::V1>;

    fn to_v1(&self) -> Self::V1 {
        self.as_ref().map(T::to_v1).map_err(E::to_v1)
    }

    fn from_v1(v1: Self::V1) -> Self {
        v1.map(T::from_v1).map_err(E::from_v1)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogId {
    term: u64,
    index: u64,
}

impl Versioned for types::LogId {
    type V1 = LogId;

    fn to_v1(&self) -> LogId {
        LogId {
            term: self.leader_id.term,
            index: self.index,
        }
    }

    fn from_v1(v1: LogId) -> Self {
        Self::new_term_index(v1.term, v1.index)
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Vote {
    term: u64,
    voted_for: Option<MemberId>,
    committed: bool,
}

impl Versioned for types::Vote {
    type V1 = Vote;

    fn to_v1(&self) -> Vote {
        Vote {
            term: self.leader_id.term,
            voted_for: Some(self.leader_id.voted_for),
            committed: self.committed,
        }
    }

    fn from_v1(v1: Vote) -> Self {
        Self {
            committed: v1.committed,
            ..Self::new(v1.term, v1.voted_for.unwrap_or_default())
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Membership {
    configs: Vec<BTreeSet<MemberId>>,
    nodes: BTreeSet<MemberId>,
}

impl Versioned for openraft::Membership<MemberId, ()> {
    type V1 = Membership;

    fn to_v1(&self) -> Membership {
        Membership {
            configs: self.get_joint_config().clone(),
            nodes: self.nodes().map(|(id, ())| *id).collect(),
        }
    }

    fn from_v1(v1: Membership) -> Self {
        Self::new_with_defaults(v1.configs, v1.nodes)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotMeta {
    last_log_id: Option<LogId>,
    membership_log_id: Option<LogId>,
    membership: Membership,
}

impl Versioned for super::state_machine::StoredMeta {
    type V1 = SnapshotMeta;

    fn to_v1(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.last_log_id.to_v1(),
            membership_log_id: self.membership.log_id().to_v1(),
            membership: self.membership.membership().to_v1(),
        }
    }

    fn from_v1(v1: SnapshotMeta) -> Self {
        let log_id = Versioned::from_v1(v1.membership_log_id);
        Self {
            last_log_id: Versioned::from_v1(v1.last_log_id),
            membership: types::StoredMembership::new(log_id, Versioned::from_v1(v1.membership)),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    log_id: LogId,
    payload: Payload,
}

#[derive(Serialize, Deserialize)]
enum Payload {
    Blank,
    Command(Bytes),
    Membership(Membership),
}

impl Versioned for types::Entry {
    type V1 = Entry;

    fn to_v1(&self) -> Entry {
        Entry {
            log_id: self.log_id.to_v1(),
            payload: match &self.payload {
                openraft::EntryPayload::Blank => Payload::Blank,
                openraft::EntryPayload::Normal(command) => Payload::Command(command.0.clone()),
                openraft::EntryPayload::Membership(membership) => Payload::Membership(membership.to_v1()),
            },
        }
    }

    fn from_v1(v1: Entry) -> Self {
        Self {
            log_id: Versioned::from_v1(v1.log_id),
            payload: match v1.payload {
                Payload::Blank => openraft::EntryPayload::Blank,
                Payload::Command(command) => openraft::EntryPayload::Normal(types::Payload(command)),
                Payload::Membership(membership) => openraft::EntryPayload::Membership(Versioned::from_v1(membership)),
            },
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    vote: Vote,
    prev_log_id: Option<LogId>,
    entries: Vec<Entry>,
    leader_commit: Option<LogId>,
}

impl Versioned for raft::AppendEntriesRequest<C> {
    type V1 = AppendRequest;

    fn to_v1(&self) -> AppendRequest {
        AppendRequest {
            vote: self.vote.to_v1(),
            prev_log_id: self.prev_log_id.to_v1(),
            entries: self.entries.iter().map(Versioned::to_v1).collect(),
            leader_commit: self.leader_commit.to_v1(),
        }
    }

    fn from_v1(v1: AppendRequest) -> Self {
        Self {
            vote: Versioned::from_v1(v1.vote),
            prev_log_id: Versioned::from_v1(v1.prev_log_id),
            entries: v1.entries.into_iter().map(Versioned::from_v1).collect(),
            leader_commit: Versioned::from_v1(v1.leader_commit),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl Versioned for raft::AppendEntriesResponse<C> {
    type V1 = AppendResponse;

    fn to_v1(&self) -> AppendResponse {
        match self {
            Self::Success => AppendResponse::Success,
            Self::PartialSuccess(matched) => AppendResponse::PartialSuccess(matched.to_v1()),
            Self::Conflict => AppendResponse::Conflict,
            Self::HigherVote(vote) => AppendResponse::HigherVote(vote.to_v1()),
        }
    }

    fn from_v1(v1: AppendResponse) -> Self {
        match v1 {
            AppendResponse::Success => Self::Success,
            AppendResponse::PartialSuccess(matched) => Self::PartialSuccess(Versioned::from_v1(matched)),
            AppendResponse::Conflict => Self::Conflict,
            AppendResponse::HigherVote(vote) => Self::HigherVote(Versioned::from_v1(vote)),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendError {
    Conflict(LogId),
    HigherVote(Vote),
}

impl Versioned for raft::StreamAppendError<C> {
    type V1 = AppendError;

    fn to_v1(&self) -> AppendError {
        match self {
            Self::Conflict(at) => AppendError::Conflict(at.to_v1()),
            Self::HigherVote(vote) => AppendError::HigherVote(vote.to_v1()),
        }
    }

    fn from_v1(v1: AppendError) -> Self {
        match v1 {
            AppendError::Conflict(at) => Self::Conflict(Versioned::from_v1(at)),
            AppendError::HigherVote(vote) => Self::HigherVote(Versioned::from_v1(vote)),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    vote: Vote,
    last_log_id: Option<LogId>,
    leadership_transfer: bool,
}

impl Versioned for raft::VoteRequest<C> {
    type V1 = VoteRequest;

    fn to_v1(&self) -> VoteRequest {
        VoteRequest {
            vote: self.vote.to_v1(),
            last_log_id: self.last_log_id.to_v1(),
            leadership_transfer: self.leadership_transfer,
        }
    }

    fn from_v1(v1: VoteRequest) -> Self {
        Self {
            vote: Versioned::from_v1(v1.vote),
            last_log_id: Versioned::from_v1(v1.last_log_id),
            leadership_transfer: v1.leadership_transfer,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    vote: Vote,
    granted: bool,
    last_log_id: Option<LogId>,
}

impl Versioned for raft::VoteResponse<C> {
    type V1 = VoteResponse;

    fn to_v1(&self) -> VoteResponse {
        VoteResponse {
            vote: self.vote.to_v1(),
            granted: self.vote_granted,
            last_log_id: self.last_log_id.to_v1(),
        }
    }

    fn from_v1(v1: VoteResponse) -> Self {
        Self {
            vote: Versioned::from_v1(v1.vote),
            vote_granted: v1.granted,
            last_log_id: Versioned::from_v1(v1.last_log_id),
        }
    }
}

impl Versioned for raft::SnapshotResponse<C> {
    type V1 = Vote;

    fn to_v1(&self) -> Vote {
        self.vote.to_v1()
    }

    fn from_v1(v1: Vote) -> Self {
        Self {
            vote: Versioned::from_v1(v1),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    from: Vote,
    to: MemberId,
    last_log_id: Option<LogId>,
}

impl Versioned for raft::TransferLeaderRequest<C> {
    type V1 = TransferRequest;

    fn to_v1(&self) -> TransferRequest {
        TransferRequest {
            from: self.from_leader().to_v1(),
            to: *self.to_node_id(),
            last_log_id: self.last_log_id().map(Versioned::to_v1),
        }
    }

    fn from_v1(v1: TransferRequest) -> Self {
        Self::new(Versioned::from_v1(v1.from), v1.to, Versioned::from_v1(v1.last_log_id))
    }
}

/// Each variant holds the expected value, then the actual value.
#[derive(Serialize, Deserialize)]
pub(crate) enum TransferError {
    VoteChanged(Vote, Vote),
    LogNotFlushed(Option<LogId>, Option<LogId>),
}

impl Versioned for raft::TransferLeaderError<C> {
    type V1 = TransferError;

    fn to_v1(&self) -> TransferError {
        match self {
            Self::VoteChanged { expected, actual } => TransferError::VoteChanged(expected.to_v1(), actual.to_v1()),
            Self::LogNotFlushed { expected, actual } => TransferError::LogNotFlushed(expected.to_v1(), actual.to_v1()),
        }
    }

    fn from_v1(v1: TransferError) -> Self {
        match v1 {
            TransferError::VoteChanged(expected, actual) => Self::VoteChanged {
                expected: Versioned::from_v1(expected),
                actual: Versioned::from_v1(actual),
            },
            TransferError::LogNotFlushed(expected, actual) => Self::LogNotFlushed {
                expected: Versioned::from_v1(expected),
                actual: Versioned::from_v1(actual),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_request_has_the_bytes_of_level_1() {
        let member = MemberId([7; 32]);
        let id = codec::encode_body(&member);
        let entry = |index, payload| types::Entry {
            log_id: types::LogId::new_term_index(3, index),
            payload,
        };
        let membership = openraft::Membership::new_with_defaults(vec![BTreeSet::from([member])], [member]);
        let request = raft::AppendEntriesRequest::<C> {
            vote: types::Vote::new_committed(3, member),
            prev_log_id: Some(types::LogId::new_term_index(2, 9)),
            entries: vec![
                entry(10, openraft::EntryPayload::Blank),
                entry(11, openraft::EntryPayload::Normal(types::Payload("hi".into()))),
                entry(12, openraft::EntryPayload::Membership(membership)),
            ],
            leader_commit: None,
        };
        let expected = [
            &[1, 3, 1][..],
            &id,
            &[1, 1, 2, 9, 3, 3, 10, 0, 3, 11, 1, 2, b'h', b'i', 3, 12, 2, 1, 1],
            &id,
            &[1],
            &id,
            &[0],
        ]
        .concat();
        assert_eq!(encode(&request), expected);
        let read: raft::AppendEntriesRequest<C> = decode("request", &expected).unwrap();
        assert_eq!(encode(&read), expected);
    }
}
