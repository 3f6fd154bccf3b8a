//! Simulated mesh on turmoil. TCP replaces QUIC streams, and UDP carries gossip, heartbeats and beacons.
//!
//! It follows the rules of the real mesh: only admitted keys are served; both sides check cluster, epoch and clock; a
//! link closes with all its streams after the idle timeout; and the handshake carries proof of a newer epoch. There is
//! no TLS, so keys are claimed but not authenticated.

mod join;
mod wire;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::env::Clock;
use revoada_mesh::{
    CLOCK_SKEW_MS_MAX, GOSSIP_MESSAGE_BYTES_MAX, HEARTBEAT_RTT_MAX, IncomingJoin, IncomingStream, LinkPath, LinkReport,
    LocalHello, Mesh, MeshError, MeshStream, PeerStatus, Refusal, Standing, StreamClass, Trust, relays,
};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use turmoil::net::{TcpListener, TcpStream, UdpSocket};

pub(crate) use self::join::{SimJoinDialer, serve_greetings};
use self::wire::{Datagram, HandshakeRequest, HandshakeResponse, Hello, Payload, read_frame, write_frame};
use super::host::Host;
use super::recorder::Recorder;

/// Same value as in the real mesh.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
const KEEP_ALIVE: Duration = Duration::from_millis(500);
const OPEN_DEADLINE: Duration = Duration::from_millis(2_700);
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(3);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
const BEACON: Duration = Duration::from_secs(2);

/// Datagrams older than this are dropped, because gossip queued during a partition is useless.
const DATAGRAM_AGE_MAX: Duration = Duration::from_secs(1);

/// Listen addresses of all machines, as multicast beacons would discover them.
pub(crate) type BeaconDirectory = Arc<Mutex<BTreeMap<u16, SocketAddr>>>;

#[derive(Default)]
struct Peer {
    addresses: Vec<SocketAddr>,
    heard: Option<Instant>,
    boot: u64,
    streams: CancellationToken,
    /// Epoch of the link's handshake. Later streams on the link skip the epoch check.
    greeted: Option<u64>,
    backoff: Option<(Instant, Duration, String)>,
    /// Time of the first ICMP "port unreachable" since the peer's last datagram.
    closed_port: Option<Instant>,
}

impl Peer {
    /// Closes the link and all its streams.
    fn drop_link(&mut self) {
        self.streams.cancel();
        self.heard = None;
        self.greeted = None;
    }
}

struct Inner {
    me: MemberId,
    machine: u16,
    boot: u64,
    local: SocketAddr,
    trust: Arc<dyn Trust>,
    clock: Arc<dyn Clock>,
    recorder: Recorder,
    outbox: mpsc::Sender<(SocketAddr, Vec<u8>)>,
    peers: Mutex<BTreeMap<MemberId, Peer>>,
    streams_in: mpsc::Sender<IncomingStream>,
    gossip_in: mpsc::Sender<(MemberId, Bytes)>,
    heartbeats_in: mpsc::Sender<(MemberId, Bytes)>,
    joins_in: mpsc::Sender<IncomingJoin>,
    beacons: BeaconDirectory,
    loss: Arc<AtomicU64>,
    host: Arc<Host>,
    stop: CancellationToken,
    stopped: AtomicBool,
}

/// The mesh endpoint of one machine.
pub(crate) struct SimMesh {
    inner: Arc<Inner>,
    streams: tokio::sync::Mutex<mpsc::Receiver<IncomingStream>>,
    gossip: tokio::sync::Mutex<mpsc::Receiver<(MemberId, Bytes)>>,
    heartbeats: tokio::sync::Mutex<mpsc::Receiver<(MemberId, Bytes)>>,
    joins: tokio::sync::Mutex<mpsc::Receiver<IncomingJoin>>,
}

/// Configuration of a [`SimMesh`].
pub(crate) struct SimMeshConfig {
    pub me: MemberId,
    pub machine: u16,
    pub boot: u64,
    pub ip: IpAddr,
    pub port: u16,
    pub trust: Arc<dyn Trust>,
    pub clock: Arc<dyn Clock>,
    pub recorder: Recorder,
    pub beacons: BeaconDirectory,
    /// Number of datagrams lost per thousand.
    pub loss: Arc<AtomicU64>,
    pub host: Arc<Host>,
}

impl SimMesh {
    pub(crate) async fn bind(config: SimMeshConfig) -> std::io::Result<Arc<Self>> {
        let any = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), config.port);
        let listener = TcpListener::bind(any).await?;
        let udp = UdpSocket::bind(any).await?;
        let (streams_in, streams) = mpsc::channel(256);
        let (gossip_in, gossip) = mpsc::channel(256);
        let (heartbeats_in, heartbeats) = mpsc::channel(64);
        let (joins_in, joins) = mpsc::channel(64);
        let (outbox, outgoing) = mpsc::channel(1024);
        let local = SocketAddr::new(config.ip, config.port);
        config.beacons.lock().insert(config.machine, local);
        let inner = Arc::new(Inner {
            me: config.me,
            machine: config.machine,
            boot: config.boot,
            local,
            trust: config.trust,
            clock: config.clock,
            recorder: config.recorder,
            outbox,
            peers: Mutex::default(),
            streams_in,
            gossip_in,
            heartbeats_in,
            joins_in,
            beacons: config.beacons,
            loss: config.loss,
            host: config.host,
            stop: CancellationToken::new(),
            stopped: AtomicBool::new(false),
        });
        tokio::spawn(accept_loop(Arc::clone(&inner), listener));
        // Only tasks own sockets, so that no socket outlives a crash.
        tokio::spawn(datagram_loop(Arc::clone(&inner), udp, outgoing));
        tokio::spawn(keep_alive_loop(Arc::clone(&inner)));
        Ok(Arc::new(Self {
            inner,
            streams: tokio::sync::Mutex::new(streams),
            gossip: tokio::sync::Mutex::new(gossip),
            heartbeats: tokio::sync::Mutex::new(heartbeats),
            joins: tokio::sync::Mutex::new(joins),
        }))
    }

    async fn receive<T>(&self, queue: &tokio::sync::Mutex<mpsc::Receiver<T>>) -> Option<T> {
        let mut queue = queue.lock().await;
        tokio::select! {
            item = queue.recv() => item,
            () = self.inner.stop.cancelled() => None,
        }
    }

    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.inner.local
    }

    pub(crate) async fn join_accept(&self) -> Option<IncomingJoin> {
        self.joins.lock().await.recv().await
    }

    /// Handles a change of the admitted set or epoch: closes links to peers that are no longer admitted, and links of
    /// another epoch.
    pub(crate) fn trust_changed(&self) {
        let epoch = self.inner.trust.hello().epoch;
        let mut peers = self.inner.peers.lock();
        for (id, peer) in peers.iter_mut() {
            let over = peer.greeted.is_some_and(|greeted| greeted != epoch);
            #[cfg(feature = "mutations")]
            let over = over && !sim_mutation::is("ignore-epoch");
            if over || self.inner.trust.standing(*id) != Standing::Admitted {
                peer.drop_link();
            }
        }
    }

    pub(crate) fn shutdown(&self) {
        self.inner.stopped.store(true, Ordering::Release);
        self.inner.stop.cancel();
        self.inner.beacons.lock().remove(&self.inner.machine);
        for peer in self.inner.peers.lock().values() {
            peer.streams.cancel();
        }
    }
}

impl Inner {
    fn hello(&self) -> (Hello, LocalHello) {
        let local = self.trust.hello();
        let hello = Hello {
            cluster: local.cluster,
            epoch: local.epoch,
            boot: self.boot,
            unix_ms: self.clock.unix_ms(),
        };
        (hello, local)
    }

    /// Validates the peer's hello, in the same order as the real handshake. If `linked`, the epochs were already
    /// compared.
    fn check_hello(&self, peer: MemberId, ours: &Hello, theirs: &Hello, linked: bool) -> Result<(), (Refusal, String)> {
        let standing = self.trust.standing(peer);
        let refusal = match standing {
            Standing::Admitted | Standing::Fenced => None,
            Standing::Unknown => Some(Refusal::Unknown),
            Standing::Expelled => Some(Refusal::Expelled),
            Standing::Left => Some(Refusal::Left),
        };
        if let Some(refusal) = refusal {
            return Err((refusal, format!("{refusal}")));
        }
        if theirs.cluster != ours.cluster {
            return Err((Refusal::WrongCluster, "another cluster".into()));
        }
        if ours.unix_ms.abs_diff(theirs.unix_ms) > CLOCK_SKEW_MS_MAX {
            return Err((Refusal::ClockSkew, "the clocks are too far apart".into()));
        }
        if (theirs.epoch != ours.epoch && !linked) || standing == Standing::Fenced {
            return Err((
                Refusal::Fenced,
                format!("the cluster is at epoch {}, you are at {}", ours.epoch, theirs.epoch),
            ));
        }
        Ok(())
    }

    /// Records activity from one boot of a peer, and closes the streams of its earlier boots.
    fn heard(&self, id: MemberId, boot: u64, listens: Option<SocketAddr>) -> CancellationToken {
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        if boot > peer.boot || peer.streams.is_cancelled() {
            peer.drop_link();
            peer.streams = self.stop.child_token();
            peer.boot = peer.boot.max(boot);
        }
        if boot == peer.boot {
            peer.heard = Some(Instant::now());
            peer.closed_port = None;
            if let Some(address) = listens {
                peer.addresses.retain(|known| *known != address);
                peer.addresses.insert(0, address);
                peer.addresses.truncate(8);
                peer.backoff = None;
            }
        }
        peer.streams.clone()
    }

    /// Marks the link as established after a stream was accepted.
    fn greeted(&self, id: MemberId, theirs: &Hello) -> CancellationToken {
        let streams = self.heard(id, theirs.boot, None);
        if let Some(peer) = self.peers.lock().get_mut(&id) {
            peer.greeted.get_or_insert(theirs.epoch);
        }
        streams
    }

    /// Returns the relay and the round trip of the link to a peer.
    fn route(&self, id: MemberId) -> (Option<MemberId>, u64) {
        let route = self.host.nat.routes.lock().get(&id).copied();
        route.unwrap_or((None, self.host.rtt_ms.load(Ordering::Relaxed)))
    }

    fn members(&self) -> Vec<MemberId> {
        let members = self.trust.members();
        members.into_iter().filter(|id| *id != self.me).collect()
    }

    fn datagram(&self, to: SocketAddr, payload: Payload) {
        let loss = self.loss.load(Ordering::Relaxed);
        if loss > 0 {
            let mut draw = [0; 2];
            getrandom::fill(&mut draw).expect("the simulated source never fails");
            if u64::from(u16::from_le_bytes(draw)) % 1000 < loss {
                return;
            }
        }
        let is_at = |machine: &u16| self.beacons.lock().get(machine) == Some(&to);
        if self.host.closed_ports.lock().iter().any(is_at) {
            let mut peers = self.peers.lock();
            for peer in peers.values_mut().filter(|peer| peer.addresses.first() == Some(&to)) {
                peer.closed_port.get_or_insert_with(Instant::now);
            }
        }
        let hello = self.trust.hello();
        let datagram = Datagram {
            from: self.me,
            boot: self.boot,
            cluster: hello.cluster,
            epoch: hello.epoch,
            sent_ms: self.recorder.now_ms(),
            listens: self.local,
            payload,
        };
        if let Ok(raw) = postcard::to_stdvec(&datagram) {
            // Drop the datagram if the queue is full.
            let _ = self.outbox.try_send((to, raw));
        }
    }

    async fn connect(&self, peer: MemberId, class: StreamClass) -> Result<MeshStream, MeshError> {
        let lost = |cause: String| MeshError::Lost { peer, cause };
        let (addresses, linked) = {
            let mut peers = self.peers.lock();
            let known = peers.entry(peer).or_default();
            if let Some((at, pause, last)) = &known.backoff
                && at.elapsed() < *pause
            {
                return Err(MeshError::Backoff {
                    peer,
                    retry_in_ms: (*pause - at.elapsed()).as_millis() as u64,
                    last: Arc::new(lost(last.clone())),
                });
            }
            (known.addresses.clone(), known.greeted)
        };
        if addresses.is_empty() {
            return Err(MeshError::NoAddress { peer });
        }
        let (ours, _) = self.hello();
        let mut last = String::from("no address answered");
        for address in addresses {
            let mut stream = match TcpStream::connect(address).await {
                Ok(stream) => stream,
                Err(error) => {
                    last = error.to_string();
                    continue;
                }
            };
            let greeting = HandshakeRequest::Stream {
                from: self.me,
                class: class.to_byte(),
                hello: ours.clone(),
                linked,
            };
            write_frame(&mut stream, &greeting)
                .await
                .map_err(|error| lost(error.to_string()))?;
            let answer: HandshakeResponse = read_frame(&mut stream).await.map_err(|error| lost(error.to_string()))?;
            let HandshakeResponse::Stream {
                me,
                hello,
                refused,
                evidence,
            } = answer
            else {
                return Err(lost("unexpected handshake response".into()));
            };
            if me != peer {
                last = format!("{address} belongs to {} now", me.short());
                continue;
            }
            if let Some((code, reason)) = refused {
                let refusal = Refusal::from_code(u64::from(code)).unwrap_or(Refusal::Protocol);
                self.peers.lock().entry(peer).or_default().drop_link();
                if refusal == Refusal::Fenced && hello.epoch > ours.epoch {
                    self.trust.on_evidence(peer, hello.epoch, evidence.into());
                }
                return Err(MeshError::Refused { peer, refusal, reason });
            }
            if let Err((refusal, reason)) = self.check_hello(peer, &ours, &hello, linked.is_some()) {
                return Err(MeshError::Refused { peer, refusal, reason });
            }
            let streams = self.greeted(peer, &hello);
            return Ok(pump(stream, streams));
        }
        Err(lost(last))
    }
}

/// Bridges a TCP stream to a mesh stream that fails when the link closes.
fn pump(mut tcp: TcpStream, link: CancellationToken) -> MeshStream {
    let (near, mut far) = tokio::io::duplex(256 * 1024);
    tokio::spawn(async move {
        tokio::select! {
            // Either end may close the stream, and both observe the close.
            _ = tokio::io::copy_bidirectional(&mut tcp, &mut far) => {}
            () = link.cancelled() => {}
        }
    });
    MeshStream::new(near)
}

async fn accept_loop(inner: Arc<Inner>, listener: TcpListener) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = inner.stop.cancelled() => return,
        };
        let Ok((stream, remote)) = accepted else { continue };
        let inner = Arc::clone(&inner);
        tokio::spawn(async move {
            // A missing handshake affects only that connection.
            let _ = tokio::time::timeout(HANDSHAKE_DEADLINE, serve(inner, stream, remote)).await;
        });
    }
}

async fn serve(inner: Arc<Inner>, mut stream: TcpStream, remote: SocketAddr) -> std::io::Result<()> {
    match read_frame(&mut stream).await? {
        HandshakeRequest::Join { from } => {
            write_frame(&mut stream, &HandshakeResponse::Join { me: inner.me }).await?;
            let join = IncomingJoin {
                peer: from,
                remote,
                stream: pump(stream, inner.stop.clone()),
            };
            inner
                .joins_in
                .send(join)
                .await
                .map_err(|_| std::io::Error::other("the member stopped"))
        }
        HandshakeRequest::Stream {
            from,
            class,
            hello,
            linked,
        } => {
            let (ours, _) = inner.hello();
            let own = inner.peers.lock().get(&from).and_then(|peer| peer.greeted);
            let linked = linked.is_some() && linked == own;
            let class = StreamClass::from_byte(class);
            let judged = match class {
                Some(class) => inner.check_hello(from, &ours, &hello, linked).map(|()| class),
                None => Err((Refusal::Protocol, "no such class".into())),
            };
            let (refused, evidence) = match &judged {
                Ok(_) => (None, Vec::new()),
                Err((refusal, reason)) => {
                    let proves = *refusal == Refusal::Fenced && ours.epoch >= hello.epoch;
                    let evidence = if proves {
                        inner.trust.evidence().to_vec()
                    } else {
                        Vec::new()
                    };
                    (Some((refusal.code(), reason.clone())), evidence)
                }
            };
            let answer = HandshakeResponse::Stream {
                me: inner.me,
                hello: ours,
                refused,
                evidence,
            };
            write_frame(&mut stream, &answer).await?;
            match judged {
                Ok(class) => {
                    inner.recorder.served(inner.machine, from);
                    let link = inner.greeted(from, &hello);
                    let incoming = IncomingStream {
                        peer: from,
                        class,
                        stream: pump(stream, link),
                    };
                    inner
                        .streams_in
                        .send(incoming)
                        .await
                        .map_err(|_| std::io::Error::other("the member stopped"))
                }
                Err((refusal, _)) => {
                    inner.recorder.peer_rejected(inner.machine, from, refusal);
                    if refusal == Refusal::Unknown {
                        inner.trust.on_unknown(from);
                    }
                    // Let the peer read the response before the stream closes.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    Ok(())
                }
            }
        }
    }
}

async fn datagram_loop(inner: Arc<Inner>, udp: UdpSocket, mut outgoing: mpsc::Receiver<(SocketAddr, Vec<u8>)>) {
    let mut buffer = vec![0; GOSSIP_MESSAGE_BYTES_MAX + 4096];
    loop {
        let received = tokio::select! {
            received = udp.recv_from(&mut buffer) => received,
            Some((to, raw)) = outgoing.recv() => {
                let _ = udp.send_to(&raw, to).await;
                continue;
            }
            () = inner.stop.cancelled() => return,
        };
        let Ok((length, _)) = received else { continue };
        let Ok(datagram) = postcard::from_bytes::<Datagram>(&buffer[..length]) else {
            continue;
        };
        let age = inner.recorder.now_ms().saturating_sub(datagram.sent_ms);
        let hello = inner.trust.hello();
        if age > DATAGRAM_AGE_MAX.as_millis() as u64 || datagram.cluster != hello.cluster {
            continue;
        }
        match inner.trust.standing(datagram.from) {
            Standing::Admitted => {}
            Standing::Unknown => {
                inner.trust.on_unknown(datagram.from);
                continue;
            }
            _ => continue,
        }
        if datagram.epoch != hello.epoch {
            // Record the address without establishing a link. A stream handshake will carry the epoch proof.
            let mut peers = inner.peers.lock();
            let peer = peers.entry(datagram.from).or_default();
            if !peer.addresses.contains(&datagram.listens) {
                peer.addresses.insert(0, datagram.listens);
            }
            continue;
        }
        inner.heard(datagram.from, datagram.boot, Some(datagram.listens));
        let (queue, message) = match datagram.payload {
            Payload::KeepAlive => continue,
            Payload::Gossip(message) => (&inner.gossip_in, message),
            Payload::Heartbeat(message) => (&inner.heartbeats_in, message),
        };
        inner.recorder.served(inner.machine, datagram.from);
        // Drop the datagram if the queue is full.
        let _ = queue.try_send((datagram.from, message.into()));
    }
}

/// Sends keep-alives and beacons, and closes idle links.
async fn keep_alive_loop(inner: Arc<Inner>) {
    let mut beacon = Instant::now();
    loop {
        let cut = std::mem::take(&mut *inner.host.cut.lock());
        for other in cut {
            let address = inner.beacons.lock().get(&other).copied();
            for peer in inner.peers.lock().values_mut() {
                if peer.addresses.first().copied() == address {
                    peer.drop_link();
                }
            }
        }
        inner.host.nat.connected.lock().clear();
        for id in inner.members() {
            let address = {
                let mut peers = inner.peers.lock();
                let peer = peers.entry(id).or_default();
                let timeout = inner.route(id).0.map_or(IDLE_TIMEOUT, |_| relays::IDLE_TIMEOUT);
                if peer.heard.is_some_and(|at| at.elapsed() > timeout) {
                    peer.drop_link();
                }
                let connected = peer.heard.map(|_| (id, inner.trust.is_preferred_relay(id)));
                inner.host.nat.connected.lock().extend(connected);
                peer.addresses.first().copied()
            };
            if let Some(address) = address {
                inner.datagram(address, Payload::KeepAlive);
            }
        }
        if beacon <= Instant::now() {
            beacon = Instant::now() + BEACON;
            let everyone: Vec<SocketAddr> = inner.beacons.lock().values().copied().collect();
            for address in everyone.into_iter().filter(|address| *address != inner.local) {
                inner.datagram(address, Payload::KeepAlive);
            }
        }
        tokio::select! {
            () = tokio::time::sleep(KEEP_ALIVE) => {}
            () = inner.stop.cancelled() => return,
        }
    }
}

#[async_trait]
impl Mesh for SimMesh {
    fn me(&self) -> MemberId {
        self.inner.me
    }

    async fn open(&self, peer: MemberId, class: StreamClass) -> Result<MeshStream, MeshError> {
        let inner = &self.inner;
        if inner.stopped.load(Ordering::Acquire) {
            return Err(MeshError::Closed);
        }
        if peer == inner.me {
            return Err(MeshError::Myself);
        }
        let refusal = match inner.trust.standing(peer) {
            Standing::Admitted => None,
            Standing::Unknown => Some(Refusal::Unknown),
            Standing::Expelled => Some(Refusal::Expelled),
            Standing::Left => Some(Refusal::Left),
            // A fenced peer receives the proof when it dials this member.
            Standing::Fenced => Some(Refusal::Fenced),
        };
        if let Some(refusal) = refusal {
            return Err(MeshError::NotAdmitted { peer, refusal });
        }
        let result = match tokio::time::timeout(OPEN_DEADLINE, inner.connect(peer, class)).await {
            Ok(result) => result,
            Err(_) => Err(MeshError::Timeout {
                what: "answer",
                waited_ms: OPEN_DEADLINE.as_millis() as u64,
            }),
        };
        let mut peers = inner.peers.lock();
        let known = peers.entry(peer).or_default();
        match &result {
            Ok(_) => known.backoff = None,
            Err(MeshError::Backoff { .. }) => {}
            Err(error) => {
                let pause = known
                    .backoff
                    .as_ref()
                    .map_or(BACKOFF_MIN, |(_, pause, _)| (*pause * 2).min(BACKOFF_MAX));
                known.backoff = Some((Instant::now(), pause, error.to_string()));
            }
        }
        result
    }

    async fn accept(&self) -> Option<IncomingStream> {
        self.receive(&self.streams).await
    }

    async fn gossip_send(&self, peer: MemberId, message: Bytes) -> Result<(), MeshError> {
        if self.inner.trust.standing(peer) != Standing::Admitted {
            return Err(MeshError::NotAdmitted {
                peer,
                refusal: Refusal::Unknown,
            });
        }
        let address = {
            let peers = self.inner.peers.lock();
            peers.get(&peer).and_then(|known| known.addresses.first().copied())
        };
        let address = address.ok_or(MeshError::NoAddress { peer })?;
        self.inner.datagram(address, Payload::Gossip(message.to_vec()));
        Ok(())
    }

    async fn gossip_recv(&self) -> Option<(MemberId, Bytes)> {
        self.receive(&self.gossip).await
    }

    fn heartbeat_send(&self, peer: MemberId, message: &[u8]) -> bool {
        let (relay, rtt_ms) = self.inner.route(peer);
        let linked = |known: &Peer| known.greeted.and(known.addresses.first().copied());
        let address = self.inner.peers.lock().get(&peer).and_then(linked);
        let address = address.filter(|_| relay.is_none() && Duration::from_millis(rtt_ms) <= HEARTBEAT_RTT_MAX);
        let send = |address| self.inner.datagram(address, Payload::Heartbeat(message.to_vec()));
        address.map(send).is_some()
    }

    async fn heartbeat_recv(&self) -> Option<(MemberId, Bytes)> {
        self.receive(&self.heartbeats).await
    }

    fn peers(&self) -> Vec<PeerStatus> {
        let peers = self.inner.peers.lock();
        self.inner
            .members()
            .into_iter()
            .map(|id| {
                let known = peers.get(&id);
                PeerStatus {
                    id,
                    connected: known.is_some_and(|known| known.heard.is_some()),
                    address: known.and_then(|known| known.addresses.first().copied()),
                    rtt_ms: known.and_then(|known| known.heard).map(|_| self.inner.route(id).1),
                    last_error: known
                        .and_then(|known| known.backoff.as_ref())
                        .map(|(_, _, error)| error.clone()),
                    last_seen: None,
                }
            })
            .collect()
    }

    fn links(&self) -> Vec<LinkReport> {
        let link = |peer: PeerStatus| {
            let path = match self.inner.route(peer.id).0 {
                Some(via) => LinkPath::Relayed { via },
                None => LinkPath::Direct { address: peer.address? },
            };
            Some(LinkReport::new(peer.id, path, Duration::from_millis(peer.rtt_ms?)))
        };
        self.peers().into_iter().filter_map(link).collect()
    }

    fn update_addresses(&self, peer: MemberId, addresses: Vec<SocketAddr>) {
        let mut peers = self.inner.peers.lock();
        let known = peers.entry(peer).or_default();
        for address in addresses {
            if !known.addresses.contains(&address) {
                known.addresses.push(address);
            }
        }
        known.addresses.truncate(8);
    }

    fn reset_backoff(&self, peer: MemberId) {
        if let Some(known) = self.inner.peers.lock().get_mut(&peer) {
            known.backoff = None;
        }
    }

    fn probe(&self, peer: MemberId) {
        let address = |known: &Peer| known.addresses.first().copied();
        let address = self.inner.peers.lock().get(&peer).and_then(address);
        if let Some(address) = address {
            self.inner.datagram(address, Payload::KeepAlive);
        }
    }

    fn crashed_at(&self, peer: MemberId) -> Option<Instant> {
        self.inner.peers.lock().get(&peer)?.closed_port
    }
}
