//! WireGuard in user space: moves packets between a TUN device and a UDP socket. boringtun implements the protocol.

mod socket;
mod tun;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Instant;

use boringtun::noise::errors::WireGuardError;
use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::{PublicKey, StaticSecret};
use ipnet::IpNet;

use self::socket::Socket;
pub(super) use self::tun::{SEGMENTS_MAX, Tun};
use super::plan::{Device, ObservedPeer, PeerUpdate, Update};
use super::{CONNECTED_S, INTERFACE, KEEPALIVE_S, Key, NAT_KEEPALIVE_S};

/// Maximum size of a packet or datagram, in bytes.
const PACKET_BYTES_MAX: usize = 65_536;
/// Buffer space that boringtun needs beyond a packet, in bytes.
const HEADROOM_BYTES: usize = 148;
/// Number of packets after which the other direction gets its turn.
const BATCH_MAX: usize = 256;
/// Handshakes per second above which a sender must prove its address with a cookie.
const HANDSHAKES_PER_S: u64 = 100;
/// boringtun numbers a session with its peer's index in the upper 24 bits.
const INDEX_SHIFT: u32 = 8;

/// A WireGuard device.
pub(super) struct Userspace {
    secret: StaticSecret,
    public: PublicKey,
    port: u16,
    tun: Tun,
    socket: Socket,
    /// Checks each datagram before its peer is known.
    limiter: RateLimiter,
    /// Limiter for the peers, which check the datagram again. It never demands a cookie, so they respond only to
    /// authenticated packets.
    unlimited: Arc<RateLimiter>,
    peers: BTreeMap<u32, Peer>,
    indexes: BTreeMap<Key, u32>,
    /// Pod CIDRs by their first address, with their peer's index. They do not overlap.
    routes: BTreeMap<IpAddr, (IpNet, u32)>,
    last_index: u32,
    input: Vec<u8>,
    output: Vec<u8>,
}

struct Peer {
    key: Key,
    tunnel: Tunn,
    ranges: BTreeSet<IpNet>,
    endpoint: Option<SocketAddr>,
    /// Arrival time of the last packet of an established session.
    heard_at: Option<Instant>,
    /// Time of the last keepalive for a NAT, if there is one. boringtun's own interval is fixed for a tunnel's life.
    nat_refreshed_at: Option<Instant>,
}

impl Userspace {
    pub(crate) fn open(private_key: Key, port: u16) -> io::Result<Self> {
        let context = |what: String| move |error: io::Error| io::Error::new(error.kind(), format!("{what}: {error}"));
        let secret = StaticSecret::from(private_key);
        let public = PublicKey::from(&secret);
        Ok(Self {
            socket: Socket::bind(port).map_err(context(format!("UDP port {port}")))?,
            tun: Tun::open(INTERFACE).map_err(context(format!("TUN device {INTERFACE}")))?,
            limiter: RateLimiter::new(&public, HANDSHAKES_PER_S),
            unlimited: Arc::new(RateLimiter::new(&public, u64::MAX)),
            secret,
            public,
            port,
            peers: BTreeMap::new(),
            indexes: BTreeMap::new(),
            routes: BTreeMap::new(),
            last_index: 0,
            input: vec![0; PACKET_BYTES_MAX],
            output: vec![0; PACKET_BYTES_MAX + HEADROOM_BYTES],
        })
    }

    /// Returns whether the device has this key and port.
    pub(crate) fn is(&self, private_key: Key, port: u16) -> bool {
        (self.public, self.port) == (PublicKey::from(&StaticSecret::from(private_key)), port)
    }

    /// Returns the files to poll for [`Userspace::encrypt`] and [`Userspace::decrypt`].
    pub(crate) fn files(&self) -> [BorrowedFd<'_>; 2] {
        [self.tun.as_fd(), self.socket.as_fd()]
    }

    pub(crate) fn state(&self) -> Device {
        let observed = |peer: &Peer| ObservedPeer {
            key: peer.key,
            ranges: peer.ranges.clone(),
            endpoint: peer.endpoint,
            is_connected: peer.heard_at.is_some_and(|at| at.elapsed().as_secs() < CONNECTED_S),
        };
        Device {
            public_key: Some(self.public.to_bytes()),
            port: self.port,
            peers: self.peers.values().map(observed).collect(),
        }
    }

    pub(crate) fn update(&mut self, update: Update) {
        for index in update.remove.iter().filter_map(|key| self.indexes.remove(key)) {
            self.peers.remove(&index);
        }
        for PeerUpdate {
            key,
            ranges,
            endpoint,
            crosses_nat,
        } in update.set
        {
            let index = self.indexes.get(&key).copied().unwrap_or_else(|| self.free_index());
            self.indexes.insert(key, index);
            let peer = self.peers.entry(index).or_insert_with(|| {
                let (secret, limiter) = (self.secret.clone(), Some(self.unlimited.clone()));
                Peer {
                    key,
                    tunnel: Tunn::new(secret, key.into(), None, Some(KEEPALIVE_S), index, limiter),
                    ranges: BTreeSet::new(),
                    endpoint: None,
                    heard_at: None,
                    nat_refreshed_at: None,
                }
            });
            peer.ranges = ranges;
            peer.nat_refreshed_at = crosses_nat.then(Instant::now);
            if endpoint.is_some() {
                peer.endpoint = endpoint;
                let initiation = peer.tunnel.format_handshake_initiation(&mut self.output, true);
                self.socket.forward(initiation, endpoint);
            }
        }
        self.socket.flush();
        self.routes.clear();
        for (index, peer) in &self.peers {
            let routes = peer.ranges.iter().map(|range| (range.network(), (*range, *index)));
            self.routes.extend(routes);
        }
    }

    fn free_index(&mut self) -> u32 {
        loop {
            self.last_index = (self.last_index + 1) & (u32::MAX >> INDEX_SHIFT);
            if !self.peers.contains_key(&self.last_index) {
                return self.last_index;
            }
        }
    }

    /// Sends keepalives and handshakes that are due.
    pub(crate) fn run_timers(&mut self) {
        self.limiter.reset_count();
        for peer in self.peers.values_mut() {
            match peer.tunnel.update_timers(&mut self.output) {
                // boringtun gives up after 90 s, but a member behind NAT is reachable only while it keeps initiating
                // handshakes.
                TunnResult::Err(WireGuardError::ConnectionExpired) => {
                    let initiation = peer.tunnel.format_handshake_initiation(&mut self.output, false);
                    self.socket.forward(initiation, peer.endpoint);
                }
                due => self.socket.forward(due, peer.endpoint),
            }
            if let Some(at) = &mut peer.nat_refreshed_at
                && at.elapsed().as_secs() >= u64::from(NAT_KEEPALIVE_S)
                && peer.tunnel.time_since_last_handshake().is_some()
            {
                *at = Instant::now();
                let keepalive = peer.tunnel.encapsulate(&[], &mut self.output);
                self.socket.forward(keepalive, peer.endpoint);
            }
        }
        self.socket.flush();
    }

    /// Encrypts pending packets and sends them to their peers.
    ///
    /// # Errors
    /// The TUN device was deleted.
    pub(crate) fn encrypt(&mut self) -> io::Result<()> {
        let mut handled = 0;
        while handled < BATCH_MAX
            && let Some(packets) = self.tun.read()?
        {
            handled += packets.len().max(1);
            for packet in packets {
                let index = Tunn::dst_address(packet).and_then(|destination| {
                    let (_, (range, index)) = self.routes.range(..=destination).next_back()?;
                    range.contains(&destination).then_some(index)
                });
                if let Some(peer) = index.and_then(|index| self.peers.get_mut(index)) {
                    let encrypted = peer.tunnel.encapsulate(packet, &mut self.output);
                    self.socket.forward(encrypted, peer.endpoint);
                }
            }
        }
        self.socket.flush();
        Ok(())
    }

    /// Handles pending datagrams.
    pub(crate) fn decrypt(&mut self) {
        let (mut input, now, mut handled) = (std::mem::take(&mut self.input), Instant::now(), 0);
        while handled < BATCH_MAX
            && let Some((datagrams, from)) = self.socket.receive(&mut input)
        {
            handled += datagrams.len().max(1);
            datagrams.for_each(|datagram| self.receive(datagram, from, now));
        }
        self.input = input;
        self.tun.flush();
        self.socket.flush();
    }

    /// Handles one datagram. Anything that no peer has authenticated is dropped.
    fn receive(&mut self, datagram: &[u8], from: SocketAddr, now: Instant) {
        let packet = match self.limiter.verify_packet(Some(from.ip()), datagram, &mut self.output) {
            Ok(packet) => packet,
            Err(cookie) => return self.socket.forward(cookie, Some(from)),
        };
        let index = match &packet {
            Packet::HandshakeInit(initiation) => parse_handshake_anon(&self.secret, &self.public, initiation)
                .ok()
                .and_then(|half| self.indexes.get(&half.peer_static_public).copied()),
            Packet::HandshakeResponse(response) => Some(response.receiver_idx >> INDEX_SHIFT),
            Packet::PacketCookieReply(reply) => Some(reply.receiver_idx >> INDEX_SHIFT),
            Packet::PacketData(data) => Some(data.receiver_idx >> INDEX_SHIFT),
        };
        let Some(peer) = index.and_then(|index| self.peers.get_mut(&index)) else {
            return;
        };
        let mut deliver = |inner: &[u8], source: IpAddr| {
            if peer.ranges.iter().any(|range| range.contains(&source)) {
                self.tun.write(inner);
            }
        };
        match peer.tunnel.decapsulate(Some(from.ip()), datagram, &mut self.output) {
            TunnResult::Err(_) => return,
            TunnResult::WriteToTunnelV4(inner, source) => deliver(inner, source.into()),
            TunnResult::WriteToTunnelV6(inner, source) => deliver(inner, source.into()),
            answer => self.socket.forward(answer, Some(from)),
        }
        match packet {
            // Any observer of our handshake can forge a cookie reply, so it must not change the endpoint.
            Packet::PacketCookieReply(_) => {}
            Packet::HandshakeInit(_) => peer.endpoint = Some(from),
            Packet::HandshakeResponse(_) | Packet::PacketData(_) => {
                (peer.endpoint, peer.heard_at) = (Some(from), Some(now));
                // Flush the packets that were queued for a session.
                while let TunnResult::WriteToNetwork(queued) = peer.tunnel.decapsulate(None, &[], &mut self.output) {
                    self.socket.send(queued, from);
                }
            }
        }
    }
}
