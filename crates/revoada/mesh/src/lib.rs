//! Authenticated peer mesh: QUIC with raw public keys, typed streams, gossip transport and peer discovery.
//!
//! Higher layers reach peers through the [`Mesh`] trait and identify them by key. Addresses are only hints, kept in the
//! address book. The mesh is independent of consensus and of the content of its streams. A [`Trust`] implementation
//! decides which keys may connect.

pub mod address_book;
pub mod beacon;
mod datagram;
pub mod discovery;
pub mod error;
pub mod gossip;
mod identity;
pub mod mesh;
mod os;
mod queueing;
pub mod quic;
pub mod relays;
mod report;
mod router;
pub mod stream;
pub mod trust;
pub mod wire;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use address_book::{AddressBook, AddressSource};
pub use datagram::{DATAGRAM_BYTES_MAX, DATAGRAM_BYTES_UNSPLIT, DatagramChannel};
pub use discovery::DiscoveryConfig;
pub use error::{BindError, CLOCK_SKEW_MS_MAX, MeshError, Refusal};
pub use gossip::{GossipDirectory, GossipFilter, GossipTransport, gossip_address};
pub use identity::Identity;
pub use mesh::{GOSSIP_MESSAGE_BYTES_MAX, HEARTBEAT_RTT_MAX, IncomingStream, Mesh, PeerStatus};
pub use os::is_for_containers;
pub use quic::{IncomingJoin, MeshConfig, MeshLimits, QuicMesh, connect_join};
pub use report::{LinkPath, LinkReport, RelayStats};
pub use stream::{MeshStream, StreamClass};
pub use trust::{LocalHello, Standing, Trust};
