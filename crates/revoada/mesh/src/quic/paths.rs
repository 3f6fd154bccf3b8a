//! The I/O around the [`Router`]: its clock and timer, its effects, and the socket that puts it below QUIC.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use revoada_core::MemberId;
use tokio::sync::{Notify, broadcast, mpsc, watch};
use tokio::time::Instant;
use tracing::info;

use super::link::Inbox;
use super::socket::Wire;
use crate::report::LinkPath;
use crate::router::{Ends, HeartbeatKind, Output, Router, is_circuit, is_frame};

const OFFERS_WAITING_MAX: usize = 256;
/// Maximum number of packets in one system call.
const SEGMENTS_MAX: usize = 16;

/// The router, and the destinations of its effects.
pub(crate) struct Paths {
    router: Mutex<Router>,
    started: Instant,
    timer: Notify,
    /// Weak, so that shutdown releases the port.
    pub(super) wire: Weak<dyn Wire>,
    is_ipv6: bool,
    /// The packets for QUIC from one batch of frames. They are passed on before the socket is read again.
    unwrapped: Mutex<VecDeque<(SocketAddr, Vec<u8>)>>,
    /// Pairs of a peer and a relay that offers to reach it.
    pub(super) offers: broadcast::Sender<(MemberId, MemberId)>,
    pub(super) channels: Mutex<BTreeMap<u8, mpsc::Sender<(MemberId, Bytes)>>>,
    inbox: Inbox,
    /// The sender of [`Mesh::watch_links`](crate::Mesh::watch_links).
    pub(super) changes: watch::Sender<()>,
}

impl Paths {
    pub(super) fn new(wire: &Arc<dyn Wire>, local: SocketAddr, seed: [u8; 32], inbox: Inbox) -> Arc<Self> {
        Arc::new(Self {
            router: Mutex::new(Router::new(local, seed)),
            started: Instant::now(),
            timer: Notify::new(),
            wire: Arc::downgrade(wire),
            is_ipv6: local.is_ipv6(),
            unwrapped: Mutex::default(),
            offers: broadcast::Sender::new(OFFERS_WAITING_MAX),
            channels: Mutex::default(),
            inbox,
            changes: watch::Sender::default(),
        })
    }

    /// Runs `event` on the router, and carries out its effects. quinn calls this with its locks held, so `event` must
    /// not call quinn.
    pub(super) fn with<T>(&self, event: impl FnOnce(&mut Router) -> T) -> T {
        let (result, outputs) = self.router.lock().step(self.started.elapsed(), event);
        if !outputs.is_empty() {
            self.carry_out(outputs);
        }
        result
    }

    /// Runs the router's timer. Never returns.
    pub(super) async fn run_timer(self: Arc<Self>) {
        loop {
            let woken = self.timer.notified();
            match self.with(|router| router.deadline()) {
                Some(at) if at <= self.started.elapsed() => {
                    self.with(Router::on_timer);
                    tokio::task::consume_budget().await;
                }
                Some(at) => tokio::time::timeout_at(self.started + at, woken).await.unwrap_or(()),
                None => woken.await,
            }
        }
    }

    fn carry_out(&self, outputs: Vec<Output>) {
        let Some(wire) = self.wire.upgrade() else { return };
        let mut outputs = outputs.into_iter().peekable();
        while let Some(output) = outputs.next() {
            match output {
                Output::Send { to, mut packet } => {
                    let size = packet.len();
                    let is_alike = |next: &Output| matches!(next, Output::Send { to: other, packet } if *other == to && packet.len() == size);
                    while packet.len() < size * wire.max_transmit_segments().min(SEGMENTS_MAX)
                        && let Some(Output::Send { packet: next, .. }) = outputs.next_if(is_alike)
                    {
                        packet.extend_from_slice(&next);
                    }
                    // A failure is packet loss.
                    let _ = wire.try_send(&Transmit {
                        destination: self.for_socket(to.remote),
                        ecn: None,
                        contents: &packet,
                        segment_size: (packet.len() > size).then_some(size),
                        src_ip: to.local.map(|ip| self.for_socket((ip, 0).into()).ip()),
                    });
                }
                Output::SendShort { to, packet, ttl } => wire.send_with_ttl(self.for_socket(to), &packet, ttl),
                Output::Quic { circuit, packet } => self.unwrapped.lock().push_back((self.for_socket(circuit), packet)),
                Output::Datagram { from, channel, payload } => {
                    if let Some(channel) = self.channels.lock().get(&channel) {
                        let _ = channel.try_send((from, payload.into()));
                    }
                }
                Output::Heartbeat { from, kind, payload } => {
                    let queue = match kind {
                        HeartbeatKind::Gossip => &self.inbox.gossip,
                        HeartbeatKind::Raft => &self.inbox.heartbeats,
                    };
                    let _ = queue.try_send((from, payload.into()));
                }
                Output::Offer { peer, relay } => _ = self.offers.send((peer, relay)),
                Output::Moved { peer, path } => match path {
                    LinkPath::Direct { address } => {
                        info!(peer = %peer.short(), %address, "found a direct path to a peer")
                    }
                    LinkPath::Relayed { via } => {
                        info!(peer = %peer.short(), relay = %via.short(), "moved a link to a relay")
                    }
                },
                Output::Changed => self.changes.send_replace(()),
                Output::Wake => self.timer.notify_one(),
            }
        }
    }

    /// Converts an address to the socket's family.
    pub(super) fn for_socket(&self, address: SocketAddr) -> SocketAddr {
        match address {
            SocketAddr::V4(v4) if self.is_ipv6 => (v4.ip().to_ipv6_mapped(), v4.port()).into(),
            _ => address,
        }
    }
}

/// Converts the socket's addresses to the router's, which are never IPv4-mapped.
pub(super) fn ends(mut remote: SocketAddr, local: Option<IpAddr>) -> Ends {
    remote.set_ip(remote.ip().to_canonical());
    Ends {
        remote,
        local: local.map(|ip| ip.to_canonical()),
    }
}

/// quinn's socket. Frames and the packets of circuits go to the router, and all others pass unchanged.
pub(super) struct RoutedSocket {
    pub wire: Arc<dyn Wire>,
    pub paths: Arc<Paths>,
}

impl RoutedSocket {
    /// Fills buffers with packets from circuits, and returns their number.
    fn take_unwrapped(&self, buffers: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> usize {
        let (mut unwrapped, mut count) = (self.paths.unwrapped.lock(), 0);
        while count < buffers.len().min(meta.len())
            && let Some((addr, packet)) = unwrapped.pop_front()
        {
            let len = packet.len();
            if let Some(buffer) = buffers[count].get_mut(..len) {
                buffer.copy_from_slice(&packet);
                meta[count] = RecvMeta {
                    addr,
                    len,
                    stride: len,
                    ..RecvMeta::default()
                };
                count += 1;
            }
        }
        count
    }
}

/// Removes the frames from packets that the kernel has coalesced, and returns the size of the rest.
fn extract_frames(packets: &mut [u8], stride: usize, mut on_frame: impl FnMut(&mut [u8])) -> usize {
    let mut kept = 0;
    for start in (0..packets.len()).step_by(stride) {
        let end = packets.len().min(start + stride);
        if is_frame(&packets[start..end]) {
            on_frame(&mut packets[start..end]);
        } else {
            packets.copy_within(start..end, kept);
            kept += end - start;
        }
    }
    kept
}

impl AsyncUdpSocket for RoutedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.wire).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if !is_circuit(transmit.destination) {
            return self.wire.try_send(transmit);
        }
        let circuit = ends(transmit.destination, None).remote;
        self.paths.with(|router| {
            for packet in transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX)) {
                router.send_quic(circuit, packet);
            }
        });
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if let count @ 1.. = self.take_unwrapped(buffers, meta) {
            return Poll::Ready(Ok(count));
        }
        let count = ready!(self.wire.poll_recv(cx, buffers, meta))?;
        for (buffer, meta) in buffers.iter_mut().zip(&mut meta[..count]) {
            let (packets, stride) = (&mut buffer[..meta.len], meta.stride.max(1));
            if is_circuit(meta.addr) {
                meta.len = 0;
            } else if packets.chunks(stride).any(is_frame) {
                let from = ends(meta.addr, meta.dst_ip);
                meta.len = self
                    .paths
                    .with(|router| extract_frames(packets, stride, |frame| router.on_frame(from, frame)));
            }
        }
        // Emptied buffers still count, so that quinn yields to other tasks during a flood of frames.
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.wire.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.wire.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.wire.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.wire.may_fragment()
    }
}

impl fmt::Debug for RoutedSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.wire.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn coalesced_packets_are_partitioned(packets in vec(0u8..3, 0..40), stride in 1usize..8) {
            let (frames, others): (Vec<_>, Vec<_>) = packets.chunks(stride).partition(|packet| is_frame(packet));
            let (mut buffer, mut extracted) = (packets.clone(), Vec::new());
            let kept = extract_frames(&mut buffer, stride, |frame| extracted.push(frame.to_vec()));
            prop_assert_eq!(extracted, frames);
            prop_assert_eq!(&buffer[..kept], others.concat());
        }
    }
}
