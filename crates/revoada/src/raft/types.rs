//! openraft's type configuration, and aliases of its types.

use bytes::Bytes;

use revoada_core::MemberId;

/// The encoded [`revoada_core::command::Command`] that an entry carries.
#[derive(Clone, PartialEq, Eq)]
pub struct Payload(pub Bytes);

/// The encoded result of applying an entry. Empty for blank and membership entries.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct ApplyResponse(pub Bytes);

impl std::fmt::Debug for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl std::fmt::Display for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl std::fmt::Debug for ApplyResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ApplyResponse({} bytes)", self.0.len())
    }
}

impl std::fmt::Display for ApplyResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(
    /// One leader per term (so that terms can fence), member keys as node ids, and no node data, because addresses come
    /// from gossip.
    pub TypeConfig:
        D = Payload,
        R = ApplyResponse,
        NodeId = MemberId,
        Node = (),
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, MemberId>,
);

pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<TypeConfig>;
