//! The paths to all peers: which to probe at each tick, which to report, and which addresses to avoid. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engenho_proxy::Avoided;
use foundation::ordered::Order;
use ipnet::IpNet;
use revoada_core::MemberId;
use revoada_core::health::{Cause, FaultyPath, PathFault, PathLayer, Verdicts};

use super::packet::SMALL_BYTES;
use super::tracker::{Probe, TICKS_PER_S, Tracker, Urgency};

/// Maximum number of paths that get a round at one tick: those in need of one, and the others in turn.
pub(crate) const URGENT_MAX: usize = 8;
pub(crate) const ROUTINE_MAX: usize = 8;

/// Interval between hellos on a path.
const HELLO_TICKS: u32 = 10 * TICKS_PER_S;
/// The least MTU that a hello can announce.
const MTU_MIN: u32 = 576;

/// The mesh's link to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Link {
    /// There is none, and no sign of NAT.
    Absent,
    Direct,
    /// It needs a relay, or there is none and this member is known to be behind NAT or a firewall.
    Detour,
    /// It crosses NAT.
    Translated,
}

/// An address to probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target {
    pub address: IpAddr,
    pub layer: PathLayer,
    /// The pod CIDR whose gateway the address is. `None` for a host's address.
    pub range: Option<IpNet>,
}

/// Another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    pub targets: Vec<Target>,
    /// The addresses of its host.
    pub addresses: Vec<IpAddr>,
    /// Changes with a reboot, an upgrade or a switch of encryption.
    pub incarnation: String,
    pub is_alive: bool,
    /// True if its pod network should be up.
    pub is_ready: bool,
    pub link: Link,
}

/// This member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Own {
    pub ranges: Vec<IpNet>,
    pub addresses: Vec<IpAddr>,
    /// The pod MTU, in bytes.
    pub mtu: u32,
    /// The pod CIDRs that this member has no route to, and so does not probe.
    pub blocked: Vec<IpNet>,
}

/// One packet to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Packet {
    Probe {
        to: IpAddr,
        probe: Probe,
        bytes: u32,
    },
    Hello {
        to: IpAddr,
        mtu: u32,
    },
    /// A TCP SYN, as a [`Probe::Fallback`].
    Connect {
        to: IpAddr,
    },
}

impl Packet {
    /// Returns the index of a full-size probe in its round.
    pub(crate) fn full_index(&self) -> Option<u8> {
        match self {
            Self::Probe {
                probe: Probe::Full(index),
                ..
            } => Some(*index),
            _ => None,
        }
    }
}

struct Path {
    peer: MemberId,
    target: Target,
    tracker: Tracker,
    /// The peer's pod MTU, from its hello.
    mtu: Option<u32>,
    probed_at: u32,
    hello_at: u32,
    /// The end of the time in which no SYN is needed, because an expiring packet was answered.
    connect_at: u32,
}

/// All paths from this member.
#[derive(Default)]
pub(crate) struct Paths {
    now: u32,
    own: Own,
    peers: BTreeMap<MemberId, Peer>,
    /// The paths by serial number.
    paths: BTreeMap<u32, Path>,
    serial: u32,
}

impl Paths {
    /// Returns the current tick.
    pub(crate) fn now(&self) -> u32 {
        self.now
    }

    /// Returns whether there is no path to probe.
    pub(crate) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Replaces the members.
    pub(crate) fn update(&mut self, own: Own, peers: BTreeMap<MemberId, Peer>) {
        let mut missing = BTreeMap::new();
        for (id, peer) in &peers {
            missing.extend(peer.targets.iter().map(|target| ((*id, target.address), *target)));
        }
        self.paths.retain(|_, path| {
            let Some(target) = missing.remove(&(path.peer, path.target.address)) else {
                return false;
            };
            let (was, is) = (&self.peers[&path.peer], &peers[&path.peer]);
            let has_changed = (&was.incarnation, &was.addresses, path.target, self.own.mtu)
                != (&is.incarnation, &is.addresses, target, own.mtu);
            if has_changed {
                (path.target, path.hello_at) = (target, 0);
            }
            if has_changed || (target.range.is_some() && !is.is_ready) {
                path.tracker.excuse();
            }
            true
        });
        for ((peer, _), target) in missing {
            self.serial += 1;
            let path = Path {
                peer,
                target,
                tracker: Tracker::new(self.now),
                mtu: None,
                probed_at: 0,
                hello_at: 0,
                connect_at: 0,
            };
            self.paths.insert(self.serial, path);
        }
        (self.own, self.peers) = (own, peers);
    }

    /// Records an ICMP answer, unless it is from another host than the peer.
    pub(crate) fn answer(&mut self, serial: u32, from: IpAddr, tick: u32, probe: Probe) {
        let Some(path) = self.paths.get_mut(&serial) else {
            return;
        };
        if from == path.target.address || self.peers[&path.peer].addresses.contains(&from) {
            if probe == Probe::Fallback {
                path.connect_at = self.now + TICKS_PER_S;
            }
            path.tracker.answer(tick, probe);
        }
    }

    /// Records a peer's pod MTU.
    pub(crate) fn hello(&mut self, from: IpAddr, mtu: u32) {
        for path in self.paths.values_mut() {
            if from == path.target.address || self.peers[&path.peer].addresses.contains(&from) {
                path.mtu = Some(mtu.max(MTU_MIN));
            }
        }
    }

    /// Returns the tracker of a path.
    pub(crate) fn tracker(&mut self, serial: u32) -> Option<&mut Tracker> {
        self.paths.get_mut(&serial).map(|path| &mut path.tracker)
    }

    /// Forgets all unanswered probes.
    pub(crate) fn discard(&mut self) {
        self.paths.values_mut().for_each(|path| path.tracker.discard());
    }

    /// Advances by one tick. Returns the packets to send, for each path's serial number.
    pub(crate) fn tick(&mut self, me: MemberId, verdicts: &Verdicts) -> Vec<(u32, Vec<Packet>)> {
        self.now += 1;
        let mut needs = Vec::with_capacity(self.paths.len());
        for (serial, path) in &mut self.paths {
            path.tracker.tick(self.now, self.peers[&path.peer].is_alive);
            let urgency = match verdicts.paths().contains_key(&(path.peer, me)) {
                true => path.tracker.urgency().min(Urgency::Suspect),
                false => path.tracker.urgency(),
            };
            needs.push((urgency, path.probed_at, *serial));
        }
        let mut rounds = Vec::new();
        for serial in schedule(needs) {
            if let Some(path) = self.paths.get_mut(&serial) {
                rounds.push((serial, path.round(self.now, self.own.mtu, &self.peers[&path.peer])));
            }
        }
        rounds
    }

    /// Returns the measured paths, with the most severe fault of each peer.
    pub(crate) fn report(&self) -> BTreeMap<MemberId, Option<FaultyPath>> {
        let mut report = BTreeMap::new();
        for path in self.paths.values() {
            let is_shown = |fault: &PathFault| *fault != PathFault::Down || path.reports_down(&self.peers[&path.peer]);
            let fault = path.tracker.fault().filter(is_shown);
            if fault.is_some() || path.tracker.works() {
                let worst: &mut Option<FaultyPath> = report.entry(path.peer).or_default();
                let fault = fault.map(|fault| FaultyPath::new(fault, path.target.layer));
                *worst = fault.into_iter().chain(*worst).min();
            }
        }
        report
    }

    /// Returns the pod CIDRs for which WireGuard should look for another path. No grace period hides them.
    pub(crate) fn suspects(&self) -> BTreeSet<IpNet> {
        let encrypted = self
            .paths
            .values()
            .filter(|path| path.target.layer == PathLayer::WireGuard);
        let failing = encrypted.filter(|path| path.tracker.is_failing());
        failing.filter_map(|path| path.target.range).collect()
    }

    /// Returns the addresses that traffic should avoid.
    pub(crate) fn avoided(&self, me: MemberId, verdicts: &Verdicts) -> Avoided {
        let mut avoided = Avoided::default();
        avoided.unreachable.extend(&self.own.blocked);
        let has = |id: &MemberId, matches: fn(Cause) -> bool| verdicts.of(id).iter().any(|it| matches(it.cause()));
        // A member with a network fault still reaches its own pods best.
        if has(&me, Cause::is_disk) {
            avoided.degraded.extend(&self.own.ranges);
            (avoided.degraded).extend(self.own.addresses.iter().copied().map(IpNet::from));
        }
        for path in self.paths.values() {
            let (id, peer, tracker) = (&path.peer, &self.peers[&path.peer], &path.tracker);
            if tracker.is_down() {
                avoided.unreachable.extend(path.target.range);
            } else if tracker.is_degraded() || verdicts.is_degraded(id) {
                avoided.degraded.extend(path.target.range);
            }
            let is_host_down = match path.target.range {
                Some(_) => tracker.is_host_down(),
                None => tracker.is_down() && path.reports_down(peer),
            };
            // A blocked overlay or a size limit says nothing about the host's own address.
            if is_host_down {
                avoided.unreachable.extend(self.addresses_of(id));
            } else if matches!(tracker.fault(), Some(PathFault::Lossy | PathFault::Flapping)) {
                avoided.degraded.extend(self.addresses_of(id));
            }
        }
        for id in self.peers.keys() {
            if verdicts.is_degraded(id) && has(id, |it| it.is_disk() || it.is_network() && it != Cause::NetworkBlocked)
            {
                avoided.degraded.extend(self.addresses_of(id));
            }
        }
        for ranges in [&mut avoided.unreachable, &mut avoided.degraded] {
            ranges.order();
            ranges.dedup();
        }
        avoided
    }

    /// Returns the addresses that only this peer claims, so that no member can divert traffic from another.
    fn addresses_of(&self, id: &MemberId) -> Vec<IpNet> {
        let is_contested = |address: &IpAddr| {
            let is_in = |range: &IpNet| range.contains(address);
            let claims = |peer: &Peer| {
                peer.addresses.contains(address) || peer.targets.iter().flat_map(|it| &it.range).any(is_in)
            };
            self.own.addresses.contains(address)
                || self.own.ranges.iter().any(is_in)
                || self.peers.iter().any(|(other, peer)| other != id && claims(peer))
        };
        let addresses = self.peers[id].addresses.iter().filter(|it| !is_contested(it));
        addresses.copied().map(IpNet::from).collect()
    }
}

impl Path {
    fn round(&mut self, now: u32, own_mtu: u32, peer: &Peer) -> Vec<Packet> {
        self.probed_at = now;
        let (round, to) = (self.tracker.next_round(), self.target.address);
        let probe = |to, probe, bytes| Packet::Probe { to, probe, bytes };
        // Pods with different MTUs agree on the lower one. Without a hello, assume that the peer is on plain Ethernet.
        let bytes = match self.target.layer {
            _ if round.is_short => SMALL_BYTES,
            PathLayer::Host => SMALL_BYTES,
            PathLayer::WireGuard => own_mtu.min(self.mtu.unwrap_or(1420)),
            _ => own_mtu.min(self.mtu.unwrap_or(1430)),
        };
        let mut packets = Vec::from_iter((0..round.full).map(|index| probe(to, Probe::Full(index), bytes)));
        packets.extend(round.has_small.then(|| probe(to, Probe::Small, SMALL_BYTES)));
        if round.has_fallback {
            let beyond = self.target.range.map(|_| probe(next(to), Probe::Fallback, SMALL_BYTES));
            packets.extend(beyond);
            packets.extend((now > self.connect_at).then_some(Packet::Connect { to }));
        }
        if self.target.range.is_some() {
            let is_hello_due = now >= self.hello_at;
            if is_hello_due {
                self.hello_at = now + HELLO_TICKS;
                packets.push(Packet::Hello { to, mtu: own_mtu });
            }
            let host = peer.addresses.first().filter(|_| round.has_host || is_hello_due);
            packets.extend(host.map(|host| probe(*host, Probe::Host, SMALL_BYTES)));
        }
        packets
    }

    /// Returns whether silence on this path is a fault to report. NAT has a warning of its own.
    fn reports_down(&self, peer: &Peer) -> bool {
        match (self.target.layer, peer.link) {
            (PathLayer::Host, link) => self.tracker.has_answered() && !(link == Link::Direct && peer.is_alive),
            (PathLayer::WireGuard, _) | (_, Link::Absent | Link::Direct) => true,
            (_, Link::Detour) => self.tracker.has_answered(),
            (_, Link::Translated) => false,
        }
    }
}

/// Returns the address after a pod gateway's. The peer would forward a packet to it, so no input filter applies.
fn next(gateway: IpAddr) -> IpAddr {
    match gateway {
        IpAddr::V4(address) => IpAddr::V4(address.to_bits().wrapping_add(1).into()),
        IpAddr::V6(address) => IpAddr::V6(address.to_bits().wrapping_add(1).into()),
    }
}

/// Chooses the paths of one tick, from the urgency, the last round and the serial number of each.
fn schedule(mut needs: Vec<(Urgency, u32, u32)>) -> Vec<u32> {
    needs.order();
    let urgent = needs.partition_point(|(urgency, ..)| *urgency != Urgency::Routine);
    needs[urgent.min(URGENT_MAX)..].order_by_key(|(_, probed_at, serial)| (*probed_at, *serial));
    needs.truncate(urgent.min(URGENT_MAX) + ROUTINE_MAX);
    needs.into_iter().map(|(.., serial)| serial).collect()
}
