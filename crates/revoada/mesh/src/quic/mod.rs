//! The QUIC mesh: one UDP port, one connection per pair of members, and mutual key authentication.

mod accept;
mod channel;
mod config;
mod congestion;
mod dial;
mod hello;
mod inner;
mod join;
mod keep_alive;
mod link;
mod paths;
mod peer;
mod relayed;
mod socket;
mod tls;
mod transport;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quinn::{Endpoint, TokioRuntime, VarInt};
use revoada_core::MemberId;
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

pub use config::{MeshConfig, MeshLimits};
pub use hello::peer_version;
pub(crate) use inner::Inner;
pub use join::listener::JoinListener;
pub use join::tunnel::{JOIN_TUNNEL_BYTE, accept_join_tunnel, open_join_tunnel};
pub use join::{IncomingJoin, JOIN_BYTES_MAX, JOIN_DEADLINE, connect_join};

use crate::address_book::{AddressBook, AddressSource};
use crate::datagram::DatagramChannel;
use crate::discovery::Discovery;
use crate::error::{BindError, MeshError, Refusal};
use crate::mesh::{GOSSIP_MESSAGE_BYTES_MAX, IncomingStream, Mesh, PeerStatus};
use crate::report::{LinkReport, RelayStats};
use crate::router::HeartbeatKind;
use crate::stream::{MeshStream, StreamClass};
use crate::wire::ADDRESSES_MAX;
use inner::maintenance_loop;
use link::Inbox;
use paths::{Paths, RoutedSocket};
use peer::Peer;
use socket::{ClosedPorts, MeshSocket, Wire};

const OPEN_DEADLINE: Duration = Duration::from_secs(3);
const GOSSIP_DEADLINE: Duration = Duration::from_millis(200);
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(2);
const STREAMS_WAITING_MAX: usize = 256;
const GOSSIP_WAITING_MAX: usize = 256;
const HEARTBEATS_WAITING_MAX: usize = 64;

/// The QUIC implementation of [`Mesh`]. A cheap handle; [`QuicMesh::shutdown`] stops it.
#[derive(Clone)]
pub struct QuicMesh {
    inner: Arc<Inner>,
}

impl QuicMesh {
    /// Binds the port and starts the mesh. Must be called within a tokio runtime.
    pub fn bind(config: MeshConfig) -> Result<Self, BindError> {
        let socket = MeshSocket::new(transport::bind(config.listen)?);
        let socket = Arc::new(socket.map_err(|source| BindError::from_io(config.listen, source))?);
        let mesh = Self::start(config, socket.clone(), socket.closed.clone())?;
        mesh.inner.supervise("ICMP errors", move || {
            let socket = socket.clone();
            async move { socket.read_errors().await }
        });
        Ok(mesh)
    }

    fn start(config: MeshConfig, wire: Arc<dyn Wire>, closed_ports: Arc<ClosedPorts>) -> Result<Self, BindError> {
        let MeshConfig {
            identity,
            listen,
            trust,
            clock,
            boot,
            address_book,
            keep_connected,
            discovery,
            limits,
        } = config;
        let tls = tls::Tls::new(&identity)?;
        let server = transport::server_config(&tls, &limits)?;
        let endpoint_config = transport::endpoint_config(&identity)?;
        let (circuit_transport, mut circuit_server) = (transport::circuit_transport(&limits), server.clone());
        circuit_server
            .transport_config(circuit_transport.clone())
            .migration(false);
        let local = wire.local_addr().map_err(|source| BindError::from_io(listen, source))?;
        let (streams_in, streams) = mpsc::channel(STREAMS_WAITING_MAX);
        let (gossip_in, gossip) = mpsc::channel(GOSSIP_WAITING_MAX);
        let (heartbeats_in, heartbeats) = mpsc::channel(HEARTBEATS_WAITING_MAX);
        let inbox = Inbox {
            streams: streams_in,
            gossip: gossip_in,
            heartbeats: heartbeats_in,
        };
        let paths = Paths::new(&wire, local, transport::random_seed()?, inbox.clone());
        let socket = Arc::new(RoutedSocket {
            wire,
            paths: paths.clone(),
        });
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new_with_abstract_socket(endpoint_config, Some(server), socket, runtime)
            .map_err(|source| BindError::from_io(listen, source))?;
        let (joins_in, joins) = mpsc::channel(limits.joins_max.max(1));
        let inner = Arc::new(Inner {
            identity,
            endpoint: RwLock::new(Some(endpoint.clone())),
            local,
            paths,
            closed_ports,
            circuit_transport,
            circuit_server: Arc::new(circuit_server),
            tls,
            transport: transport::mesh_transport(&limits),
            trust,
            clock,
            boot,
            keep_connected,
            book: Mutex::new(address_book),
            peers: Mutex::default(),
            inbox,
            streams: tokio::sync::Mutex::new(streams),
            gossip: tokio::sync::Mutex::new(gossip),
            heartbeats: tokio::sync::Mutex::new(heartbeats),
            joins_in,
            joins: tokio::sync::Mutex::new(joins),
            join_rate: Mutex::new(join::RateLimit::new(limits.join_burst, limits.joins_per_second)),
            handshakes: Arc::new(Semaphore::new(limits.handshakes_max)),
            join_permits: Arc::new(Semaphore::new(limits.joins_max)),
            maintain: Notify::new(),
            check_links: Notify::new(),
            peer_missing: Notify::new(),
            book_changed: Notify::new(),
            runtime: tokio::runtime::Handle::current(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            limits,
        });
        let accepting = inner.clone();
        inner.supervise("mesh accept loop", move || {
            accept::accept_loop(accepting.clone(), endpoint.clone())
        });
        let maintained = inner.clone();
        inner.supervise("connection maintenance", move || maintenance_loop(maintained.clone()));
        let checked = inner.clone();
        inner.supervise("mesh keep-alives", move || keep_alive::run(checked.clone()));
        let paths = inner.paths.clone();
        inner.supervise("mesh path timer", move || paths.clone().run_timer());
        if let Some(discovery) = discovery {
            let mesh = inner.clone();
            inner.supervise("peer discovery", move || {
                Discovery::new(discovery.clone(), mesh.clone()).run()
            });
        }
        info!(member = %inner.me().short(), address = %inner.local, "mesh is listening");
        Ok(Self { inner })
    }

    /// Returns the UDP address that the mesh is bound to.
    pub fn local_addr(&self) -> SocketAddr {
        self.inner.local
    }

    /// Returns the addresses that this member advertises.
    pub fn own_addresses(&self) -> Vec<SocketAddr> {
        self.inner.own_addresses()
    }

    /// Returns the next join request, or `None` after shutdown. Cancel-safe.
    pub async fn join_accept(&self) -> Option<IncomingJoin> {
        self.inner.receive(&self.inner.joins).await
    }

    /// Call this whenever the results of [`Trust`] may have changed. Closes the connections of peers that are no longer
    /// admitted or that connected in an earlier epoch, and dials newly admitted peers.
    pub fn trust_changed(&self) {
        let inner = &self.inner;
        let peers: Vec<Arc<Peer>> = inner.peers.lock().values().cloned().collect();
        let epoch = inner.trust.hello().epoch;
        for peer in peers {
            if let Err((refusal, reason)) = inner.admission(peer.id) {
                for link in peer.links() {
                    info!(peer = %peer.id.short(), %refusal, "closed the connection to a peer that is no longer admitted");
                    link.close(refusal, reason);
                }
                if peer.links().iter().all(|link| !link.is_open()) {
                    inner.peers.lock().remove(&peer.id);
                }
            } else if peer.links().iter().filter(|link| link.close_unless_of(epoch)).count() > 0 {
                info!(peer = %peer.id.short(), epoch, "closed a peer connection from another epoch");
                peer.reset_backoff();
            }
        }
        inner.maintain.notify_one();
    }

    /// Returns a copy of the address book, for storing.
    pub fn address_book(&self) -> AddressBook {
        self.inner.book.lock().clone()
    }

    /// Completes once the address book may have gained an address since the last call. It supports one caller.
    pub async fn address_book_changed(&self) {
        self.inner.book_changed.notified().await;
    }

    /// Adds one address hint.
    pub fn add_address(&self, peer: MemberId, address: SocketAddr, source: AddressSource) {
        self.inner.add_addresses(peer, [address], source);
    }

    /// Returns the number of open connections, including those that are draining or still connecting.
    pub fn open_connections(&self) -> usize {
        self.inner
            .endpoint
            .read()
            .as_ref()
            .map_or(0, Endpoint::open_connections)
    }

    /// Closes all connections with a shutdown reason, stops every task and releases the port. Takes at most a few
    /// seconds.
    pub async fn shutdown(&self) {
        let inner = &self.inner;
        inner.stop.cancel();
        // The port is released when the last endpoint handle is dropped.
        let endpoint = inner.endpoint.write().take();
        if let Some(endpoint) = &endpoint {
            endpoint.close(
                VarInt::from_u32(Refusal::ShuttingDown.code()),
                b"the member is stopping",
            );
        }
        inner.tasks.close();
        if tokio::time::timeout(SHUTDOWN_DEADLINE, inner.tasks.wait())
            .await
            .is_err()
        {
            warn!(left = inner.tasks.len(), "timed out waiting for mesh tasks to stop");
        }
        if let Some(endpoint) = endpoint {
            let _ = tokio::time::timeout(SHUTDOWN_DEADLINE, endpoint.wait_idle()).await;
        }
    }
}

#[async_trait]
impl Mesh for QuicMesh {
    fn me(&self) -> MemberId {
        self.inner.me()
    }

    async fn open(&self, peer: MemberId, class: StreamClass) -> Result<MeshStream, MeshError> {
        let deadline = Instant::now() + OPEN_DEADLINE;
        let late = |what| MeshError::Timeout {
            what,
            waited_ms: OPEN_DEADLINE.as_millis() as u64,
        };
        loop {
            let link = match tokio::time::timeout_at(deadline, self.inner.connect(peer)).await {
                Ok(link) => link?,
                Err(_) => return Err(late("connection")),
            };
            match tokio::time::timeout_at(deadline, link.open(class)).await {
                Ok(Ok(stream)) => return Ok(stream),
                // The connection just closed, and its task may not have noticed yet.
                Ok(Err(error)) if link.is_open() => return Err(error),
                Ok(Err(_)) => tokio::time::sleep(Duration::from_millis(5)).await,
                Err(_) => return Err(late("free stream")),
            }
        }
    }

    async fn accept(&self) -> Option<IncomingStream> {
        self.inner.receive(&self.inner.streams).await
    }

    async fn gossip_send(&self, peer: MemberId, message: Bytes) -> Result<(), MeshError> {
        if message.len() > GOSSIP_MESSAGE_BYTES_MAX {
            return Err(MeshError::TooLarge {
                bytes: message.len(),
                bytes_max: GOSSIP_MESSAGE_BYTES_MAX,
            });
        }
        let late = || MeshError::Timeout {
            what: "connection",
            waited_ms: GOSSIP_DEADLINE.as_millis() as u64,
        };
        let deadline = Instant::now() + GOSSIP_DEADLINE;
        let link = tokio::time::timeout_at(deadline, self.inner.connect(peer))
            .await
            .map_err(|_| late())??;
        tokio::time::timeout_at(deadline, link.gossip(&message))
            .await
            .map_err(|_| late())?
    }

    async fn gossip_recv(&self) -> Option<(MemberId, Bytes)> {
        self.inner.receive(&self.inner.gossip).await
    }

    fn heartbeat_send(&self, peer: MemberId, message: &[u8]) -> bool {
        let link = self.inner.find_peer(peer).and_then(|peer| peer.link());
        link.is_some_and(|link| link.heartbeat(HeartbeatKind::Raft, message))
    }

    async fn heartbeat_recv(&self) -> Option<(MemberId, Bytes)> {
        self.inner.receive(&self.inner.heartbeats).await
    }

    fn keep_alive(&self) {
        self.inner.check_links.notify_one();
    }

    fn peers(&self) -> Vec<PeerStatus> {
        let inner = &self.inner;
        let mut members = inner.trust.members();
        members.sort_unstable();
        members.dedup();
        members.retain(|member| *member != inner.me());
        let now_ms = inner.clock.unix_ms();
        members.into_iter().map(|id| inner.status(id, now_ms)).collect()
    }

    fn links(&self) -> Vec<LinkReport> {
        self.inner.links().iter().filter_map(|link| link.report()).collect()
    }

    fn watch_links(&self) -> watch::Receiver<()> {
        self.inner.paths.changes.subscribe()
    }

    fn observed_addresses(&self) -> Vec<SocketAddr> {
        self.inner.paths.with(|router| router.observed_addresses())
    }

    fn relay_stats(&self) -> RelayStats {
        self.inner.paths.with(|router| router.relay_stats())
    }

    fn datagrams(&self, channel: u8) -> Option<Arc<dyn DatagramChannel>> {
        Some(Arc::new(channel::Channel::open(self.inner.clone(), channel)))
    }

    fn update_addresses(&self, peer: MemberId, addresses: Vec<SocketAddr>) {
        self.inner
            .add_addresses(peer, addresses.into_iter().take(ADDRESSES_MAX), AddressSource::Gossip);
    }

    fn reset_backoff(&self, peer: MemberId) {
        if let Some(peer) = self.inner.find_peer(peer) {
            peer.reset_backoff();
            self.inner.maintain.notify_one();
        }
    }

    fn probe(&self, peer: MemberId) {
        let paths = &self.inner.paths;
        if let (Some(address), Some(wire)) = (self.inner.crash_address(peer), paths.wire.upgrade()) {
            wire.probe(paths.for_socket(address));
        }
    }

    fn crashed_at(&self, peer: MemberId) -> Option<Instant> {
        let address = self.inner.crash_address(peer)?;
        self.inner.closed_ports.since(address)
    }

    async fn port_closed(&self) {
        self.inner.closed_ports.added.notified().await;
    }

    fn shut_down_at(&self, peer: MemberId) -> Option<Instant> {
        self.inner.find_peer(peer)?.shut_down_at()
    }
}

#[cfg(test)]
mod tests;
