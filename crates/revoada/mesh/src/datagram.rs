//! Datagram channels, which tunnel other protocols' UDP packets through the mesh's port.

use async_trait::async_trait;
use bytes::Bytes;
use revoada_core::MemberId;

/// Maximum size of a datagram. One that exceeds the MTU of a hop is split and reassembled.
pub const DATAGRAM_BYTES_MAX: usize = 9_216;
/// Size up to which a datagram takes one packet on a path with an MTU of 1,500, even through a relay.
pub const DATAGRAM_BYTES_UNSPLIT: usize = 1_344;

/// Unreliable, unordered datagrams between the same channel of two members, encrypted from end to end. They take the
/// link's current path, and yield to its streams.
#[async_trait]
pub trait DatagramChannel: Send + Sync {
    /// Sends a datagram without blocking, and dials `peer` if necessary. Returns false if it was dropped at once.
    fn send(&self, peer: MemberId, payload: &[u8]) -> bool;

    /// Returns the next datagram and its authenticated sender, who may be of any class. Returns `None` after shutdown,
    /// or once the channel was opened again. Cancel-safe.
    async fn recv(&self) -> Option<(MemberId, Bytes)>;
}
