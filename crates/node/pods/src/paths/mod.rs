//! Path probes: each member measures the network to its peers, for the health model and for its own Service rules.
//!
//! A probe is an ICMP echo request to the peer's pod gateway address, or to its host where there is no pod route. The
//! peer's kernel answers it, also while the member restarts or runs an older release. The prober has a thread of its
//! own, which neither logs nor uses a file, so that it goes on while the disk hangs.

mod packet;
mod peers;
mod plan;
mod sockets;
#[cfg(test)]
mod tests;
mod tracker;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use engenho_cni::Network;
use foundation::task::Thread;
use futures_util::future::BoxFuture;
use ipnet::IpNet;
use revoada::Member;

use self::packet::{Message, Token};
use self::peers::Peers;
use self::plan::{Packet, Paths};
use self::sockets::{Attempt, IcmpSocket};
use self::tracker::{BURST, Probe, TICKS_PER_S};
use crate::KubeletSlot;

const TICK: Duration = Duration::from_millis(1000 / TICKS_PER_S as u64);
/// Longest interval between ticks while there is no path. A change of a member, a link or a verdict ends it.
const IDLE_TICK: Duration = Duration::from_secs(5);
/// Maximum number of ranges in a log line.
const LOGGED_MAX: usize = 16;
/// `ENOBUFS`, which has no [`ErrorKind`].
const NO_BUFFER_SPACE: i32 = 105;

/// Probes the paths to the other members, reports them, and publishes [`KubeletSlot::avoided`], until it is dropped.
pub fn probe_paths(member: Member, slot: Arc<KubeletSlot>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let sockets = [false, true].map(IcmpSocket::open);
        if let [Err(error), Err(_)] = &sockets {
            let needs = "CAP_NET_RAW, or a group in net.ipv4.ping_group_range";
            tracing::info!(%error, needs, "not probing the network paths to other members");
        }
        let mut avoided = slot.avoided();
        let mut health = member.watch_health();
        let mut peer_states = member.watch_peer_states();
        let mut links = member.mesh().watch_links();
        let prober = Prober {
            member,
            slot,
            sockets: sockets.map(Result::ok),
            nonce: RandomState::new().hash_one(()) as u32,
            paths: Paths::default(),
            attempts: BTreeMap::new(),
        };
        let (_running, stop) = mpsc::channel();
        let (changed, changes) = mpsc::sync_channel(1);
        if let Err(error) = Thread::critical("path prober").spawn(move || prober.run(&stop, &changes)) {
            tracing::error!(%error, "failed to start the path prober");
        }
        loop {
            let is_avoided = tokio::select! {
                Ok(()) = avoided.changed() => true,
                Ok(()) = health.changed() => false,
                Ok(()) = peer_states.changed() => false,
                Ok(()) = links.changed() => false,
                else => break,
            };
            if !is_avoided {
                let _ = changed.try_send(());
                continue;
            }
            let avoided = avoided.borrow_and_update().clone();
            let list =
                |ranges: &[IpNet]| Vec::from_iter(ranges.iter().take(LOGGED_MAX).map(IpNet::to_string)).join(",");
            let (unreachable, degraded) = (list(&avoided.unreachable), list(&avoided.degraded));
            tracing::info!(unreachable, degraded, "changed the endpoints that traffic avoids");
        }
        std::future::pending().await
    })
}

/// Passes the pod network's routes to the prober, and the routes that lose packets back. Never returns.
pub(crate) async fn follow_routes(network: Network, slot: Arc<KubeletSlot>) {
    let mut routes = network.routes();
    let mut suspects = slot.suspects.subscribe();
    loop {
        if let Some(routes) = routes.borrow_and_update().clone() {
            slot.set_routes(routes);
        }
        network.set_suspects(suspects.borrow_and_update().clone());
        tokio::select! {
            _ = routes.changed() => {}
            _ = suspects.changed() => {}
        }
    }
}

struct Prober {
    member: Member,
    slot: Arc<KubeletSlot>,
    /// The sockets for IPv4 and IPv6.
    sockets: [Option<IcmpSocket>; 2],
    nonce: u32,
    paths: Paths,
    /// The last connection attempt of each path, with its tick.
    attempts: BTreeMap<u32, (u32, Attempt)>,
}

impl Prober {
    fn run(mut self, stop: &Receiver<()>, changes: &Receiver<()>) {
        let (mut peers, me) = (Peers::default(), self.member.id());
        loop {
            if self.paths.is_empty() || self.paths.now().is_multiple_of(TICKS_PER_S) {
                let (own, mut peers) = peers.read(&self.member, &self.slot);
                for peer in peers.values_mut() {
                    peer.targets.retain(|target| self.socket(target.address).is_ok());
                }
                self.paths.update(own, peers);
            }
            self.receive();
            let verdicts = self.member.health();
            let rounds = self.paths.tick(me, &verdicts);
            self.slot.set_avoided(self.paths.avoided(me, &verdicts));
            let suspects = self.paths.suspects();
            if *self.slot.suspects.borrow() != suspects {
                self.slot.suspects.send_replace(suspects);
            }
            self.member.report_paths(self.paths.report());
            // Packets that leave together are lost together, for example as one GSO batch. So the small ones go first,
            // where they cannot join a batch of large ones, and a burst is spread over the tick.
            self.send_each(&rounds, None);
            let packets = rounds.iter().flat_map(|(_, packets)| packets);
            let last = packets.filter_map(Packet::full_index).max().unwrap_or(0);
            let step = TICK / u32::from(BURST);
            for index in 0..=last {
                self.send_each(&rounds, Some(index));
                // Answers wait in the socket's buffer, which saves a wakeup for each.
                let woken = match index < last {
                    true => stop.recv_timeout(step),
                    false if self.paths.is_empty() => changes.recv_timeout(IDLE_TICK),
                    false => stop.recv_timeout(TICK - step * u32::from(last)),
                };
                if woken == Err(RecvTimeoutError::Disconnected) {
                    return;
                }
            }
        }
    }

    /// Sends the packets of all rounds that have this [`Packet::full_index`].
    fn send_each(&mut self, rounds: &[(u32, Vec<Packet>)], index: Option<u8>) {
        for (serial, packets) in rounds {
            self.send_all(*serial, packets.iter().filter(|packet| packet.full_index() == index));
        }
    }

    fn receive(&mut self) {
        let (paths, nonce) = (&mut self.paths, self.nonce);
        let mut is_complete = true;
        for socket in self.sockets.iter().flatten() {
            is_complete &= socket.receive(|from, message| match message {
                Message::Answer(token) if token.nonce != nonce => {}
                Message::Answer(token) => paths.answer(token.path, from, token.tick, token.probe),
                Message::Hello { mtu } => paths.hello(from, mtu),
            });
        }
        self.attempts.retain(|serial, (tick, attempt)| {
            let is_answered = attempt.is_answered();
            if let Some(tracker) = paths.tracker(*serial).filter(|_| is_answered) {
                tracker.answer(*tick, Probe::Fallback);
            }
            !is_answered && paths.now() - *tick < TICKS_PER_S
        });
        if !is_complete {
            paths.discard();
        }
    }

    fn send_all<'a>(&mut self, serial: u32, packets: impl Iterator<Item = &'a Packet>) {
        let (mut has_sent, mut is_forbidden, mut is_congested) = (false, false, false);
        for (index, packet) in packets.enumerate() {
            // This host's own firewall could refuse the connection, which would pass for an answer.
            if is_forbidden && matches!(packet, Packet::Connect { .. }) {
                continue;
            }
            has_sent = true;
            if let Err(error) = self.send(serial, *packet) {
                is_forbidden |= index == 0 && error.kind() == ErrorKind::PermissionDenied;
                is_congested |= error.kind() == ErrorKind::WouldBlock || error.raw_os_error() == Some(NO_BUFFER_SPACE);
            }
        }
        if let Some(tracker) = self.paths.tracker(serial).filter(|_| has_sent) {
            tracker.set_forbidden(is_forbidden);
            if is_congested {
                tracker.discard();
            }
        }
    }

    fn send(&mut self, path: u32, packet: Packet) -> io::Result<()> {
        let (nonce, tick) = (self.nonce, self.paths.now());
        match packet {
            Packet::Probe { to, probe, bytes } => {
                let token = Token {
                    nonce,
                    path,
                    tick,
                    probe,
                };
                let socket = self.socket(to)?;
                socket.send(
                    to,
                    &packet::probe(socket.family, token, bytes),
                    probe == Probe::Fallback,
                )
            }
            Packet::Hello { to, mtu } => {
                let socket = self.socket(to)?;
                socket.send(to, &packet::hello(socket.family, nonce, mtu), false)
            }
            Packet::Connect { to } => {
                self.attempts.insert(path, (tick, Attempt::start(to)?));
                Ok(())
            }
        }
    }

    fn socket(&self, to: IpAddr) -> io::Result<&IcmpSocket> {
        let socket = self.sockets[usize::from(to.is_ipv6())].as_ref();
        socket.ok_or_else(|| ErrorKind::Unsupported.into())
    }
}
