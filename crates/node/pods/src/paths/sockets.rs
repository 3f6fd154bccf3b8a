//! Non-blocking ICMP and TCP sockets of the path probes.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};

use socket2::{Domain, Protocol, SockFilter, SockRef, Socket, Type};

use super::packet::{self, Family, HEADER_BYTES, HELLO, Message, PROBE};

/// Requested size of the socket buffers, in bytes. Most hosts allow 416 KiB.
const BUFFER_BYTES: usize = 2 << 20;
/// A small packet takes about this many bytes of a socket buffer.
const PACKET_COST_MIN: usize = 1024;
/// Maximum number of packets that are read at one tick.
const READS_MAX: usize = 4096;
const HOP_LIMIT: u32 = 64;
/// The port of fallback connections: `discard`, which is normally closed.
const CONNECT_PORT: u16 = 9;

/// An ICMP socket of one IP family. As for a pod, the kernel sets DF unless it has learned a lower path MTU.
pub(crate) struct IcmpSocket {
    /// The standard library's type, for its safe `recv_from`.
    socket: UdpSocket,
    pub family: Family,
    has_ip_header: bool,
    buffer_bytes: usize,
}

impl IcmpSocket {
    /// Opens a raw socket, or else an unprivileged one, which receives only echo replies.
    pub(crate) fn open(is_ipv6: bool) -> io::Result<Self> {
        let (domain, protocol) = match is_ipv6 {
            true => (Domain::IPV6, Some(Protocol::ICMPV6)),
            false => (Domain::IPV4, Some(Protocol::ICMPV4)),
        };
        let family = Family::new(is_ipv6);
        let (socket, is_raw) = match Socket::new(domain, Type::RAW.nonblocking(), protocol) {
            Ok(socket) => (socket, true),
            Err(_) => (Socket::new(domain, Type::DGRAM.nonblocking(), protocol)?, false),
        };
        if is_raw {
            socket.attach_filter(&filter(family))?;
        }
        socket.set_recv_buffer_size(BUFFER_BYTES)?;
        socket.set_send_buffer_size(BUFFER_BYTES)?;
        Ok(Self {
            buffer_bytes: socket.recv_buffer_size()?,
            socket: socket.into(),
            family,
            has_ip_header: is_raw && !is_ipv6,
        })
    }

    /// Sends a message. One that `expires` does so at the first host that would forward it.
    pub(crate) fn send(&self, to: IpAddr, message: &[u8], expires: bool) -> io::Result<()> {
        let set_hop_limit = |hops| match (expires, self.family.is_ipv6) {
            (false, _) => Ok(()),
            (true, true) => SockRef::from(&self.socket).set_unicast_hops_v6(hops),
            (true, false) => self.socket.set_ttl(hops),
        };
        set_hop_limit(1)?;
        let sent = self.socket.send_to(message, (to, 0));
        set_hop_limit(HOP_LIMIT).and(sent).map(drop)
    }

    /// Passes on the messages that have arrived. Returns false if the buffer may have overflowed.
    pub(crate) fn receive(&self, mut handle: impl FnMut(IpAddr, Message)) -> bool {
        let (mut buffer, mut queued_bytes) = ([0; 160], 0);
        for _ in 0..READS_MAX {
            let (length, from) = match self.socket.recv_from(&mut buffer) {
                Ok(received) => received,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return queued_bytes < self.buffer_bytes,
                Err(_) => continue,
            };
            // The buffer cuts a large packet short, which may have taken a page.
            queued_bytes += PACKET_COST_MIN * if length == buffer.len() { 4 } else { 1 };
            let message = match self.has_ip_header {
                true => self.family.payload(&buffer[..length]),
                false => Some(&buffer[..length]),
            };
            if let Some(message) = message.and_then(|message| packet::parse(self.family, message)) {
                handle(from.ip(), message);
            }
        }
        false
    }
}

/// Returns a classic BPF program that keeps the host's other ICMP traffic, and the peers' probes, out of the buffer.
fn filter(family: Family) -> [SockFilter; 10] {
    const LOAD_X: u16 = 0x01;
    const LOAD_X_IPV4_HEADER_LENGTH: u16 = 0xb1;
    const LOAD_BYTE_AFTER_X: u16 = 0x50;
    const LOAD_WORD_AFTER_X: u16 = 0x40;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    let step = |code, value| SockFilter::new(code, 0, 0, value);
    let skip = |value, if_equal, otherwise| SockFilter::new(JUMP_IF_EQUAL, if_equal, otherwise, value);
    [
        step(
            if family.is_ipv6 {
                LOAD_X
            } else {
                LOAD_X_IPV4_HEADER_LENGTH
            },
            0,
        ),
        step(LOAD_BYTE_AFTER_X, 0),
        skip(family.time_exceeded.into(), 5, 0),
        skip(family.reply.into(), 0, 2),
        step(LOAD_WORD_AFTER_X, HEADER_BYTES as u32),
        skip(u32::from_be_bytes(PROBE), 2, 3),
        step(LOAD_WORD_AFTER_X, HEADER_BYTES as u32),
        skip(u32::from_be_bytes(HELLO), 0, 1),
        step(RETURN, u32::MAX),
        step(RETURN, 0),
    ]
}

/// A TCP connection attempt. It shows that a path works where a firewall drops all ICMP.
pub(crate) struct Attempt(Socket);

impl Attempt {
    /// Sends the SYN.
    pub(crate) fn start(to: IpAddr) -> io::Result<Self> {
        let to = SocketAddr::new(to, CONNECT_PORT);
        let socket = Socket::new(Domain::for_address(to), Type::STREAM.nonblocking(), None)?;
        // It reports `EINPROGRESS`. After any other error, the attempt is never answered.
        let _ = socket.connect(&to.into());
        Ok(Self(socket))
    }

    /// Returns whether the peer has accepted or refused the connection.
    pub(crate) fn is_answered(&self) -> bool {
        let error = self.0.take_error().ok().flatten();
        error.is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused) || self.0.peer_addr().is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use foundation::Wait;

    use super::super::packet::Token;
    use super::super::tracker::Probe;
    use super::*;

    #[tokio::test]
    async fn kernel_answers_a_probe_and_a_connection_attempt() {
        let Ok(socket) = IcmpSocket::open(false) else {
            return println!("skipped: needs root");
        };
        let token = Token {
            nonce: std::process::id(),
            path: 1,
            tick: 2,
            probe: Probe::Full(0),
        };
        let to = Ipv4Addr::LOCALHOST.into();
        socket
            .send(to, &packet::probe(socket.family, token, 1450), false)
            .unwrap();
        let attempt = Attempt::start(to).unwrap();
        let wait = |what| Wait::new(what, Duration::from_secs(60));
        let has_reply = || {
            let mut is_found = false;
            socket.receive(|from, message| is_found |= (from, message) == (to, Message::Answer(token)));
            is_found
        };
        wait("the echo reply").until_true(has_reply).await.unwrap();
        wait("the reset").until_true(|| attempt.is_answered()).await.unwrap();
    }
}
