//! The [`Trust`] trait, through which the mesh checks membership to authorize connections.

use std::net::SocketAddr;

use bytes::Bytes;
use revoada_core::{ClusterId, MemberId};

/// Membership status of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// An admitted member.
    Admitted,
    /// The key is not admitted in this member's copy of the chain.
    Unknown,
    /// A former member that was expelled.
    Expelled,
    /// A former member that left voluntarily.
    Left,
    /// A member of an epoch that a recovery ended. The handshake sends it the proof.
    Fenced,
}

/// This member's information for the handshake of each connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalHello {
    /// The cluster.
    pub cluster: ClusterId,
    /// Epoch of the cluster, incremented by each recovery.
    pub epoch: u64,
    /// The member's name, truncated to 253 bytes.
    pub name: String,
    /// Software version, at most 64 bytes.
    pub version: String,
    /// This member's addresses, at most 16. If empty, the mesh's bound address is used.
    pub addresses: Vec<SocketAddr>,
}

/// Authorizes connections and supplies handshake data. Called often and from many tasks, so it must answer from memory.
pub trait Trust: Send + Sync + 'static {
    /// Returns the current membership status of `peer`.
    fn standing(&self, peer: MemberId) -> Standing;

    /// Returns all admitted members, with or without this one.
    fn members(&self) -> Vec<MemberId>;

    /// Returns the members to keep a connection to. Others are connected on first use.
    fn neighbours(&self) -> Vec<MemberId> {
        self.members()
    }

    /// Returns false for a less trusted member, which relays only if no other offers to. A relay can drop packets.
    fn is_preferred_relay(&self, _peer: MemberId) -> bool {
        true
    }

    /// Returns the reason to refuse an admitted peer that reports this name and software version. Both sides log it.
    fn check_release(&self, _name: &str, _version: &str) -> Result<(), String> {
        Ok(())
    }

    /// Returns this member's handshake information.
    fn hello(&self) -> LocalHello;

    /// Returns the proof of the current epoch for members of an older one. It is not sent if it exceeds 56 KiB.
    fn evidence(&self) -> Bytes;

    /// Called when `peer` claims that the cluster is at the higher `epoch`. The proof is not verified yet.
    fn on_evidence(&self, peer: MemberId, epoch: u64, evidence: Bytes);

    /// Called when `peer` authenticated but was refused as unknown. A member that was offline may see this for members
    /// admitted meanwhile, and should then fetch the chain from a known member. Any host that reaches the port can
    /// trigger this call, so the work that it starts must be rate-limited.
    fn on_unknown(&self, peer: MemberId) {
        let _ = peer;
    }
}
