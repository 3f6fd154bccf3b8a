//! Raw sockets that send from WireGuard's UDP port, and see the probes that arrive there.
//!
//! The port belongs to the kernel or the helper, which both ignore these datagrams.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;

use socket2::{Domain, Protocol, SockFilter, SockRef, Socket, Type};
use tokio::net::UdpSocket;

use super::packet::MAGIC;
use crate::wireguard::os;

const UDP_HEADER_BYTES: usize = 8;
const UDP_CHECKSUM_OFFSET: i32 = 6;

/// A raw UDP socket of one IP family.
pub(crate) struct RawUdp {
    /// Tokio's type, for its safe `recv_from`.
    socket: UdpSocket,
    is_ipv6: bool,
    port: u16,
}

impl RawUdp {
    pub(crate) fn open(is_ipv6: bool, port: u16) -> io::Result<Self> {
        let domain = if is_ipv6 { Domain::IPV6 } else { Domain::IPV4 };
        let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
        socket.attach_filter(&filter(is_ipv6, port))?;
        let (level, name, value) = match is_ipv6 {
            // Only IPv6 requires a checksum.
            true => (libc::IPPROTO_IPV6, libc::IPV6_CHECKSUM, UDP_CHECKSUM_OFFSET),
            // Routers may fragment WireGuard's packets, so they must do the same to the probes.
            false => (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_DONT),
        };
        os::set_option(socket.as_fd(), level, name, value)?;
        Ok(Self {
            socket: UdpSocket::from_std(socket.into())?,
            is_ipv6,
            port,
        })
    }

    /// Sends a datagram. One that cannot be sent is lost, as WireGuard's would be.
    pub(crate) fn send(&self, payload: &[u8], mut to: SocketAddr) {
        let Ok(length) = u16::try_from(UDP_HEADER_BYTES + payload.len()) else {
            return;
        };
        let header = [self.port, to.port(), length, 0].map(u16::to_be_bytes);
        to.set_port(0);
        let datagram = [header.as_flattened(), payload].concat();
        let _ = SockRef::from(&self.socket).send_to(&datagram, &to.into());
    }

    /// Waits for a datagram. Returns its payload and its source, unless it is malformed. Cancel-safe.
    pub(crate) async fn receive<'a>(&self, buffer: &'a mut [u8]) -> Option<(&'a [u8], SocketAddr)> {
        let (length, mut from) = self.socket.recv_from(buffer).await.ok()?;
        let packet = &buffer[..length];
        let start = match self.is_ipv6 {
            true => 0,
            false => usize::from(packet.first()? & 0xf) * 4,
        };
        let (header, payload) = packet.get(start..)?.split_first_chunk::<UDP_HEADER_BYTES>()?;
        from.set_port(u16::from_be_bytes([header[0], header[1]]));
        Some((payload, from))
    }
}

/// Returns a classic BPF program that accepts only probes to `port`. Only an IPv4 packet includes its IP header.
fn filter(is_ipv6: bool, port: u16) -> [SockFilter; 7] {
    const LOAD_X: u16 = 0x01;
    const LOAD_X_IPV4_HEADER_LENGTH: u16 = 0xb1;
    const LOAD_HALF_AFTER_X: u16 = 0x48;
    const LOAD_WORD_AFTER_X: u16 = 0x40;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    let step = |code, value| SockFilter::new(code, 0, 0, value);
    let skip_unless = |value, count| SockFilter::new(JUMP_IF_EQUAL, 0, count, value);
    [
        step(if is_ipv6 { LOAD_X } else { LOAD_X_IPV4_HEADER_LENGTH }, 0),
        step(LOAD_HALF_AFTER_X, 2),
        skip_unless(port.into(), 3),
        step(LOAD_WORD_AFTER_X, UDP_HEADER_BYTES as u32),
        skip_unless(u32::from_be_bytes(MAGIC), 1),
        step(RETURN, u32::MAX),
        step(RETURN, 0),
    ]
}
