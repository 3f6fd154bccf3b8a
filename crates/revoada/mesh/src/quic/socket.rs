//! The mesh's UDP socket, which also records the addresses that answer with ICMP "port unreachable".
//!
//! A host sends that error as soon as the peer's process has exited, long before QUIC's idle timeout. It is not
//! authenticated, and a firewall can send it too. It is therefore only a hint, and any datagram from the address
//! withdraws it.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use nix::libc;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::{MsgHdr, SockRef};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum number of recorded addresses. Forged errors can name any address.
const CLOSED_PORTS_MAX: usize = 8_192;

/// The addresses whose port is reported closed, with the time of the first report.
#[derive(Debug, Default)]
pub(super) struct ClosedPorts {
    addresses: Mutex<BTreeMap<SocketAddr, Instant>>,
    /// Notified of each new address.
    pub added: Notify,
}

impl ClosedPorts {
    pub(crate) fn since(&self, address: SocketAddr) -> Option<Instant> {
        self.addresses.lock().get(&canonical(address)).copied()
    }

    pub(crate) fn insert(&self, address: SocketAddr) {
        let mut closed = self.addresses.lock();
        if closed.len() == CLOSED_PORTS_MAX {
            closed.clear();
        }
        closed.entry(canonical(address)).or_insert_with(|| {
            self.added.notify_one();
            Instant::now()
        });
    }
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// The network below the router. Tests put an emulated one here.
pub(super) trait Wire: AsyncUdpSocket {
    /// Sends an IPv4 datagram that expires after `ttl` routers.
    fn send_with_ttl(&self, destination: SocketAddr, contents: &[u8], ttl: u8);

    /// Sends a datagram that a QUIC endpoint ignores, and that a closed port answers with an error.
    fn probe(&self, destination: SocketAddr) {
        let _ = self.try_send(&Transmit {
            destination,
            ecn: None,
            contents: &[0],
            segment_size: None,
            src_ip: None,
        });
    }
}

/// A UDP socket for quinn with `IP_RECVERR` enabled.
#[derive(Debug)]
pub(super) struct MeshSocket {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    pub closed: Arc<ClosedPorts>,
}

impl MeshSocket {
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        // Best effort: without the errors, timeouts still detect every failure. A dual-stack socket needs both options.
        let _ = setsockopt(&socket, sockopt::Ipv4RecvErr, &true);
        let _ = setsockopt(&socket, sockopt::Ipv6RecvErr, &true);
        Ok(Self {
            state: UdpSocketState::new((&socket).into())?,
            socket: crate::os::register_for_reading(socket)?,
            closed: Arc::default(),
        })
    }

    /// Reads the error queue, which would otherwise fill the receive buffer. Returns only if the runtime shuts down.
    pub(crate) async fn read_errors(&self) {
        // Any failure counts as an empty queue, so that the task waits for the next event.
        let next = |_: &UdpSocket| next_closed_port(&self.socket).map_err(|_| io::ErrorKind::WouldBlock.into());
        while let Ok(closed) = self.socket.async_io(Interest::ERROR, next).await {
            if let Some(address) = closed {
                self.closed.insert(address);
            }
            tokio::task::consume_budget().await;
        }
    }

    /// Sends a datagram or drops it, which QUIC treats as packet loss. It never waits for buffer space.
    fn send(&self, transmit: &Transmit<'_>) {
        let send = || self.state.try_send(self.socket.get_ref().into(), transmit);
        // The kernel also reports an ICMP error by failing the next send, whatever its destination.
        if let Err(error) = send().or_else(|_| send()) {
            tracing::trace!(%error, address = %transmit.destination, "failed to send a UDP datagram");
        }
    }
}

impl Wire for MeshSocket {
    fn send_with_ttl(&self, destination: SocketAddr, contents: &[u8], ttl: u8) {
        // A `cmsghdr` and its value. The socket option would also apply to the packets of other threads.
        let fields = [libc::IPPROTO_IP, libc::IP_TTL, ttl.into()].map(libc::c_int::to_ne_bytes);
        let length = size_of::<usize>() + size_of_val(&fields);
        let mut control = [&length.to_ne_bytes(), fields.as_flattened()].concat();
        control.resize(length.next_multiple_of(size_of::<usize>()), 0);
        let (address, buffers) = (destination.into(), [IoSlice::new(contents)]);
        let message = MsgHdr::new()
            .with_addr(&address)
            .with_buffers(&buffers)
            .with_control(&control);
        let send = || SockRef::from(self.socket.get_ref()).sendmsg(&message, 0);
        if let Err(error) = send().or_else(|_| send()) {
            tracing::trace!(%error, address = %destination, "failed to send a UDP datagram");
        }
    }
}

/// Takes one error from the queue, and returns the destination of the failed datagram if its port is closed.
fn next_closed_port(socket: &impl AsRawFd) -> nix::Result<Option<SocketAddr>> {
    // Room for the error, and for the control messages that quinn enables.
    let mut control = nix::cmsg_space!([u8; 512]);
    let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
    let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut [], Some(&mut control), flags)?;
    let is_refused = message.cmsgs().into_iter().flatten().any(|control| match control {
        ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => {
            error.ee_errno == libc::ECONNREFUSED.cast_unsigned()
        }
        _ => false,
    });
    Ok(message.address.filter(|_| is_refused).and_then(|address| {
        let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::V4((*v4).into()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| SocketAddr::V6((*v6).into())))
    }))
}

/// The poller of a socket whose sends never wait.
#[derive(Debug)]
pub(super) struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for MeshSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.send(transmit);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = loop {
            let mut ready = ready!(self.socket.poll_read_ready(cx))?;
            // The kernel also reports an ICMP error by failing the next receive.
            if let Ok(Ok(count)) = ready.try_io(|socket| self.state.recv(socket.get_ref().into(), buffers, meta)) {
                break count;
            }
        };
        let mut closed = self.closed.addresses.lock();
        for received in &meta[..count] {
            closed.remove(&canonical(received.addr));
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn receive(socket: &MeshSocket) {
        let (mut buffer, mut meta) = ([0; 16], [RecvMeta::default()]);
        let next = std::future::poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut meta));
        let received = tokio::time::timeout(Duration::from_secs(30), next).await;
        assert_eq!(received.unwrap().unwrap(), 1);
    }

    #[tokio::test]
    async fn kernel_reads_the_ttl_of_one_datagram() {
        let receiver = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let port = receiver.local_addr().unwrap().port();
        for (listen, ip) in [("127.0.0.1:0", "127.0.0.1"), ("[::]:0", "::ffff:127.0.0.1")] {
            let socket = MeshSocket::new(crate::quic::transport::bind(listen.parse().unwrap()).unwrap()).unwrap();
            // The kernel refuses a TTL of 0.
            for ttl in [0, 2] {
                socket.send_with_ttl(SocketAddr::new(ip.parse().unwrap(), port), &[ttl], ttl);
            }
            let mut first = [9];
            let received = tokio::time::timeout(Duration::from_secs(30), receiver.recv(&mut first)).await;
            assert_eq!((received.unwrap().unwrap(), first), (1, [2]));
        }
    }

    #[tokio::test]
    async fn closed_port_is_recorded_until_it_sends_and_costs_other_peers_no_datagram() {
        let bind = || UdpSocket::bind("127.0.0.1:0").unwrap();
        let [socket, live] = [bind(), bind()].map(|socket| MeshSocket::new(socket).unwrap());
        let [here, there] = [&socket, &live].map(|socket| socket.local_addr().unwrap());
        // A connected socket keeps its port, but refuses datagrams from other addresses.
        let exited = bind();
        exited.connect(there).unwrap();
        let closed = exited.local_addr().unwrap();

        socket.probe(closed);
        socket.probe(there);
        receive(&live).await;
        let recorded = async {
            while socket.closed.since(closed).is_none() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            recorded = tokio::time::timeout(Duration::from_secs(30), recorded) => recorded.unwrap(),
            () = socket.read_errors() => panic!("stopped reading errors"),
        }
        assert_eq!(socket.closed.since(there), None);

        exited.send_to(b"x", here).unwrap();
        receive(&socket).await;
        assert_eq!(socket.closed.since(closed), None);
    }
}
