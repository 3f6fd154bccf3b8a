//! UDP proxy between a local server and its counterparts on other members, through the mesh.
//!
//! Each member gets a loopback port, so that WireGuard and iroh need no transport of their own. Both encrypt and
//! authenticate their packets, which a relay could otherwise read.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use foundation::task;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_mesh::{DATAGRAM_BYTES_MAX, DatagramChannel};
use rustix::net::{SendFlags, sockopt};
use tokio::net::UdpSocket;
use tokio_util::task::AbortOnDropHandle;

/// The mesh's datagram channel for WireGuard.
pub const WIREGUARD_CHANNEL: u8 = 1;
/// The mesh's datagram channel for image sharing.
pub const CONTENT_CHANNEL: u8 = 2;
/// Size of a port's receive buffer.
const BUFFER_BYTES: usize = 1 << 20;

/// The loopback ports of one server. Dropping it closes them.
pub struct UdpProxy {
    channel: Arc<dyn DatagramChannel>,
    server: SocketAddr,
    ports: Mutex<BTreeMap<MemberId, Port>>,
}

struct Port {
    socket: Arc<UdpSocket>,
    address: SocketAddr,
    _sending: AbortOnDropHandle<()>,
}

impl UdpProxy {
    /// Creates a proxy without ports, for the server that is bound to `server`.
    pub fn new(channel: Arc<dyn DatagramChannel>, mut server: SocketAddr) -> Self {
        if server.ip().is_unspecified() {
            server.set_ip(loopback(server));
        }
        let ports = Mutex::default();
        Self { channel, server, ports }
    }

    /// Returns the address that stands for `peer`, and opens it if necessary. Only the server can send to it.
    pub fn open(&self, peer: MemberId) -> io::Result<SocketAddr> {
        let mut ports = self.ports.lock();
        if let Some(port) = ports.get(&peer) {
            return Ok(port.address);
        }
        let socket = std::net::UdpSocket::bind((loopback(self.server), 0))?;
        socket.connect(self.server)?;
        socket.set_nonblocking(true)?;
        sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)
            .or_else(|_| sockopt::set_socket_recv_buffer_size(&socket, BUFFER_BYTES))?;
        let address = socket.local_addr()?;
        let socket = Arc::new(UdpSocket::from_std(socket)?);
        let sending = send(Arc::clone(&socket), Arc::clone(&self.channel), peer);
        let _sending = AbortOnDropHandle::new(task::critical("UDP proxy port", sending).spawn());
        ports.insert(
            peer,
            Port {
                socket,
                address,
                _sending,
            },
        );
        Ok(address)
    }

    /// Closes the ports of all other members.
    pub fn retain(&self, is_kept: &dyn Fn(&MemberId) -> bool) {
        self.ports.lock().retain(|peer, _| is_kept(peer));
    }

    /// Passes datagrams to the server until the mesh stops. A sender without a port gets one if `is_accepted`.
    pub async fn receive(&self, is_accepted: &(dyn Fn(&MemberId) -> bool + Sync)) {
        while let Some((peer, datagram)) = self.channel.recv().await {
            let is_open = self.ports.lock().contains_key(&peer);
            if !is_open && is_accepted(&peer) {
                self.retain(is_accepted);
                if let Err(error) = self.open(peer) {
                    tracing::debug!(member = %peer.short(), %error, "failed to open a UDP proxy port");
                }
            }
            if let Some(port) = self.ports.lock().get(&peer) {
                // As on any link, the datagram is lost while the server is down or busy.
                // `try_send` would also lose the first one, which precedes the readiness event.
                let _ = rustix::net::send(&*port.socket, &datagram, SendFlags::empty());
            }
        }
    }
}

fn loopback(family_of: SocketAddr) -> IpAddr {
    match family_of {
        SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    }
}

async fn send(socket: Arc<UdpSocket>, channel: Arc<dyn DatagramChannel>, peer: MemberId) {
    let mut buffer = Vec::new();
    while socket.readable().await.is_ok() {
        // With the extra byte, the channel refuses a datagram that was cut short.
        buffer.resize(DATAGRAM_BYTES_MAX + 1, 0);
        // An error tells only that the server was down for an earlier datagram.
        if let Ok(length) = socket.try_recv(&mut buffer) {
            channel.send(peer, &buffer[..length]);
        }
        tokio::task::coop::consume_budget().await;
    }
}
