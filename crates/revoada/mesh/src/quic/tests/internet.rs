//! An emulated internet for paused time, with homes behind routers that masquerade as Linux does.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use crate::quic::socket::{AlwaysWritable, ClosedPorts, Wire};
use crate::router::is_frame;

pub(crate) const LATENCY: Duration = Duration::from_millis(10);
const PORT: u16 = 7_000;
const FLOW_TIMEOUT: Duration = Duration::from_secs(30);
/// The length of a slow link's queue.
const QUEUE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Public,
    /// A cloud's 1:1 NAT: the port is open, but the host does not know its public address.
    Forwarded,
    /// A NAT that keeps the source port if it is free.
    Preserving,
    /// A NAT with another port for each destination.
    Random,
}

/// A conntrack entry. One that began outside belongs to the router itself.
#[derive(Debug)]
struct Flow {
    is_outgoing: bool,
    used_at: Instant,
}

/// One host, and its router if it has one.
#[derive(Debug)]
pub(crate) struct Site {
    kind: Kind,
    local: SocketAddr,
    pub public: IpAddr,
    /// The entries by remote address and public port.
    flows: BTreeMap<(SocketAddr, u16), Flow>,
    last_port: u16,
    inbox: mpsc::UnboundedSender<(SocketAddr, Vec<u8>)>,
    closed: Arc<ClosedPorts>,
    pub mtu: usize,
    pub uplink_bytes_per_second: f64,
    uplink_free_at: Instant,
    /// True if the host neither sends nor understands frames, like an older release.
    pub is_old: bool,
    /// True if a firewall drops the host's outgoing frames, or its other outgoing packets.
    pub drops_frames: bool,
    pub drops_quic: bool,
    /// Added to the latency of outgoing packets.
    pub delay: Duration,
    pub has_crashed: bool,
    pub sent_packets: usize,
    pub sent_frames: usize,
}

impl Site {
    /// Gives the router another public address, and makes it forget its flows.
    pub(crate) fn reconnect(&mut self, public: IpAddr) {
        self.public = public;
        self.flows.clear();
    }

    fn translate(&mut self, to: SocketAddr, now: Instant) -> SocketAddr {
        self.flows.retain(|_, flow| now < flow.used_at + FLOW_TIMEOUT);
        let known = self
            .flows
            .iter()
            .find(|((remote, _), flow)| *remote == to && flow.is_outgoing);
        let port = match (self.kind, known) {
            (Kind::Public | Kind::Forwarded, _) => return (self.public, PORT).into(),
            (_, Some(((_, port), _))) => *port,
            (Kind::Preserving, None) if !self.flows.contains_key(&(to, PORT)) => PORT,
            _ => {
                self.last_port += 997;
                self.last_port
            }
        };
        self.flows.insert(
            (to, port),
            Flow {
                is_outgoing: true,
                used_at: now,
            },
        );
        (self.public, port).into()
    }

    fn admits(&mut self, from: SocketAddr, port: u16, now: Instant) -> bool {
        self.flows.retain(|_, flow| now < flow.used_at + FLOW_TIMEOUT);
        let flow = self.flows.entry((from, port)).or_insert(Flow {
            is_outgoing: false,
            used_at: now,
        });
        flow.used_at = now;
        !self.has_crashed && (flow.is_outgoing || matches!(self.kind, Kind::Public | Kind::Forwarded))
    }
}

#[derive(Debug)]
struct Packet {
    sender: usize,
    from: SocketAddr,
    to: SocketAddr,
    contents: Vec<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub sites: Vec<Site>,
    /// Pairs of a sender and a receiver whose packets are lost.
    pub cuts: BTreeSet<(usize, usize)>,
    /// True if probes with a short TTL reach the other router too.
    pub ignores_ttl: bool,
    in_flight: BTreeMap<Instant, Vec<Packet>>,
}

impl State {
    fn deliver(&mut self, packet: Packet) {
        let Some(index) = self.sites.iter().position(|site| site.public == packet.to.ip()) else {
            return;
        };
        let site = &mut self.sites[index];
        if self.cuts.contains(&(packet.sender, index)) || packet.contents.len() > site.mtu {
            return;
        }
        if !site.admits(packet.from, packet.to.port(), Instant::now()) {
            self.sites[packet.sender].closed.insert(packet.to);
        } else if !(site.is_old && is_frame(&packet.contents)) {
            let _ = site.inbox.send((packet.from, packet.contents));
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Internet {
    pub state: Mutex<State>,
    sent: Notify,
}

impl Internet {
    /// Adds a host. Every home gives its host the same private address.
    pub(crate) fn attach(self: &Arc<Self>, kind: Kind) -> (Arc<dyn Wire>, Arc<ClosedPorts>) {
        let sites = &mut self.state.lock().sites;
        let (index, (inbox, received)) = (sites.len(), mpsc::unbounded_channel());
        let public = IpAddr::from([203, 0, 113, index as u8 + 1]);
        let ip = if kind == Kind::Public {
            public
        } else {
            [192, 168, 1, 2].into()
        };
        let local = SocketAddr::new(ip, PORT);
        sites.push(Site {
            kind,
            local,
            public,
            flows: BTreeMap::new(),
            last_port: PORT,
            inbox,
            closed: Arc::default(),
            mtu: 1_472,
            uplink_bytes_per_second: f64::INFINITY,
            uplink_free_at: Instant::now(),
            is_old: false,
            drops_frames: false,
            drops_quic: false,
            delay: Duration::ZERO,
            has_crashed: false,
            sent_packets: 0,
            sent_frames: 0,
        });
        let socket = Socket {
            internet: self.clone(),
            index,
            local,
            received: Mutex::new(received),
        };
        (Arc::new(socket), sites[index].closed.clone())
    }

    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let next = self.state.lock().in_flight.keys().next().copied();
            match next {
                Some(at) if at <= Instant::now() => {
                    let mut state = self.state.lock();
                    for packet in state.in_flight.remove(&at).unwrap() {
                        state.deliver(packet);
                    }
                }
                Some(at) => _ = tokio::time::timeout_at(at, self.sent.notified()).await,
                None => self.sent.notified().await,
            }
        }
    }
}

#[derive(Debug)]
struct Socket {
    internet: Arc<Internet>,
    index: usize,
    local: SocketAddr,
    received: Mutex<mpsc::UnboundedReceiver<(SocketAddr, Vec<u8>)>>,
}

impl Wire for Socket {
    fn send_with_ttl(&self, to: SocketAddr, contents: &[u8], ttl: u8) {
        let (state, now) = (&mut *self.internet.state.lock(), Instant::now());
        let (site, contents) = (&mut state.sites[self.index], contents.to_vec());
        if to == site.local {
            let _ = site.inbox.send((to, contents));
            return;
        }
        let is_dropped = site.has_crashed || contents.len() > site.mtu || site.uplink_free_at > now + QUEUE;
        let is_filtered = match is_frame(&contents) {
            true => site.is_old || site.drops_frames,
            false => site.drops_quic,
        };
        if is_dropped || is_filtered {
            return;
        }
        site.sent_packets += 1;
        site.sent_frames += usize::from(is_frame(&contents));
        let sending = Duration::from_secs_f64(contents.len() as f64 / site.uplink_bytes_per_second);
        site.uplink_free_at = site.uplink_free_at.max(now) + sending;
        let (sender, from) = (self.index, site.translate(to, now));
        // One router lies between any two sites.
        if ttl > 2 || state.ignores_ttl {
            let arriving = state
                .in_flight
                .entry(site.uplink_free_at + LATENCY + site.delay)
                .or_default();
            arriving.push(Packet {
                sender,
                from,
                to,
                contents,
            });
            self.internet.sent.notify_one();
        }
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        for packet in transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX)) {
            self.send_with_ttl(transmit.destination, packet, 64);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let (addr, packet) = ready!(self.received.lock().poll_recv(cx)).unwrap();
        let len = packet.len();
        buffers[0][..len].copy_from_slice(&packet);
        meta[0] = RecvMeta {
            addr,
            len,
            stride: len,
            ecn: None,
            dst_ip: Some(self.local.ip()),
        };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    fn max_transmit_segments(&self) -> usize {
        8
    }

    fn may_fragment(&self) -> bool {
        false
    }
}
