//! Reports on the path of each link, and on the traffic that this member relays.

use std::net::SocketAddr;
use std::time::Duration;

use revoada_core::MemberId;

/// The path on which this member sends to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkPath {
    /// Packets go straight to the peer.
    Direct {
        /// The address of the peer, or of its NAT.
        address: SocketAddr,
    },
    /// Another member forwards the packets.
    Relayed {
        /// The relay.
        via: MemberId,
    },
}

/// The state of the link to a connected peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkReport {
    /// The peer.
    pub peer: MemberId,
    /// The current path.
    pub path: LinkPath,
    /// Smoothed round-trip time, from end to end.
    pub rtt: Duration,
    /// True for a direct path with a NAT on either side.
    pub is_translated: bool,
    /// True if the peer supports [datagrams](crate::DatagramChannel), which is known after the first round trip.
    pub carries_datagrams: bool,
}

impl LinkReport {
    /// Creates the report of a link without NAT or datagrams.
    pub fn new(peer: MemberId, path: LinkPath, rtt: Duration) -> Self {
        Self {
            peer,
            path,
            rtt,
            is_translated: false,
            carries_datagrams: false,
        }
    }

    /// Returns true if the peer's other ports may be unreachable, and datagrams can carry their traffic.
    pub fn needs_tunnel(&self) -> bool {
        self.carries_datagrams && (self.is_translated || matches!(self.path, LinkPath::Relayed { .. }))
    }
}

/// Counters of the traffic that this member has relayed for others since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RelayStats {
    /// Bytes forwarded.
    pub forwarded_bytes: u64,
    /// Packets dropped at a rate limit.
    pub dropped_packets: u64,
}
