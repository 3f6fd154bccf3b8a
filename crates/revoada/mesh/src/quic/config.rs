//! Mesh configuration and limits.

use std::net::SocketAddr;
use std::sync::Arc;

use revoada_core::env::Clock;

use crate::address_book::AddressBook;
use crate::discovery::DiscoveryConfig;
use crate::identity::Identity;
use crate::trust::Trust;

/// Resource limits of the mesh.
#[derive(Debug, Clone)]
pub struct MeshLimits {
    /// Maximum number of streams that a peer may have open on one connection.
    pub streams_max: u32,
    /// Flow control window of one stream, in bytes.
    pub stream_window_bytes: u32,
    /// Flow control window of a whole connection, in bytes.
    pub connection_window_bytes: u32,
    /// Maximum number of concurrent handshakes.
    pub handshakes_max: usize,
    /// Maximum number of concurrent joins.
    pub joins_max: usize,
    /// Burst of the join rate limit, per source address.
    pub join_burst: u32,
    /// Sustained joins per second, per source address.
    pub joins_per_second: f64,
}

impl Default for MeshLimits {
    fn default() -> Self {
        Self {
            streams_max: 1024,
            stream_window_bytes: 2 * 1024 * 1024,
            connection_window_bytes: 8 * 1024 * 1024,
            handshakes_max: 256,
            joins_max: 32,
            join_burst: 32,
            joins_per_second: 4.0,
        }
    }
}

/// Configuration and dependencies of a mesh.
pub struct MeshConfig {
    /// This member's key.
    pub identity: Identity,
    /// UDP address to bind. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// Authorizes connections.
    pub trust: Arc<dyn Trust>,
    /// Wall clock.
    pub clock: Arc<dyn Clock>,
    /// Boot id, different after each process start: random, or the start time in nanoseconds.
    pub boot: u64,
    /// Known addresses, for example from the last run.
    pub address_book: AddressBook,
    /// True to keep a connection to every [neighbour](Trust::neighbours); false to connect on first use.
    pub keep_connected: bool,
    /// Multicast discovery; `None` turns it off.
    pub discovery: Option<DiscoveryConfig>,
    /// Resource limits.
    pub limits: MeshLimits,
}

impl MeshConfig {
    /// Creates a configuration with defaults for the optional fields.
    pub fn new(
        identity: Identity,
        listen: SocketAddr,
        trust: Arc<dyn Trust>,
        clock: Arc<dyn Clock>,
        boot: u64,
    ) -> Self {
        Self {
            identity,
            listen,
            trust,
            clock,
            boot,
            address_book: AddressBook::default(),
            keep_connected: true,
            discovery: Some(DiscoveryConfig::default()),
            limits: MeshLimits::default(),
        }
    }
}
