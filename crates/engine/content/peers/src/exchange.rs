//! Connections to other members, and queries to all of them.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use engenho_content::{Digest, Images, Peers, Reference};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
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
use crate::lines::Lines;
use crate::plan::{Blake3, Has, Part};
use crate::shelf::Shelf;
use crate::socket::Socket;
use crate::wire::{self, ALPN, Ask, Holdings, Named};

/// How long members have to answer a question: what one that has just died costs a pull.
const ASK_DEADLINE: Duration = Duration::from_secs(2);
/// The same when they may have to hash their binary first.
const BINARY_DEADLINE: Duration = Duration::from_secs(4);
/// What is left of that for one that did not answer lately, as behind a packet filter, and for how long.
const SILENT_DEADLINE: Duration = Duration::from_millis(400);
const SILENT_MAX: Duration = Duration::from_secs(60);
/// How long a connection is kept that nothing was asked over.
const UNUSED_MAX: Duration = Duration::from_secs(30);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Another member.
#[derive(Debug, Clone)]
pub struct Peer {
    /// Its key.
    pub id: MemberId,
    /// Where its [`Socket`] may be.
    pub addresses: Vec<SocketAddr>,
}

/// Who is in the cluster.
pub trait Members: Send + Sync + 'static {
    /// The others that are admitted, seem alive, and share content.
    fn peers(&self) -> Vec<Peer>;

    /// Whether a key is admitted now.
    fn is_admitted(&self, id: &MemberId) -> bool;
    /// Whether a member can read every pull secret anyway. Only those get the blobs of images that needed one.
    fn is_trusted(&self, id: &MemberId) -> bool;
}

/// Figures for metrics.
#[derive(Debug, Clone, Copy)]
pub struct Figures {
    /// Bytes that were sent to others since the start.
    pub sent_bytes: u64,
    /// Layers that came in verified pieces.
    pub fetched: u64,
    /// Members that had them, added up.
    pub holders: u64,
    /// Blobs on their way here.
    pub arriving: usize,
    /// Members that have sent wrong content.
    pub distrusted: usize,
}

/// Who has one blob of an image.
#[derive(Debug, Clone)]
pub struct Holding {
    /// The blob.
    pub digest: Digest,
    /// Its bytes.
    pub bytes: u64,
    /// Members, this one too, and how many of the bytes each has.
    pub members: Vec<(MemberId, u64)>,
}

/// Blobs on their way here.
pub(crate) type Wanted = Arc<Mutex<HashMap<Digest, Arc<Arriving>>>>;

/// A blob on its way here.
pub(crate) struct Arriving {
    pub part: watch::Sender<Part>,
    /// The member that was last asked for it.
    pub source: Mutex<Option<MemberId>>,
    /// Members that were asked for it in the way that it now comes, and gave nothing.
    pub failed: Mutex<HashSet<MemberId>>,
    /// The last pieces as they came, verified: the next in line gets them without a look at the disk.
    pub recent: Mutex<VecDeque<(Blake3, u64, Bytes)>>,
}

/// Members that have sent wrong content.
#[derive(Clone)]
pub(crate) struct Distrusted {
    members: Arc<Mutex<HashSet<MemberId>>>,
    images: Images,
}

impl Distrusted {
    pub fn add(&self, peer: MemberId, digest: &dyn std::fmt::Display) {
        tracing::error!(member = %peer.short(), %digest, "a member sends wrong content and is not asked again: check its disk, or expel it");
        self.images.traffic().wrong.fetch_add(1, Ordering::Relaxed);
        self.members.lock().insert(peer);
    }
}

/// Gives the images of this machine to other members, and gets theirs.
pub struct Exchange {
    pub(crate) socket: Socket,
    pub(crate) images: Images,
    pub(crate) members: Arc<dyn Members>,
    pub(crate) wanted: Wanted,
    /// Blobs whose hash is being worked out.
    pub(crate) hashing: Mutex<HashSet<Digest>>,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) fetched: AtomicU64,
    pub(crate) holders: AtomicU64,
    pub(crate) lines: Lines,
    /// Worked out when somebody first asks.
    pub(crate) binary: tokio::sync::OnceCell<Binary>,
    /// Documents that were asked for: each goes to the next member, and so does a second try.
    pub(crate) documents: AtomicUsize,
    /// Since when members have not answered.
    silent: Mutex<HashMap<MemberId, Instant>>,
    pub(crate) distrusted: Distrusted,
    pub(crate) connections: Mutex<HashMap<MemberId, (Connection, Instant)>>,
    /// Opened when it is first needed: it has threads of its own.
    shelf: tokio::sync::Mutex<Option<Arc<Shelf>>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Exchange {
    /// From now on pulls of `images` ask the other members. These are answered by [`Exchange::run`].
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
            lines: Lines::default(),
            binary: Default::default(),
            documents: AtomicUsize::new(0),
            silent: Mutex::default(),
            connections: Mutex::default(),
            shelf: Default::default(),
            tasks: TaskTracker::new(),
            stop,
        });
        exchange
            .images
            .share_with(Arc::downgrade(&(Arc::clone(&exchange) as Arc<dyn Peers>)));
        exchange
    }

    /// Answers others until it is stopped.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.spawn(Arc::clone(&self).accept());
            self.spawn(Arc::clone(&self).sweep());
            self.tasks.close();
            self.tasks.wait().await;
            if let Some(shelf) = self.shelf.lock().await.take() {
                shelf.close().await;
            }
            self.socket.close().await;
        })
    }

    /// Figures for metrics.
    pub fn figures(&self) -> Figures {
        Figures {
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            fetched: self.fetched.load(Ordering::Relaxed),
            holders: self.holders.load(Ordering::Relaxed),
            arriving: self.wanted.lock().len(),
            distrusted: self.distrusted.members.lock().len(),
        }
    }

    /// Members that have sent wrong content. They are asked for nothing until this member starts again.
    pub fn distrusted(&self) -> Vec<MemberId> {
        self.distrusted.members.lock().iter().copied().collect()
    }

    /// Who has the blobs of an image; `None` if no member knows the name.
    pub fn holdings<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Option<Vec<Holding>>> {
        Box::pin(async move {
            let blobs = match self.images.find(name) {
                Some(image) => self.describe(&image).blobs,
                None => self.named(&name.parse().ok()?).await?.blobs,
            };
            let digests: Vec<Digest> = blobs.iter().map(|(digest, _)| digest.clone()).collect();
            let mut all = vec![(self.me(), digests.iter().map(|digest| self.has(digest)).collect())];
            all.extend(
                self.ask_all::<Holdings>(&Ask::Blobs { digests, hash: false }, &HashSet::new())
                    .await,
            );
            let holding = |(place, (digest, bytes)): (usize, (Digest, u64))| {
                let members = all
                    .iter()
                    .filter_map(|(id, has): &(MemberId, Holdings)| match has.get(place)? {
                        Has::Nothing => None,
                        Has::Whole(_) => Some((*id, bytes)),
                        Has::Part(part) => Some((*id, part.bytes.min(bytes))),
                    });
                Holding {
                    digest,
                    bytes,
                    members: members.collect(),
                }
            };
            Some(blobs.into_iter().enumerate().map(holding).collect())
        })
    }

    /// The image that a name stands for on machines like this one: the one that came to the cluster last.
    pub(crate) async fn named(&self, reference: &Reference) -> Option<Named> {
        let answers = self
            .ask_all::<Option<Named>>(
                &Ask::Name {
                    reference: reference.to_string(),
                },
                &HashSet::new(),
            )
            .await;
        let platform = self.images.platform().to_string();
        let mut all: Vec<Named> = answers
            .into_iter()
            .filter_map(|(_, named)| named)
            .filter(|named| named.platform == platform)
            .collect();
        all.extend(self.images.offer(reference).map(|image| self.describe(&image)));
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

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(Box::pin(task)));
    }

    fn shelf_dir(&self) -> PathBuf {
        self.images.dir().join("shared")
    }

    pub(crate) async fn shelf(&self) -> io::Result<Arc<Shelf>> {
        Ok(match &mut *self.shelf.lock().await {
            Some(open) => Arc::clone(open),
            none => Arc::clone(none.insert(Arc::new(Box::pin(Shelf::open(&self.shelf_dir())).await?))),
        })
    }

    async fn sweep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            self.connections
                .lock()
                .retain(|_, (_, used)| used.elapsed() < UNUSED_MAX);
            self.silent.lock().retain(|_, since| since.elapsed() < SILENT_MAX);
            self.lines.sweep();
            let sweep = async {
                let is_wanted = |digest: &Digest| self.wanted.lock().contains_key(digest);
                self.shelf()
                    .await?
                    .sweep(is_wanted, |digest| self.images.blob_path(digest).is_some())
                    .await
            };
            if self.shelf_dir().exists()
                && let Err(error) = sweep.await
            {
                // The library's store does not go on after one write has failed, and would keep removed layers on a full disk.
                tracing::warn!(%error, "the hashes of layers cannot be kept and are worked out anew");
                let mut shelf = self.shelf.lock().await;
                if let Some(broken) = shelf.take() {
                    broken.close().await;
                }
                let _ = tokio::fs::remove_dir_all(self.shelf_dir()).await;
            }
        }
    }

    /// What all that answer in time say, but for those in `without`.
    pub(crate) async fn ask_all<T: DeserializeOwned + Send>(
        &self,
        ask: &Ask,
        without: &HashSet<MemberId>,
    ) -> Vec<(MemberId, T)> {
        let asking = FuturesUnordered::new();
        for peer in self.members.peers() {
            if without.contains(&peer.id) || self.distrusted.members.lock().contains(&peer.id) {
                continue;
            }
            let deadline = if matches!(ask, Ask::Binary { .. }) {
                BINARY_DEADLINE
            } else if self.silent.lock().contains_key(&peer.id) {
                SILENT_DEADLINE
            } else {
                ASK_DEADLINE
            };
            asking.push(async move {
                // A member that has started again does not know the connection that was kept, and says nothing.
                for _ in 0..=u8::from(self.is_connected(peer.id)) {
                    let asked = async { wire::read(&mut self.open(&peer, ask).await?).await };
                    match tokio::time::timeout(deadline, asked)
                        .await
                        .unwrap_or_else(|late| Err(late.into()))
                    {
                        Ok(answer) => {
                            self.silent.lock().remove(&peer.id);
                            return Some((peer.id, answer));
                        }
                        Err(error) => tracing::debug!(member = %peer.id.short(), %error, "no answer about content"),
                    }
                    self.connections.lock().remove(&peer.id);
                }
                self.silent.lock().entry(peer.id).or_insert_with(Instant::now);
                None
            });
        }
        asking.filter_map(std::future::ready).collect().await
    }

    fn is_connected(&self, id: MemberId) -> bool {
        self.connections.lock().contains_key(&id)
    }

    /// Asks one member; the answer comes on the stream.
    pub(crate) async fn ask(&self, id: MemberId, ask: &Ask) -> io::Result<RecvStream> {
        let peer = self
            .members
            .peers()
            .into_iter()
            .find(|peer| peer.id == id && !self.distrusted.members.lock().contains(&id))
            .ok_or(io::ErrorKind::NotConnected)?;
        tokio::time::timeout(ASK_DEADLINE, self.open(&peer, ask)).await?
    }

    async fn open(&self, peer: &Peer, ask: &Ask) -> io::Result<RecvStream> {
        let kept = self
            .connections
            .lock()
            .get(&peer.id)
            .map(|(connection, _)| connection.clone());
        let connection = match kept.filter(|kept| kept.close_reason().is_none()) {
            Some(kept) => kept,
            None => {
                let key = PublicKey::from_bytes(peer.id.as_bytes()).map_err(io::Error::other)?;
                let address = EndpointAddr::from_parts(key, peer.addresses.iter().copied().map(TransportAddr::Ip));
                Box::pin(self.socket.endpoint()?.connect(address, ALPN))
                    .await
                    .map_err(io::Error::other)?
            }
        };
        self.connections
            .lock()
            .insert(peer.id, (connection.clone(), Instant::now()));
        let (mut send, receive) = connection.open_bi().await?;
        wire::write(&mut send, ask).await?;
        Ok(receive)
    }
}
