//! Endpoint probes, which tell whether a peer's direct endpoints and its tunnel through the mesh carry packets.
//!
//! A probe has the ports and the size of a full WireGuard packet, so firewalls, NAT and narrow links treat both alike.
//! It bypasses the device, so a path can be tested while the traffic takes another. The peer's daemon answers it.

mod packet;
mod plan;
mod socket;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use ipnet::IpNet;
use tokio::sync::watch;
use tokio::time::Instant;

use self::packet::{Message, PairKey, SenderId};
pub(super) use self::plan::Facts;
use self::plan::{Survey, TICK};
use self::socket::RawUdp;
use super::Key;

/// WireGuard's header and tag, in bytes.
const OVERHEAD_BYTES: usize = 32;
/// The pod MTU of a peer that has not told its own: that on plain Ethernet.
const MTU_USUAL: u16 = 1420;
/// Maximum number of unanswered probes to a peer that are remembered.
const PENDING_MAX: usize = 64;
/// Size of a buffer for any IP packet, in bytes.
const PACKET_BYTES_MAX: usize = 1 << 16;

/// The device's key and peers.
#[derive(Clone, Default)]
pub(super) struct Targets {
    pub private_key: Key,
    pub mtu: u16,
    /// Each peer's pod CIDRs and state.
    pub peers: BTreeMap<Key, (BTreeSet<IpNet>, Facts)>,
}

/// The inputs and the result of the probes.
#[derive(Default)]
pub(crate) struct Probes {
    pub(super) targets: watch::Sender<Targets>,
    /// The pod CIDRs to which packets are being lost.
    pub suspects: watch::Sender<BTreeSet<IpNet>>,
    /// The endpoint that each surveyed peer should have. It is sent at every tick while there is one.
    pub chosen: watch::Sender<BTreeMap<Key, SocketAddr>>,
}

impl Probes {
    /// Sends and answers probes at `port`, once there is a peer. Never returns.
    pub(crate) async fn run(&self, port: u16) {
        self.chosen.send_replace(BTreeMap::new());
        let mut targets = self.targets.subscribe();
        let mut suspects = self.suspects.subscribe();
        let _ = targets.wait_for(|targets| !targets.peers.is_empty()).await;
        let sockets = [false, true].map(|is_ipv6| RawUdp::open(is_ipv6, port));
        if let Err(error) = &sockets[0] {
            tracing::warn!(%error, "failed to open a raw socket, so WireGuard's endpoints are not probed");
        }
        let sockets = sockets.map(Result::ok);
        let mut prober = Prober::new(&sockets);
        let [mut ipv4_buffer, mut ipv6_buffer] = [(); 2].map(|()| vec![0; PACKET_BYTES_MAX]);
        let mut next = Instant::now();
        let mut is_due = true;
        loop {
            let received = tokio::select! {
                received = receive(sockets[0].as_ref(), &mut ipv4_buffer) => received,
                received = receive(sockets[1].as_ref(), &mut ipv6_buffer) => received,
                _ = targets.changed(), if !is_due => None,
                _ = suspects.changed(), if !is_due => None,
                () = tokio::time::sleep_until(next), if is_due => {
                    prober.update(&targets.borrow_and_update());
                    let chosen = prober.tick(&suspects.borrow_and_update());
                    if !(chosen.is_empty() && self.chosen.borrow().is_empty()) {
                        self.chosen.send_replace(chosen);
                    }
                    is_due = prober.peers.values().any(|peer| peer.survey.is_running());
                    next = Instant::now() + TICK;
                    continue;
                }
            };
            if let Some((datagram, from)) = received {
                prober.handle(datagram, from);
            }
            is_due = true;
        }
    }
}

async fn receive<'a>(socket: Option<&RawUdp>, buffer: &'a mut [u8]) -> Option<(&'a [u8], SocketAddr)> {
    match socket {
        Some(socket) => socket.receive(buffer).await,
        None => std::future::pending().await,
    }
}

struct Peer {
    key: PairKey,
    ranges: BTreeSet<IpNet>,
    mtu: u16,
    survey: Survey,
    /// The serial number and the endpoint of each unanswered probe.
    pending: VecDeque<(u64, SocketAddr)>,
}

struct Prober<'a> {
    /// The sockets for IPv4 and IPv6.
    sockets: &'a [Option<RawUdp>; 2],
    started: Instant,
    mtu: u16,
    serial: u64,
    peers: BTreeMap<Key, Peer>,
    senders: BTreeMap<SenderId, Key>,
}

impl<'a> Prober<'a> {
    fn new(sockets: &'a [Option<RawUdp>; 2]) -> Self {
        // An answer from an earlier run must not count.
        let serial = SystemTime::UNIX_EPOCH.elapsed().unwrap_or(Duration::ZERO).as_nanos() as u64;
        Self {
            sockets,
            started: Instant::now(),
            mtu: MTU_USUAL,
            serial,
            peers: BTreeMap::new(),
            senders: BTreeMap::new(),
        }
    }

    fn update(&mut self, targets: &Targets) {
        self.mtu = targets.mtu;
        self.peers.retain(|key, _| targets.peers.contains_key(key));
        self.senders.retain(|_, key| targets.peers.contains_key(key));
        for (key, (ranges, facts)) in &targets.peers {
            let peer = self.peers.entry(*key).or_insert_with(|| Peer {
                key: PairKey::new(targets.private_key, *key),
                ranges: BTreeSet::new(),
                mtu: MTU_USUAL,
                survey: Survey::default(),
                pending: VecDeque::new(),
            });
            self.senders.insert(peer.key.peer_id, *key);
            peer.ranges.clone_from(ranges);
            peer.survey.update(facts.clone());
        }
    }

    /// Sends the probes that are due. Returns the endpoints to use.
    fn tick(&mut self, suspects: &BTreeSet<IpNet>) -> BTreeMap<Key, SocketAddr> {
        let now = self.started.elapsed();
        let mut chosen = BTreeMap::new();
        for (key, peer) in &mut self.peers {
            for endpoint in peer.survey.tick(!peer.ranges.is_disjoint(suspects), now) {
                self.serial = self.serial.wrapping_add(1);
                if peer.pending.len() == PENDING_MAX {
                    peer.pending.pop_front();
                }
                peer.pending.push_back((self.serial, endpoint));
                let request = Message {
                    is_answer: false,
                    mtu: self.mtu,
                    serial: self.serial,
                };
                // Pods with different MTUs agree on the lower one.
                let length = usize::from(self.mtu.min(peer.mtu)) + OVERHEAD_BYTES;
                send(self.sockets, &peer.key.encode(request, length), endpoint);
            }
            chosen.extend(peer.survey.choice(now).map(|endpoint| (*key, endpoint)));
        }
        chosen
    }

    /// Answers a request, or records an answer. Anything that no peer has authenticated is dropped.
    fn handle(&mut self, datagram: &[u8], from: SocketAddr) {
        let key = packet::sender(datagram).and_then(|id| self.senders.get(&id));
        let Some(peer) = key.and_then(|key| self.peers.get_mut(key)) else {
            return;
        };
        let Some(message) = peer.key.decode(datagram) else {
            return;
        };
        peer.mtu = message.mtu;
        if !message.is_answer {
            peer.survey.request(from);
            let answer = Message {
                is_answer: true,
                mtu: self.mtu,
                ..message
            };
            return send(self.sockets, &peer.key.encode(answer, datagram.len()), from);
        }
        let at = peer.pending.iter().position(|(serial, _)| *serial == message.serial);
        if let Some((_, endpoint)) = at.and_then(|at| peer.pending.remove(at)) {
            peer.survey.answer(endpoint, self.started.elapsed());
        }
    }
}

fn send(sockets: &[Option<RawUdp>; 2], datagram: &[u8], to: SocketAddr) {
    if let Some(socket) = &sockets[usize::from(to.is_ipv6())] {
        socket.send(datagram, to);
    }
}
