//! QUIC transport parameters (windows and timeouts) and the UDP socket.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{
    Connection, ConnectionId, ConnectionIdGenerator, EndpointConfig, IdleTimeout, ServerConfig, TransportConfig, VarInt,
};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use socket2::{Domain, Protocol, Socket, Type};

use super::config::MeshLimits;
use super::congestion::LowDelay;
use super::tls::Tls;
use crate::error::BindError;
use crate::identity::Identity;

/// A connection is closed after this long without a packet.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// QUIC's own timers on a direct link, which only back up [`super::keep_alive`] and find a path that passes only heartbeats.
const DIRECT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const DIRECT_KEEP_ALIVE: Duration = Duration::from_secs(15);
/// The acceptor waits longer, so that only one side of an idle connection sends keep-alives.
const ACCEPTOR_KEEP_ALIVE: Duration = Duration::from_secs(20);
/// RTT estimate before the first measurement. Members are usually close to each other.
const INITIAL_RTT: Duration = Duration::from_millis(100);
const SOCKET_BUFFER_BYTES: usize = 2 * 1024 * 1024;
const CONNECTION_ID_BYTES: usize = 8;

/// Limits of a connection before the hello exchange has completed.
const GREETING_STREAMS_MAX: u32 = 4;
const GREETING_WINDOW_BYTES: u32 = 256 * 1024;
const GOSSIP_STREAMS_MAX: u32 = 16;

/// Returns the initial transport parameters. The limits are tight because any key can complete a handshake; [`widen`]
/// raises them for an admitted peer.
pub(crate) fn mesh_transport(limits: &MeshLimits) -> Arc<TransportConfig> {
    Arc::new(direct_transport(limits, DIRECT_KEEP_ALIVE))
}

fn direct_transport(limits: &MeshLimits, keep_alive: Duration) -> TransportConfig {
    let mut transport = greeting_transport(limits);
    let idle = VarInt::from_u32(DIRECT_IDLE_TIMEOUT.as_millis() as u32);
    transport
        .max_idle_timeout(Some(idle.into()))
        .keep_alive_interval(Some(keep_alive));
    transport
}

/// Returns those of a connection through a relay. Its path changes unseen by QUIC, so it keeps the smallest MTU.
pub(crate) fn circuit_transport(limits: &MeshLimits) -> Arc<TransportConfig> {
    let mut transport = greeting_transport(limits);
    let idle = VarInt::from_u32(crate::relays::IDLE_TIMEOUT.as_millis() as u32);
    transport
        .congestion_controller_factory(Arc::new(LowDelay))
        .mtu_discovery_config(None)
        .max_idle_timeout(Some(idle.into()));
    Arc::new(transport)
}

fn greeting_transport(limits: &MeshLimits) -> TransportConfig {
    let mut transport = base_transport();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(GREETING_STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(limits.stream_window_bytes))
        .receive_window(VarInt::from_u32(GREETING_WINDOW_BYTES))
        .send_window(u64::from(limits.connection_window_bytes))
        .datagram_receive_buffer_size(Some(256 * 1024))
        .datagram_send_buffer_size(256 * 1024);
    transport
}

/// Raises a connection's limits to the configured values after the hello exchange.
pub(crate) fn widen(connection: &Connection, limits: &MeshLimits) {
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(limits.streams_max));
    connection.set_max_concurrent_uni_streams(VarInt::from_u32(GOSSIP_STREAMS_MAX));
    connection.set_receive_window(VarInt::from_u32(limits.connection_window_bytes));
}

/// Returns the transport parameters of a join connection: one bidirectional stream and nothing else.
pub(crate) fn join_transport() -> Arc<TransportConfig> {
    let mut transport = base_transport();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(GREETING_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(GREETING_WINDOW_BYTES))
        .send_window(1024 * 1024)
        .datagram_receive_buffer_size(None);
    Arc::new(transport)
}

fn base_transport() -> TransportConfig {
    let mut transport = TransportConfig::default();
    let idle_ms = u32::try_from(IDLE_TIMEOUT.as_millis()).unwrap_or(3_000);
    transport
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(idle_ms))))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .initial_rtt(INITIAL_RTT);
    transport
}

/// Builds the endpoint configuration. The stateless reset key is derived from the identity, so a restarted member
/// immediately resets the connections of its previous process.
pub(crate) fn endpoint_config(identity: &Identity) -> Result<EndpointConfig, BindError> {
    let reset = identity.derive("engenho mesh 2025-10 stateless reset key");
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &reset)));
    let seed = random_seed()?;
    config.cid_generator(move || Box::new(ConnectionIds { seed, next: 0 }));
    // Peers must set the fixed bit, which tells their QUIC packets from the router's frames.
    config.grease_quic_bit(false);
    Ok(config)
}

pub(crate) fn random_seed() -> Result<[u8; 32], BindError> {
    let mut seed = [0; 32];
    SystemRandom::new().fill(&mut seed).map_err(|_| BindError::Key {
        detail: "failed to get random bytes from the operating system".into(),
    })?;
    Ok(seed)
}

/// Generator of unpredictable, fixed-length connection ids. quinn's default generator uses a new key after a restart,
/// so it would drop packets for old ids before a stateless reset is sent. This one accepts every id.
struct ConnectionIds {
    seed: [u8; 32],
    next: u64,
}

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        self.next = self.next.wrapping_add(1);
        let hash = blake3::keyed_hash(&self.seed, &self.next.to_le_bytes());
        ConnectionId::new(&hash.as_bytes()[..CONNECTION_ID_BYTES])
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

pub(crate) fn server_config(tls: &Tls, limits: &MeshLimits) -> Result<ServerConfig, BindError> {
    let mut config = ServerConfig::with_crypto(Arc::new(tls.server()?));
    config
        .transport_config(Arc::new(direct_transport(limits, ACCEPTOR_KEEP_ALIVE)))
        .max_incoming(limits.handshakes_max)
        .incoming_buffer_size(64 * 1024)
        .incoming_buffer_size_total(4 * 1024 * 1024);
    Ok(config)
}

/// Binds the mesh's UDP socket. An IPv6 wildcard is dual-stack where the system allows it.
pub(crate) fn bind(address: SocketAddr) -> Result<std::net::UdpSocket, BindError> {
    let fail = |source| BindError::from_io(address, source);
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP)).map_err(fail)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false).map_err(fail)?;
    }
    // Best effort: the system may limit the buffer sizes.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    socket.bind(&address.into()).map_err(fail)?;
    Ok(socket.into())
}
