//! Shared state of the QUIC mesh: peers, addresses and connection setup.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foundation::task::{self, Task};
use futures_util::FutureExt as _;
use parking_lot::{Mutex, RwLock};
use quinn::{Connection, Endpoint, ServerConfig, TransportConfig, VarInt};
use revoada_core::MemberId;
use revoada_core::env::Clock;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info};

use super::config::MeshLimits;
use super::dial::{self, Dialler};
use super::hello::{self, Side};
use super::join::{IncomingJoin, RateLimit};
use super::link::{Inbox, Link, LinkOrigin};
use super::paths::Paths;
use super::peer::{Peer, Reach};
use super::socket::ClosedPorts;
use super::{tls, transport};
use crate::address_book::{AddressBook, AddressSource};
use crate::error::{MeshError, Refusal};
use crate::identity::Identity;
use crate::mesh::{IncomingStream, PeerStatus};
use crate::os;
use crate::router::is_circuit;
use crate::trust::{Standing, Trust};
use crate::wire::{ADDRESSES_MAX, Hello, describe};

const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while all neighbours are connected. A lost connection or a new member ends it early.
const CONNECTED_MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Inner {
    pub(super) identity: Identity,
    pub(super) endpoint: RwLock<Option<Endpoint>>,
    pub(super) local: SocketAddr,
    pub(super) paths: Arc<Paths>,
    pub(super) closed_ports: Arc<ClosedPorts>,
    pub(super) tls: tls::Tls,
    pub(super) transport: Arc<TransportConfig>,
    pub(super) circuit_transport: Arc<TransportConfig>,
    pub(super) circuit_server: Arc<ServerConfig>,
    pub(super) trust: Arc<dyn Trust>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) boot: u64,
    pub(super) limits: MeshLimits,
    pub(super) keep_connected: bool,
    pub(super) book: Mutex<AddressBook>,
    pub(super) peers: Mutex<BTreeMap<MemberId, Arc<Peer>>>,
    pub(super) inbox: Inbox,
    pub(super) streams: tokio::sync::Mutex<mpsc::Receiver<IncomingStream>>,
    pub(super) gossip: tokio::sync::Mutex<mpsc::Receiver<(MemberId, Bytes)>>,
    pub(super) heartbeats: tokio::sync::Mutex<mpsc::Receiver<(MemberId, Bytes)>>,
    pub(super) joins_in: mpsc::Sender<IncomingJoin>,
    pub(super) joins: tokio::sync::Mutex<mpsc::Receiver<IncomingJoin>>,
    pub(super) join_rate: Mutex<RateLimit>,
    pub(super) handshakes: Arc<Semaphore>,
    pub(super) join_permits: Arc<Semaphore>,
    pub(super) maintain: Notify,
    pub(super) check_links: Notify,
    /// Notified while a neighbour has no connection.
    pub(crate) peer_missing: Notify,
    /// Notified when the address book may have a new address.
    pub(super) book_changed: Notify,
    /// The runtime on which the mesh was bound. It drives all connections, whoever asks for them.
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
}

impl Inner {
    pub(crate) fn me(&self) -> MemberId {
        self.identity.id()
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn trust(&self) -> &dyn Trust {
        &*self.trust
    }

    pub(crate) fn unix_ms(&self) -> u64 {
        self.clock.unix_ms()
    }

    pub(crate) fn local(&self) -> SocketAddr {
        self.local
    }

    pub(crate) fn stopped(&self) -> &CancellationToken {
        &self.stop
    }

    /// Returns the [neighbours](Trust::neighbours) that have no connection.
    pub(crate) fn missing_peers(&self) -> BTreeSet<MemberId> {
        let unconnected = |id: &MemberId| self.find_peer(*id).is_none_or(|peer| peer.link().is_none());
        self.trust
            .neighbours()
            .into_iter()
            .filter(|id| self.is_peer(*id) && unconnected(id))
            .collect()
    }

    /// Returns true for an admitted member other than this one.
    pub(crate) fn is_peer(&self, id: MemberId) -> bool {
        id != self.me() && self.trust.standing(id) == Standing::Admitted
    }

    /// Handles a beacon. The peer is alive, so it may be dialled immediately, even at addresses that failed before.
    pub(crate) fn on_beacon(&self, id: MemberId, addresses: Vec<SocketAddr>) {
        self.add_addresses(id, addresses, AddressSource::Beacon);
        if let Some(peer) = self.find_peer(id).filter(|peer| peer.link().is_none()) {
            peer.reset_backoff();
            self.maintain.notify_one();
        }
    }

    pub(crate) fn own_addresses(&self) -> Vec<SocketAddr> {
        let mut addresses = self.trust.hello().addresses;
        if addresses.is_empty() {
            addresses = os::addresses_of(self.local);
        }
        addresses.truncate(ADDRESSES_MAX);
        addresses
    }

    /// Adds address hints. A peer with a new address may be redialled immediately.
    pub(crate) fn add_addresses(
        &self,
        peer: MemberId,
        addresses: impl IntoIterator<Item = SocketAddr>,
        source: AddressSource,
    ) {
        if !self.is_peer(peer) {
            return;
        }
        let now_ms = self.clock.unix_ms();
        let mut news = false;
        {
            let mut book = self.book.lock();
            for address in addresses {
                news |= book.add(peer, address, source, now_ms);
            }
        }
        if news {
            self.book_changed.notify_one();
            if let Some(peer) = self.find_peer(peer) {
                peer.has_new_address();
            }
            self.maintain.notify_one();
        }
    }

    pub(super) fn spawn(&self, task: Task<()>) {
        task.spawn_tracked_on(&self.tasks, &self.runtime);
    }

    /// Runs a restarting task until the mesh shuts down. A run that returns before that counts as a panic.
    pub(super) fn supervise<F>(&self, name: &'static str, start: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let stop = self.stop.clone();
        self.spawn(task::restarting(name, self.stop.clone(), move || {
            let (stop, run) = (stop.clone(), start());
            async move {
                stop.run_until_cancelled(run).await;
                assert!(stop.is_cancelled(), "the task exited while the mesh was running");
            }
        }));
    }

    pub(super) async fn receive<T>(&self, channel: &tokio::sync::Mutex<mpsc::Receiver<T>>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => None,
            item = async { channel.lock().await.recv().await } => item,
        }
    }

    pub(super) fn find_peer(&self, id: MemberId) -> Option<Arc<Peer>> {
        self.peers.lock().get(&id).cloned()
    }

    /// Returns the peer's entry, creating it if needed. Only called for admitted members, which bounds the map.
    pub(super) fn peer(&self, id: MemberId) -> Arc<Peer> {
        self.peers.lock().entry(id).or_insert_with(|| Peer::new(id)).clone()
    }

    /// Checks that `peer` may be connected. The error is the refusal to send to it.
    pub(super) fn admission(&self, peer: MemberId) -> Result<(), (Refusal, &'static str)> {
        match self.trust.standing(peer) {
            Standing::Admitted => Ok(()),
            Standing::Unknown => Err((Refusal::Unknown, "this key was not admitted to the cluster")),
            Standing::Expelled => Err((Refusal::Expelled, "this key was expelled from the cluster")),
            Standing::Left => Err((Refusal::Left, "this key left the cluster; join again with a new ticket")),
            Standing::Fenced => Err((
                Refusal::Fenced,
                "this key belongs to an epoch that a recovery has ended",
            )),
        }
    }

    pub(super) fn hello(&self) -> Hello {
        let mut local = self.trust.hello();
        if local.addresses.is_empty() {
            local.addresses = os::addresses_of(self.local);
        }
        Hello::new(local, self.boot, self.clock.unix_ms())
    }

    pub(super) fn jitter(&self, peer: MemberId) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher
            .update(&self.boot.to_le_bytes())
            .update(self.me().as_bytes())
            .update(peer.as_bytes());
        hasher.update(&self.clock.unix_ms().to_le_bytes());
        u64::from(hasher.finalize().as_bytes()[0])
    }

    /// Returns the connection to `peer`, starting a dial if none is in progress. The caller must apply a timeout.
    pub(super) async fn connect(self: &Arc<Self>, id: MemberId) -> Result<Arc<Link>, MeshError> {
        if self.stop.is_cancelled() {
            return Err(MeshError::Closed);
        }
        if id == self.me() {
            return Err(MeshError::Myself);
        }
        if let Err((refusal, _)) = self.admission(id) {
            return Err(MeshError::NotAdmitted { peer: id, refusal });
        }
        let peer = self.peer(id);
        let (failed_before, _) = peer.failed_dials();
        loop {
            let changed = peer.changed();
            tokio::pin!(changed);
            changed.as_mut().enable();
            match peer.reach(false) {
                Reach::Link(link) => return Ok(link),
                Reach::Backoff { retry_in, last } => {
                    // A caller that waited for this dial gets its error, not a backoff error.
                    if let (failed, Some(last)) = peer.failed_dials()
                        && failed != failed_before
                    {
                        return Err((*last).clone());
                    }
                    let retry_in_ms = retry_in.as_millis() as u64;
                    return Err(MeshError::Backoff {
                        peer: id,
                        retry_in_ms,
                        last,
                    });
                }
                Reach::Dial => self.start_dial(peer.clone()),
                Reach::Wait => {}
            }
            tokio::select! {
                () = changed => {}
                () = self.stop.cancelled() => return Err(MeshError::Closed),
            }
            // If the dial failed and its backoff has already ended, do not start another one for this caller.
            if let (failed, Some(last)) = peer.failed_dials()
                && failed != failed_before
                && peer.link().is_none()
            {
                return Err((*last).clone());
            }
        }
    }

    pub(super) fn start_dial(self: &Arc<Self>, peer: Arc<Peer>) {
        let inner = self.clone();
        self.spawn(task::isolated("mesh dial", async move {
            let outcome = tokio::select! {
                outcome = AssertUnwindSafe(inner.dial(&peer)).catch_unwind() => outcome,
                () = inner.stop.cancelled() => Ok(Err(MeshError::Closed)),
            };
            let result = outcome.unwrap_or_else(|panic| {
                // The peer is not dialled again until this dial has completed.
                let cause = "the dial panicked".to_owned();
                peer.dialled(Err(MeshError::Lost { peer: peer.id, cause }), inner.jitter(peer.id));
                resume_unwind(panic)
            });
            if let Err(error) = &result {
                debug!(peer = %peer.id.short(), %error, "failed to dial a peer");
            }
            peer.dialled(result, inner.jitter(peer.id));
        }));
    }

    pub(super) async fn dial(self: &Arc<Self>, peer: &Arc<Peer>) -> Result<(), MeshError> {
        let Some(endpoint) = self.endpoint.read().clone() else {
            return Err(MeshError::Closed);
        };
        let dialler = Dialler {
            endpoint: &endpoint,
            tls: &self.tls,
            transport: self.transport.clone(),
        };
        let (dialler, id) = (&dialler, peer.id);
        let attempt = || {
            let is_last_resort = peer.failed_dials().0 > 0 && !self.paths.with(|router| router.has_outside_relay());
            let mut addresses = self.book.lock().dial_order(id, is_last_resort);
            // Gossip soon brings the first address, and a connection that begins directly is cheaper.
            if addresses.is_empty() {
                return None;
            }
            addresses.retain(|address| address.is_ipv4() || self.local.is_ipv6());
            Some(async move { self.dial_any_path(dialler, id, &addresses).await })
        };
        let Some((connection, failures)) = dial::restarting(attempt, || peer.new_address()).await else {
            return Err(MeshError::NoAddress { peer: id });
        };
        for (address, error) in &failures.by_address {
            if matches!(error, MeshError::WrongKey { .. }) {
                self.book.lock().wrong_key(peer.id, *address);
            }
        }
        let Ok(connection) = connection else {
            return Err(failures.into_error(peer.id));
        };
        let ours = self.hello();
        let greeting = hello::exchange_hellos(Side::Dialler, &connection, peer.id, &ours, &*self.trust);
        let theirs = match tokio::time::timeout(dial::DIAL_DEADLINE, greeting).await {
            Ok(theirs) => theirs?,
            Err(_) => {
                connection.close(VarInt::from_u32(Refusal::Protocol.code()), b"no hello in time");
                let waited_ms = dial::DIAL_DEADLINE.as_millis() as u64;
                return Err(MeshError::Timeout {
                    what: "hello",
                    waited_ms,
                });
            }
        };
        self.establish(peer, connection, theirs, self.me())
    }

    /// Installs a connection that both sides have accepted.
    pub(super) fn establish(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        connection: Connection,
        hello: Hello,
        dialled_by: MemberId,
    ) -> Result<(), MeshError> {
        transport::widen(&connection, &self.limits);
        let now_ms = self.clock.unix_ms();
        let remote = connection.remote_address();
        {
            let mut book = self.book.lock();
            for address in &hello.addresses {
                book.add(peer.id, *address, AddressSource::Hello, now_ms);
            }
            // Members dial from their listening UDP port, so the peer's source address can be dialled too. The book
            // ignores the address of a circuit.
            book.succeeded(peer.id, remote, now_ms);
        }
        self.book_changed.notify_one();
        let origin = LinkOrigin {
            dialled_by,
            peer_boot: hello.boot,
            is_circuit: is_circuit(remote),
        };
        if origin.is_circuit {
            self.offer_own_addresses();
        }
        let (paths, is_preferred) = (self.paths.clone(), self.trust.is_preferred_relay(peer.id));
        let Some(link) = Link::new(peer.id, origin, hello.epoch, connection, paths, is_preferred) else {
            let cause = "the relayed handshake expired, or the relay named another member".to_owned();
            return Err(MeshError::Lost { peer: peer.id, cause });
        };
        let path = link.report().map(|report| report.path);
        debug!(peer = %describe(peer.id, &hello), ?path, by_me = dialled_by == self.me(), "connected to a peer");
        if let Some(loser) = peer.install(link.clone(), self.me(), now_ms) {
            self.spawn(task::isolated("mesh connection drain", loser.drain()));
        }
        self.paths.changes.send_replace(());
        // Membership or the epoch may have changed during the hello exchange.
        if let Err((refusal, reason)) = self.admission(peer.id) {
            link.close(refusal, reason);
        }
        link.close_unless_of(self.trust.hello().epoch);
        let (inner, peer) = (self.clone(), peer.clone());
        // Critical, because keep-alives would hold open a connection that nobody reads.
        self.spawn(task::critical("mesh connection", async move {
            let ended = link.serve(&inner.inbox, &inner.tasks).await;
            inner.remember_punched(&link);
            let error = dial::connection_error(peer.id, None, &ended);
            if peer.lost(&link, error, inner.clock.unix_ms()) && !inner.stop.is_cancelled() {
                info!(peer = %peer.id.short(), cause = %ended, "lost the connection to a peer");
                inner.maintain.notify_one();
            }
            let is_revoked = !inner.is_peer(peer.id);
            inner.paths.with(|router| router.close(link.session, is_revoked));
        }));
        Ok(())
    }

    /// Stores the address of a circuit's direct path, so that the pair can meet again without its relay.
    fn remember_punched(&self, link: &Link) {
        if link.origin.is_circuit
            && let Some(direct) = link.address().filter(|direct| direct.is_mapped)
            && self
                .book
                .lock()
                .punched(link.peer, direct.address, self.clock.unix_ms())
        {
            self.book_changed.notify_one();
        }
    }

    fn offer_own_addresses(&self) {
        let addresses = self.own_addresses();
        self.paths.with(|router| router.set_own_addresses(addresses));
    }

    /// Returns the active connections, sorted by peer.
    pub(super) fn links(&self) -> Vec<Arc<Link>> {
        let peers: Vec<_> = self.peers.lock().values().cloned().collect();
        peers.iter().filter_map(|peer| peer.link()).collect()
    }

    /// Returns the address at which a closed port means that the peer has crashed. A NAT also reports one when it has
    /// only forgotten a mapping, so its address counts only if it was announced, as that of a forwarded port is.
    pub(super) fn crash_address(&self, id: MemberId) -> Option<SocketAddr> {
        let expected = self.find_peer(id)?.expected_address()?;
        (!expected.is_mapped || self.book.lock().is_announced(id, expected.address)).then_some(expected.address)
    }

    pub(super) fn status(&self, id: MemberId, now_ms: u64) -> PeerStatus {
        let Some(peer) = self.find_peer(id) else {
            return PeerStatus {
                id,
                connected: false,
                address: None,
                rtt_ms: None,
                last_error: None,
                last_seen: None,
            };
        };
        let state = peer.snapshot();
        let address = state.last_address.map(|last| last.address);
        PeerStatus {
            id,
            connected: state.link.is_some(),
            address: address.map(|address| SocketAddr::new(address.ip(), address.port())),
            rtt_ms: state.link.as_ref().map(|link| link.connection.rtt().as_millis() as u64),
            last_error: state
                .last_error
                .filter(|_| state.link.is_none())
                .map(|error| error.to_string()),
            last_seen: if state.link.is_some() {
                Some(now_ms)
            } else {
                state.last_seen_ms
            },
        }
    }
}

/// Keeps a connection to each neighbour if configured to, and removes peers that are no longer members.
pub(super) async fn maintenance_loop(inner: Arc<Inner>) {
    let mut pause = MAINTENANCE_INTERVAL;
    loop {
        tokio::select! {
            () = inner.stop.cancelled() => return,
            () = inner.maintain.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
        let is_complete = inner.missing_peers().is_empty();
        if !is_complete {
            inner.peer_missing.notify_one();
        }
        pause = match is_complete {
            true => CONNECTED_MAINTENANCE_INTERVAL,
            false => MAINTENANCE_INTERVAL,
        };
        let stale: Vec<MemberId> = {
            let peers = inner.peers.lock();
            peers
                .keys()
                .copied()
                .filter(|id| inner.admission(*id).is_err())
                .collect()
        };
        if !stale.is_empty() {
            inner
                .peers
                .lock()
                .retain(|id, peer| !stale.contains(id) || peer.link().is_some());
        }
        let links = inner.links();
        links.iter().for_each(|link| link.follow_migration());
        let has_circuits = links.iter().any(|link| link.origin.is_circuit);
        if has_circuits {
            inner.offer_own_addresses();
            links.iter().for_each(|link| inner.remember_punched(link));
        }
        if !inner.keep_connected {
            continue;
        }
        let mut wanted = inner.trust.neighbours();
        if !is_complete || has_circuits || !inner.paths.with(|router| router.observed_addresses()).is_empty() {
            wanted.extend(inner.public_members());
        }
        for id in wanted {
            if id == inner.me() || inner.admission(id).is_err() || inner.book.lock().entries(id).is_empty() {
                continue;
            }
            let peer = inner.peer(id);
            if let Reach::Dial = peer.reach(true) {
                inner.start_dial(peer);
            }
        }
    }
}
