//! The peer-to-peer exchange: connection pool and queries to all members.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use engenho_content::{Digest, Images, Peers, Reference};
use foundation::task;
use futures_util::future::{BoxFuture, select_ok};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use iroh::endpoint::{Connection, RecvStream};
use iroh::{EndpointAddr, PublicKey, TransportAddr};
use parking_lot::Mutex;
use revoada_core::MemberId;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::binary::Binary;
use crate::piece_store::PieceStore;
use crate::plan::{Availability, Blake3, PartialBlob};
use crate::socket::Socket;
use crate::watch_events::EventCache;
use crate::wire::{self, ALPN, BlobAvailability, ImageInfo, Request};

/// Timeout of a query. A member that has just failed delays a pull by this long.
const QUERY_DEADLINE: Duration = Duration::from_secs(2);
/// Timeout of a query for which members may have to hash their binary first.
const BINARY_DEADLINE: Duration = Duration::from_secs(4);
/// Shorter timeout for a member that recently failed to respond, for example behind a firewall. It applies for
/// `SILENT_MAX`.
const SILENT_DEADLINE: Duration = Duration::from_millis(400);
const SILENT_MAX: Duration = Duration::from_secs(60);
/// Longer timeout for a member that a failed pull found slow but reachable, for example behind a congested link. It
/// applies for `SLOW_MAX`.
const SLOW_DEADLINE: Duration = Duration::from_secs(10);
const SLOW_MAX: Duration = Duration::from_secs(60);
/// Idle timeout of a pooled connection.
const UNUSED_MAX: Duration = Duration::from_secs(30);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which only a member's own addresses are dialled, before its tunnel is too.
const HEAD_START: Duration = Duration::from_millis(200);

/// Another member that shares content.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The member's ID, which is its public key.
    pub id: MemberId,
    /// Candidate addresses of the member's [`Socket`].
    pub addresses: Vec<SocketAddr>,
}

/// The cluster membership, as the exchange needs it.
pub trait Members: Send + Sync + 'static {
    /// Returns the other members that are admitted, appear alive, and share content.
    fn peers(&self) -> Vec<Peer>;

    /// Like `peers`, but returns the members whose heartbeats stopped recently. A congested link has that effect too.
    fn suspects(&self) -> Vec<Peer> {
        Vec::new()
    }

    /// Returns the admitted members that may share content, but do not appear alive.
    fn absent(&self) -> Vec<MemberId> {
        self.suspects().iter().map(|peer| peer.id).collect()
    }

    /// Returns true for a few seconds after this member's start, while `absent` may include members that are up.
    fn is_starting(&self) -> bool {
        false
    }

    /// Returns a local address that forwards to a member's [`Socket`], if NAT may hide the member's own addresses.
    fn tunnel(&self, _id: &MemberId) -> Option<SocketAddr> {
        None
    }

    /// Returns true if the key currently belongs to an admitted member.
    fn is_admitted(&self, id: &MemberId) -> bool;
    /// Returns true if a member can read every image pull secret anyway. Only such members get blobs that are not
    /// known to be public. No member gets those of a private image.
    fn is_trusted(&self, id: &MemberId) -> bool;
}

/// Transfer statistics, for metrics.
#[derive(Debug, Clone, Copy)]
pub struct ExchangeStats {
    /// Bytes sent to other members since startup.
    pub sent_bytes: u64,
    /// Number of layers fetched in verified pieces.
    pub fetched: u64,
    /// Number of members that had those layers, summed over the layers.
    pub holders: u64,
    /// Number of blobs being downloaded.
    pub arriving: usize,
    /// Number of members that sent corrupt content.
    pub distrusted: usize,
}

/// The members that have one blob of an image.
#[derive(Debug, Clone)]
pub struct BlobHolders {
    /// Digest of the blob.
    pub digest: Digest,
    /// Size of the blob.
    pub bytes: u64,
    /// Each member that has the blob, including this one, with the number of bytes that it has.
    pub members: Vec<(MemberId, u64)>,
}

/// The running blob downloads, by digest.
pub(crate) type Transfers = Arc<Mutex<HashMap<Digest, Arc<Transfer>>>>;

/// State of one blob download.
pub(crate) struct Transfer {
    pub part: watch::Sender<PartialBlob>,
    /// The member that the blob was last requested from.
    pub source: Mutex<Option<MemberId>>,
    /// Members that delivered nothing in the current transfer mode.
    pub failed: Mutex<HashSet<MemberId>>,
    /// The latest verified pieces in their wire encoding, so that the next member in the pipeline is served without a
    /// disk read.
    pub recent: Mutex<VecDeque<(Blake3, u64, Bytes)>>,
}

/// The members that sent corrupt content.
#[derive(Clone)]
pub(crate) struct Distrusted {
    members: Arc<Mutex<HashSet<MemberId>>>,
    images: Images,
}

impl Distrusted {
    pub(crate) fn add(&self, peer: MemberId, digest: &dyn std::fmt::Display) {
        tracing::error!(
            member = %peer.short(),
            %digest,
            "member sent corrupt content and is no longer used as a source: check its disk, or expel it"
        );
        self.images.traffic().wrong.fetch_add(1, Ordering::Relaxed);
        self.members.lock().insert(peer);
    }
}

/// Serves this member's images to other members, and fetches images from them.
pub struct Exchange {
    pub(crate) socket: Socket,
    pub(crate) images: Images,
    pub(crate) members: Arc<dyn Members>,
    pub(crate) wanted: Transfers,
    /// Blobs whose BLAKE3 hash is being computed.
    pub(crate) hashing: Mutex<HashSet<Digest>>,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) fetched: AtomicU64,
    pub(crate) holders: AtomicU64,
    pub(crate) events: EventCache,
    /// Computed on the first request.
    pub(crate) binary: tokio::sync::OnceCell<Binary>,
    /// Number of manifest and config requests, which rotates requests and retries among members.
    pub(crate) documents: AtomicUsize,
    /// The time since which each unresponsive member has failed to respond.
    silent: Mutex<HashMap<MemberId, Instant>>,
    /// The time of each member's latest timeout. Unlike in `silent`, a response to another query does not clear it.
    timed_out: Mutex<HashMap<MemberId, Instant>>,
    /// The time at which each slow member responded to a probe.
    slow: Mutex<HashMap<MemberId, Instant>>,
    /// The members that missed a tag survey, and have not responded to any query since.
    pub(crate) late: Mutex<HashSet<MemberId>>,
    pub(crate) distrusted: Distrusted,
    pub(crate) connections: Mutex<HashMap<MemberId, (Connection, Instant)>>,
    /// Opened on first use, because it starts its own threads.
    piece_store: tokio::sync::Mutex<Option<Arc<PieceStore>>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Exchange {
    /// Creates the exchange and makes pulls of `images` use it. [`Exchange::run`] serves the requests of other members.
    pub fn new(socket: Socket, images: Images, members: Arc<dyn Members>, stop: CancellationToken) -> Arc<Self> {
        let exchange = Arc::new(Self {
            socket,
            distrusted: Distrusted {
                members: Arc::default(),
                images: images.clone(),
            },
            images,
            members,
            wanted: Arc::default(),
            hashing: Mutex::default(),
            sent_bytes: AtomicU64::new(0),
            fetched: AtomicU64::new(0),
            holders: AtomicU64::new(0),
            events: EventCache::default(),
            binary: Default::default(),
            documents: AtomicUsize::new(0),
            silent: Mutex::default(),
            timed_out: Mutex::default(),
            slow: Mutex::default(),
            late: Mutex::default(),
            connections: Mutex::default(),
            piece_store: Default::default(),
            tasks: TaskTracker::new(),
            stop,
        });
        exchange
            .images
            .share_with(Arc::downgrade(&(Arc::clone(&exchange) as Arc<dyn Peers>)));
        exchange
    }

    /// Serves other members until the stop token is cancelled.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let accept = self.until_stopped(Arc::clone(&self).accept());
            task::critical("content exchange accept loop", accept).spawn_tracked(&self.tasks);
            let exchange = Arc::clone(&self);
            let sweep = move || Arc::clone(&exchange).sweep();
            task::restarting_until("content exchange sweeper", self.stop.clone(), sweep).spawn_tracked(&self.tasks);
            self.tasks.close();
            self.tasks.wait().await;
            if let Some(piece_store) = self.piece_store.lock().await.take() {
                piece_store.close().await;
            }
            self.socket.close().await;
        })
    }

    /// Returns the current transfer statistics.
    pub fn stats(&self) -> ExchangeStats {
        ExchangeStats {
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            fetched: self.fetched.load(Ordering::Relaxed),
            holders: self.holders.load(Ordering::Relaxed),
            arriving: self.wanted.lock().len(),
            distrusted: self.distrusted.members.lock().len(),
        }
    }

    /// Returns the members that sent corrupt content. They are not used as a source until this member restarts.
    pub fn distrusted(&self) -> Vec<MemberId> {
        self.distrusted.members.lock().iter().copied().collect()
    }

    /// Returns the members that have each blob of an image, or `None` if no member has the image.
    pub fn blob_holders<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Option<Vec<BlobHolders>>> {
        Box::pin(async move {
            let blobs = match self.images.find(name) {
                Some(image) => self.describe(&image).blobs,
                None => self.named_by_any(&name.parse().ok()?).await?.blobs,
            };
            let digests: Vec<Digest> = blobs.iter().map(|(digest, _)| digest.clone()).collect();
            let mut all = vec![(self.me(), digests.iter().map(|digest| self.has(digest)).collect())];
            all.extend(
                self.query_all::<BlobAvailability>(&Request::Blobs { digests, hash: false }, &HashSet::new())
                    .await,
            );
            let holders_of = |(place, (digest, bytes)): (usize, (Digest, u64))| {
                let members =
                    all.iter()
                        .filter_map(|(id, has): &(MemberId, BlobAvailability)| match has.get(place)? {
                            Availability::Nothing => None,
                            Availability::Whole(_) => Some((*id, bytes)),
                            Availability::Part(part) => Some((*id, part.bytes.min(bytes))),
                        });
                BlobHolders {
                    digest,
                    bytes,
                    members: members.collect(),
                }
            };
            Some(blobs.into_iter().enumerate().map(holders_of).collect())
        })
    }

    /// Like [`Self::named`], but asks slow members again before it finds nothing, as a pull does.
    async fn named_by_any(&self, reference: &Reference) -> Option<ImageInfo> {
        let started = Instant::now();
        match self.named(reference).await {
            None if self.probe_timed_out(started).await => self.named(reference).await,
            named => named,
        }
    }

    /// Resolves a reference among the members with this platform. If they disagree, the image that entered the cluster
    /// last wins.
    pub(crate) async fn named(&self, reference: &Reference) -> Option<ImageInfo> {
        let responses = self
            .query_all::<Option<ImageInfo>>(
                &Request::Name {
                    reference: reference.to_string(),
                },
                &HashSet::new(),
            )
            .await;
        let platform = self.images.platform().to_string();
        let mut all: Vec<ImageInfo> = responses
            .into_iter()
            .filter_map(|(_, named)| named)
            .filter(|named| named.platform == platform)
            .collect();
        all.extend(self.offer(reference));
        let came = |manifest: &Digest| {
            all.iter()
                .filter(|named| named.manifest == *manifest)
                .map(|named| named.added_secs)
                .min()
        };
        all.iter()
            .max_by_key(|named| (came(&named.manifest), &named.manifest))
            .cloned()
    }

    pub(crate) fn me(&self) -> MemberId {
        self.socket.id()
    }

    /// Runs the work for one connection, request or blob.
    pub(crate) fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        task::isolated(name, self.until_stopped(work)).spawn_tracked(&self.tasks);
    }

    fn until_stopped(&self, work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
        let (stop, work) = (self.stop.clone(), Box::pin(work));
        Box::pin(async move {
            stop.run_until_cancelled(work).await;
        })
    }

    fn piece_store_dir(&self) -> PathBuf {
        self.images.dir().join("shared")
    }

    pub(crate) async fn piece_store(&self) -> io::Result<Arc<PieceStore>> {
        Ok(match &mut *self.piece_store.lock().await {
            Some(open) => Arc::clone(open),
            none => Arc::clone(none.insert(Arc::new(Box::pin(PieceStore::open(&self.piece_store_dir())).await?))),
        })
    }

    async fn sweep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            self.connections
                .lock()
                .retain(|_, (_, used)| used.elapsed() < UNUSED_MAX);
            self.silent.lock().retain(|_, since| since.elapsed() < SILENT_MAX);
            self.slow.lock().retain(|_, since| since.elapsed() < SLOW_MAX);
            self.timed_out.lock().retain(|id, _| self.members.is_admitted(id));
            self.spawn("late member probe", Arc::clone(&self).probe_late());
            self.events.sweep();
            let sweep = async {
                let is_wanted = |digest: &Digest| self.wanted.lock().contains_key(digest);
                self.piece_store()
                    .await?
                    .sweep(is_wanted, |digest| self.images.blob_path(digest).is_some())
                    .await
            };
            if self.piece_store_dir().exists()
                && let Err(error) = sweep.await
            {
                // The iroh-blobs store stops working after one failed write, and would keep removed layers on a full
                // disk.
                tracing::warn!(
                    %error,
                    "failed to clean up the piece store; deleting it, and layer hashes will be recomputed"
                );
                let mut piece_store = self.piece_store.lock().await;
                if let Some(broken) = piece_store.take() {
                    broken.close().await;
                }
                let _ = tokio::fs::remove_dir_all(self.piece_store_dir()).await;
            }
        }
    }

    /// Sends a request to all members except those in `without`, and returns the responses that arrive in time.
    pub(crate) async fn query_all<T: DeserializeOwned + Send>(
        &self,
        request: &Request,
        without: &HashSet<MemberId>,
    ) -> Vec<(MemberId, T)> {
        self.queries::<T>(request, without)
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    /// Returns the queries of [`Self::query_all`]. One that fails yields `None`.
    pub(crate) fn queries<T: DeserializeOwned + Send>(
        &self,
        request: &Request,
        without: &HashSet<MemberId>,
    ) -> FuturesUnordered<impl Future<Output = Option<(MemberId, T)>> + Send> {
        let asking = FuturesUnordered::new();
        for peer in self.peers_to_ask() {
            if without.contains(&peer.id) || self.distrusted.members.lock().contains(&peer.id) {
                continue;
            }
            let is_slow = self.is_slow(peer.id);
            let deadline = if is_slow {
                SLOW_DEADLINE
            } else if matches!(request, Request::Binary { .. }) {
                BINARY_DEADLINE
            } else if self.silent.lock().contains_key(&peer.id) {
                SILENT_DEADLINE
            } else {
                QUERY_DEADLINE
            };
            asking.push(async move {
                // Retry once on a new connection: a restarted member silently ignores the pooled one.
                for _ in 0..=u8::from(self.is_connected(peer.id)) {
                    let asked = async { wire::read(&mut self.open(&peer, request).await?).await };
                    match tokio::time::timeout(deadline, asked)
                        .await
                        .unwrap_or_else(|late| Err(late.into()))
                        .inspect_err(|error| self.note_timeout(peer.id, error))
                    {
                        Ok(response) => {
                            self.silent.lock().remove(&peer.id);
                            self.late.lock().remove(&peer.id);
                            return Some((peer.id, response));
                        }
                        Err(error) => {
                            tracing::debug!(member = %peer.id.short(), %error, "failed to query member for content")
                        }
                    }
                    self.connections.lock().remove(&peer.id);
                }
                if is_slow {
                    self.slow.lock().remove(&peer.id);
                }
                self.silent.lock().entry(peer.id).or_insert_with(Instant::now);
                None
            });
        }
        asking
    }

    /// Probes the members that timed out after `since`, and marks those that respond as slow. Returns true if any does.
    pub(crate) async fn probe_timed_out(&self, since: Instant) -> bool {
        let mut peers = self.members.peers();
        peers.extend(self.members.suspects());
        peers.retain(|peer| self.timed_out.lock().get(&peer.id).is_some_and(|at| *at >= since));
        let probes = FuturesUnordered::new();
        for peer in peers {
            probes.push(async move {
                let request = Request::Blobs {
                    digests: Vec::new(),
                    hash: false,
                };
                let asked = async { wire::read::<BlobAvailability>(&mut self.open(&peer, &request).await?).await };
                let has_responded = matches!(tokio::time::timeout(SLOW_DEADLINE, asked).await, Ok(Ok(_)));
                if has_responded {
                    self.slow.lock().insert(peer.id, Instant::now());
                }
                has_responded
            });
        }
        probes.collect::<Vec<bool>>().await.contains(&true)
    }

    /// Returns the live members and the suspects that responded to a probe. The other suspects count as timed out.
    fn peers_to_ask(&self) -> Vec<Peer> {
        let mut peers = self.members.peers();
        for suspect in self.members.suspects() {
            if !self.is_slow(suspect.id) {
                self.timed_out.lock().insert(suspect.id, Instant::now());
            } else if peers.iter().all(|peer| peer.id != suspect.id) {
                peers.push(suspect);
            }
        }
        peers
    }

    fn note_timeout(&self, id: MemberId, error: &io::Error) {
        if error.kind() == io::ErrorKind::TimedOut {
            self.timed_out.lock().insert(id, Instant::now());
        }
    }

    fn is_slow(&self, id: MemberId) -> bool {
        self.slow.lock().contains_key(&id)
    }

    fn is_connected(&self, id: MemberId) -> bool {
        self.connections.lock().contains_key(&id)
    }

    /// Sends a request to one member, and returns the response stream.
    pub(crate) async fn request(&self, id: MemberId, request: &Request) -> io::Result<RecvStream> {
        let peer = self
            .peers_to_ask()
            .into_iter()
            .find(|peer| peer.id == id && !self.distrusted.members.lock().contains(&id))
            .ok_or(io::ErrorKind::NotConnected)?;
        let deadline = if self.is_slow(id) {
            SLOW_DEADLINE
        } else {
            QUERY_DEADLINE
        };
        tokio::time::timeout(deadline, self.open(&peer, request))
            .await
            .unwrap_or_else(|late| Err(late.into()))
            .inspect_err(|error| self.note_timeout(id, error))
    }

    async fn connect(&self, peer: &Peer) -> io::Result<Connection> {
        let key = PublicKey::from_bytes(peer.id.as_bytes()).map_err(io::Error::other)?;
        let endpoint = self.socket.endpoint()?;
        let dial = |addresses: &[SocketAddr]| {
            let address = EndpointAddr::from_parts(key, addresses.iter().copied().map(TransportAddr::Ip));
            endpoint.connect(address, ALPN).boxed()
        };
        let mut attempts = Vec::new();
        if !peer.addresses.is_empty() {
            let mut direct = dial(&peer.addresses);
            match tokio::time::timeout(HEAD_START, &mut direct).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(failed) => attempts.push(std::future::ready(failed).boxed()),
                Err(_) => attempts.push(direct),
            }
        }
        attempts.extend(self.members.tunnel(&peer.id).map(|tunnel| dial(&[tunnel])));
        if attempts.is_empty() {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        Ok(select_ok(attempts).await.map_err(io::Error::other)?.0)
    }

    async fn open(&self, peer: &Peer, request: &Request) -> io::Result<RecvStream> {
        let kept = self
            .connections
            .lock()
            .get(&peer.id)
            .map(|(connection, _)| connection.clone());
        let connection = match kept.filter(|kept| kept.close_reason().is_none()) {
            Some(kept) => kept,
            None => self.connect(peer).await?,
        };
        self.connections
            .lock()
            .insert(peer.id, (connection.clone(), Instant::now()));
        let (mut send, receive) = connection.open_bi().await?;
        wire::write(&mut send, request).await?;
        Ok(receive)
    }
}
