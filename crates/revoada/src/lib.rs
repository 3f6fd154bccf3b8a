//! The distribution layer: Raft, gossip, role transitions and attestation over real sockets, disks and clocks.
//!
//! This crate is independent of the replicated application. The layer above supplies an [`ApplicationFactory`] and gets
//! a [`revoada_core::consensus::Consensus`].

pub mod backup;
mod blocking;
pub mod exposure;
pub mod gossip;
pub mod member;
pub mod membership;
pub mod older_members;
pub mod quic;
mod raft;
mod rpc;
pub mod superseded;
mod watermark;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use gossip::{Announcement, HeartbeatPayload, PeerState, PeerStates};
pub use member::{
    AdminError, ApplicationFactory, CallHandler, ConsensusHandle, JoinDialer, JoinError, JoinParams, Joined,
    MEMBER_FILE, Member, MemberOptions, MemberTrust, RaftState, RaftStats, RecoverError, ReplicaPhase, RequestedName,
    Start, StartError, Status, calls, join, mark_copied,
};
pub use membership::{MembershipView, Version};
pub use raft::counters::{PeerCounters, RaftCounters};
pub use raft::inspect;
pub use raft::replica::ReplicaError;
pub use raft::state_snapshot::StateHash;
pub use raft::timing::Timing;
pub use rpc::{JoinPeer, PeerStream, RpcError};
pub use watermark::Watermark;
