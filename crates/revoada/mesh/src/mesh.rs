//! The [`Mesh`] trait, through which higher layers reach their peers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use revoada_core::MemberId;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::datagram::DatagramChannel;
use crate::error::MeshError;
use crate::report::{LinkPath, LinkReport, RelayStats};
use crate::stream::{MeshStream, StreamClass};

/// Maximum size of a gossip message.
pub const GOSSIP_MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// Longest round trip of a link that carries heartbeats. Elections and the planner need current measurements of longer
/// ones, which only QUIC packets give.
pub const HEARTBEAT_RTT_MAX: Duration = Duration::from_millis(25);

/// A stream opened by a peer. The connection has authenticated the peer's key.
#[derive(Debug)]
pub struct IncomingStream {
    /// The peer that opened the stream.
    pub peer: MemberId,
    /// The kind of traffic on the stream.
    pub class: StreamClass,
    /// The stream, positioned after the class byte.
    pub stream: MeshStream,
}

/// Status of the connection to one peer. May be stale.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PeerStatus {
    /// The peer.
    pub id: MemberId,
    /// True if a connection is established and received a packet within the idle timeout.
    pub connected: bool,
    /// The remote address of that connection, or of the last one. `None` if it is relayed.
    pub address: Option<SocketAddr>,
    /// Smoothed round-trip time in milliseconds, while connected.
    pub rtt_ms: Option<u64>,
    /// The error of the last failed dial or closed connection. `None` while connected.
    pub last_error: Option<String>,
    /// Last time that the peer was connected, in milliseconds since the Unix epoch.
    pub last_seen: Option<u64>,
}

/// Authenticated, ordered byte streams and small messages between members, addressed by key.
#[async_trait]
pub trait Mesh: Send + Sync + 'static {
    /// Returns this member's id.
    fn me(&self) -> MemberId;

    /// Opens a stream to `peer`, connecting first if necessary. Takes at most 3 s. While the peer is in backoff, fails
    /// immediately with the last error.
    async fn open(&self, peer: MemberId, class: StreamClass) -> Result<MeshStream, MeshError>;

    /// Returns the next stream opened by a peer, or `None` after shutdown. Cancel-safe.
    async fn accept(&self) -> Option<IncomingStream>;

    /// Sends one message of at most [`GOSSIP_MESSAGE_BYTES_MAX`], at most once and unacknowledged. Takes at most 200
    /// ms: if the peer is not connected by then, the message is dropped and an error is returned.
    async fn gossip_send(&self, peer: MemberId, message: Bytes) -> Result<(), MeshError>;

    /// Returns the next gossip message and its authenticated sender, or `None` after shutdown. Cancel-safe.
    async fn gossip_recv(&self) -> Option<(MemberId, Bytes)>;

    /// Sends a small message of Raft at most once, unacknowledged and without waiting. Returns false, and sends
    /// nothing, unless the link to `peer` is established, direct and fast, and the peer understands such messages.
    fn heartbeat_send(&self, _peer: MemberId, _message: &[u8]) -> bool {
        false
    }

    /// Returns the next such message and its authenticated sender, or `None` if no more can come. Cancel-safe.
    async fn heartbeat_recv(&self) -> Option<(MemberId, Bytes)> {
        None
    }

    /// Sends the keep-alives that are due. A caller that is awake anyway thus saves the mesh a wake-up of its own.
    fn keep_alive(&self) {}

    /// Returns the status of every admitted peer, sorted by id.
    fn peers(&self) -> Vec<PeerStatus>;

    /// Returns the link to every connected peer, sorted by id.
    fn links(&self) -> Vec<LinkReport> {
        let report = |peer: PeerStatus| {
            let address = peer.address.filter(|_| peer.connected)?;
            let rtt = Duration::from_millis(peer.rtt_ms.unwrap_or(0));
            Some(LinkReport::new(peer.id, LinkPath::Direct { address }, rtt))
        };
        self.peers().into_iter().filter_map(report).collect()
    }

    /// Subscribes to changes of [`Mesh::links`], except in round trips, and of [`Mesh::observed_addresses`]. The channel
    /// is closed if the mesh does not report them.
    fn watch_links(&self) -> watch::Receiver<()> {
        watch::channel(()).1
    }

    /// Returns this member's addresses as peers beyond a NAT report them. Do not announce them: a packet that arrives
    /// before hole punching can make the NAT choose another port.
    fn observed_addresses(&self) -> Vec<SocketAddr> {
        Vec::new()
    }

    /// Returns the counters of the traffic that this member relays.
    fn relay_stats(&self) -> RelayStats {
        RelayStats::default()
    }

    /// Opens a datagram channel, in place of an earlier one with that number. Returns `None` if the mesh has none.
    fn datagrams(&self, _channel: u8) -> Option<Arc<dyn DatagramChannel>> {
        None
    }

    /// Adds the addresses that `peer` announces (from gossip or replicated state). Other known addresses stay
    /// candidates.
    fn update_addresses(&self, peer: MemberId, addresses: Vec<SocketAddr>);

    /// Resets the backoff, so that the next [`Mesh::open`] dials immediately.
    fn reset_backoff(&self, peer: MemberId);

    /// Sends a datagram to `peer`, so that [`Mesh::crashed_at`] is current one round trip later.
    fn probe(&self, _peer: MemberId) {}

    /// Completes when [`Mesh::crashed_at`] may have a new report. It supports one caller. Cancel-safe.
    async fn port_closed(&self) {
        std::future::pending().await
    }

    /// Returns the time since which the peer's host has reported its port as closed, unless the peer announced a
    /// shutdown. This is an unauthenticated hint: it may speed up a decision that would also be safe without it.
    fn crashed_at(&self, _peer: MemberId) -> Option<Instant> {
        None
    }

    /// Returns the last time at which the peer announced a shutdown, even if it has started again since.
    fn shut_down_at(&self, _peer: MemberId) -> Option<Instant> {
        None
    }
}
