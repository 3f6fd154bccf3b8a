//! A member's image store, peer-to-peer image sharing, and the registry mirror for containerd. They run even on members
//! without pods.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod admin;
mod config;
mod last_copies;
pub mod mirror;
mod os;
mod sched_idle;
mod second_copies;
mod threads;
pub mod watch_encoding;
mod workloads;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_content::{GcPolicy, Images, ImagesOptions, Registries};
use engenho_cri::Runtime as PodRuntime;
use engenho_host::announcer::Announcer;
use engenho_host::reach::Reach;
use engenho_host::runtime::Runtime;
use engenho_host::udp_proxy::{CONTENT_CHANNEL, UdpProxy};
use engenho_member::announce::{NodeAnnouncement, OwnAddresses};
use engenho_member::api::ApiRouter;
use engenho_peers::{Exchange, Members, Peer, Socket};
use foundation::paths::Paths;
use foundation::task;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use revoada::{Member, PeerState};
use revoada_core::key::SecretKey;
use revoada_core::{Class, MemberId};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

pub use self::config::{ContentConfig, Sharing};
use self::second_copies::Inventories;
pub use self::second_copies::{ImportedImage, ImportedImages};
pub use self::threads::ImageThreads;
use self::workloads::ClusterWorkloads;

/// Default UDP port for image sharing.
const DEFAULT_PORT: u16 = 7444;
/// Interval of image garbage collection.
const COLLECT_INTERVAL: Duration = Duration::from_secs(60);
/// Free space at which a member without a kubelet keeps all images. It may hold the only copy of an imported one.
const ENOUGH_FREE_BYTES: u64 = 4 << 30;
/// Maximum total length of the image names that a member announces through gossip.
const SUMMARY_BYTES_MAX: usize = 1024;
/// Time after its last heartbeat for which a member is still tried by a pull that has no other source.
const SUSPECT_MS: u64 = 30_000;
/// Time after the store opens for which the lookup of a tag waits to hear from other members.
const STARTING_MS: u64 = 10_000;

/// Binds the image sharing socket, and returns it with its address.
pub fn bind<'a>(
    sharing: Sharing,
    mesh: SocketAddr,
    key: &'a SecretKey,
    own: &'a OwnAddresses,
    threads: &'a Handle,
) -> LocalBoxFuture<'a, Result<(Option<Socket>, Option<SocketAddr>)>> {
    Box::pin(async move {
        let address = match sharing {
            Sharing::Off => return Ok((None, None)),
            Sharing::At(address) => address,
            // An iroh socket has a single IP family.
            Sharing::Usual if mesh.ip().is_unspecified() && own.mesh.iter().any(SocketAddr::is_ipv4) => {
                (Ipv4Addr::UNSPECIFIED, DEFAULT_PORT).into()
            }
            Sharing::Usual => SocketAddr::new(mesh.ip(), DEFAULT_PORT),
        };
        let bind = async |address| {
            // Bind on the image threads, because the socket's tasks run on the runtime that creates it.
            let key = key.clone();
            let binding = async move { Socket::bind(&key, address).await };
            task::isolated("image sharing bind", binding).spawn_on(threads).await?
        };
        let socket = match bind(address).await {
            // With several members on one host, only the first gets the default port.
            Err(_) if sharing == Sharing::Usual => bind(SocketAddr::new(address.ip(), 0)).await,
            bound => bound,
        };
        let socket = socket.with_context(|| {
            format!(
                "failed to bind UDP {address} for image sharing: choose another with --content ADDR:PORT, or \
                 --content off"
            )
        })?;
        let bound = SocketAddr::new(address.ip(), socket.port());
        Ok((Some(socket), Some(bound)))
    })
}

/// Returns the addresses at which peers reach the socket bound to `bound`.
pub fn addresses(bound: SocketAddr, mesh: SocketAddr, own: &OwnAddresses) -> Vec<SocketAddr> {
    let ips = match bound.ip() {
        ip if ip.is_unspecified() || ip == mesh.ip() => own.mesh.iter().map(SocketAddr::ip).collect(),
        ip => vec![ip],
    };
    let ips = ips.into_iter().filter(|ip| ip.is_ipv4() == bound.is_ipv4());
    ips.map(|ip| SocketAddr::new(ip, bound.port())).collect()
}

/// The members for image sharing, according to gossip and the chain, and the tunnels to them.
struct ClusterMembers {
    member: Member,
    opened_ms: u64,
    tunnels: Option<UdpProxy>,
    threads: Handle,
}

impl ClusterMembers {
    fn select(&self, is_wanted: impl Fn(&PeerState) -> bool) -> Vec<Peer> {
        let peer_states = self.member.watch_peer_states().borrow().clone();
        let wanted = peer_states
            .iter()
            .filter(|(id, peer_state)| **id != self.member.id() && is_wanted(peer_state) && self.is_admitted(id));
        let peers = wanted.map(|(id, peer_state)| Peer {
            id: *id,
            addresses: NodeAnnouncement::of(&peer_state.announcement).content,
        });
        let mut peers: Vec<Peer> = peers.filter(|peer| !peer.addresses.is_empty()).collect();
        for link in self.member.mesh().links() {
            // A private address behind NAT may belong to another host here, or to this one.
            if Reach::of(&self.member, &link).is_some_and(|reach| !reach.is_routable())
                && let Some(peer) = peers.iter_mut().find(|peer| peer.id == link.peer)
            {
                peer.addresses.clear();
            }
        }
        peers
    }

    async fn serve_tunnels(self: Arc<Self>) {
        if let Some(tunnels) = &self.tunnels {
            tunnels.receive(&|id| self.is_admitted(id)).await;
        }
    }
}

impl Members for ClusterMembers {
    fn peers(&self) -> Vec<Peer> {
        self.select(|peer_state| peer_state.liveness.is_alive())
    }

    fn suspects(&self) -> Vec<Peer> {
        let since_ms = self.member.now_ms().saturating_sub(SUSPECT_MS);
        self.select(|peer_state| !peer_state.liveness.is_alive() && peer_state.heartbeat_ms > since_ms)
    }

    fn absent(&self) -> Vec<MemberId> {
        let peer_states = self.member.watch_peer_states().borrow().clone();
        let mut others = others_with_images(&self.member);
        others.retain(|id| {
            peer_states
                .get(id)
                .is_none_or(|peer_state| !peer_state.liveness.is_alive())
        });
        others
    }

    fn is_starting(&self) -> bool {
        self.member.now_ms() < self.opened_ms + STARTING_MS
    }

    fn tunnel(&self, id: &MemberId) -> Option<SocketAddr> {
        let link = self.member.mesh().links().into_iter().find(|link| link.peer == *id);
        if link.is_some_and(|link| Reach::of(&self.member, &link).is_none_or(Reach::is_neighbour)) {
            return None;
        }
        let tunnels = self.tunnels.as_ref()?;
        tunnels.retain(&|id| self.is_admitted(id));
        let _threads = self.threads.enter();
        let opened = tunnels.open(*id);
        opened
            .inspect_err(|error| tracing::debug!(%error, "failed to open a tunnel for image sharing"))
            .ok()
    }

    fn is_admitted(&self, id: &MemberId) -> bool {
        self.member.membership_view().chain().standing(id).is_admitted()
    }

    /// Stricter than `MeshState::is_trusted`, which also accepts a witness below format level 3: a witness cannot read
    /// pull secrets, so it must not get the blobs of private images.
    fn is_trusted(&self, id: &MemberId) -> bool {
        self.member.membership_view().chain().class(id) == Some(Class::Control)
    }
}

/// Returns the other admitted members, except for witnesses.
fn others_with_images(member: &Member) -> Vec<MemberId> {
    let view = member.membership_view();
    let all = view.chain().admitted().keys().copied();
    all.filter(|id| *id != member.id() && view.chain().class(id) != Some(Class::Witness))
        .collect()
}

fn warn_of_wildcard_credentials(registries: &Registries) {
    if registries.get("*").is_some_and(|any| any.credentials.is_some()) {
        tracing::warn!(
            "--registries has credentials for `*`, so anyone who can create a pod can have them sent to a server of \
             their own; put them under their registry's host"
        );
    }
}

/// The open image store and its peer-to-peer exchange.
pub struct ImageStore {
    /// The image store.
    pub images: Images,
    /// `None` if sharing is off.
    pub exchange: Option<Arc<Exchange>>,
}

/// Returns the kubelet's container runtime, or `None` while the kubelet is not running.
pub type RuntimeLookup = Box<dyn Fn() -> Option<Arc<dyn PodRuntime>> + Send + Sync>;

/// The inputs of [`ImageService::start`].
pub struct ImageServiceOptions {
    /// Registries, quota and pinned images.
    pub config: ContentConfig,
    /// The value of `--runtime`.
    pub runtime: Runtime,
    /// Directories of the image store and of containerd's registry configuration.
    pub paths: Paths,
    /// The result of [`bind`]; `None` disables sharing.
    pub socket: Option<Socket>,
    /// The low-priority runtime of [`ImageThreads`].
    pub threads: Handle,
    /// Gives `engenho image` access to the images of an external CRI runtime.
    pub running_runtime: RuntimeLookup,
    /// Publishes the hash of this member's imported images.
    pub announcer: Arc<Announcer>,
}

/// Opens the image store lazily and retries, so that a member without disk space for images still votes and serves the
/// API.
pub struct ImageService {
    member: Member,
    config: ContentConfig,
    /// The current value of `config.registries`.
    registries: parking_lot::Mutex<Registries>,
    runtime: Runtime,
    paths: Paths,
    socket: Option<Socket>,
    threads: Handle,
    running_runtime: RuntimeLookup,
    announcer: Arc<Announcer>,
    inventories: Inventories,
    workloads: ClusterWorkloads,
    open: OnceCell<ImageStore>,
}

impl ImageService {
    /// Creates the service, which collects garbage and keeps second copies until the member stops.
    pub fn start(member: &Member, options: ImageServiceOptions) -> Arc<Self> {
        warn_of_wildcard_credentials(&options.config.registries);
        let content = Arc::new(Self {
            member: member.clone(),
            registries: options.config.registries.clone().into(),
            config: options.config,
            runtime: options.runtime,
            paths: options.paths,
            socket: options.socket,
            threads: options.threads,
            running_runtime: options.running_runtime,
            announcer: options.announcer,
            inventories: Inventories::default(),
            workloads: ClusterWorkloads::default(),
            open: OnceCell::new(),
        });
        let service = Arc::clone(&content);
        let collect = move || Arc::clone(&service).collect_garbage();
        member.run(task::restarting_until(
            "image garbage collection",
            member.stop_token(),
            collect,
        ));
        let service = Arc::clone(&content);
        let keep = move || Arc::clone(&service).keep_second_copies();
        member.run(task::restarting_until("image second copies", member.stop_token(), keep));
        content
    }

    /// Lets the guards of commands read the cluster's workloads. Until then, every imported image counts as needed.
    pub fn read_workloads_from(&self, router: &Arc<ApiRouter>) {
        let _ = self.workloads.router.set(Arc::downgrade(router));
    }

    /// The image store.
    pub fn images(&self) -> BoxFuture<'_, Result<Images>> {
        Box::pin(async move { Ok(self.open().await?.images.clone()) })
    }

    /// Replaces the registry configuration.
    pub fn set_registries(&self, registries: Registries) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            warn_of_wildcard_credentials(&registries);
            *self.registries.lock() = registries.clone();
            if let Ok(open) = self.open().await {
                open.images.set_registries(registries);
            }
        })
    }

    /// Returns the store and its exchange, if they are open.
    pub fn opened(&self) -> Option<&ImageStore> {
        self.open.get()
    }

    /// Returns the names and sizes of the largest images, for gossip.
    pub fn summary(&self) -> Vec<(String, u64)> {
        let mut images = self.opened().map(|open| open.images.list()).unwrap_or_default();
        images.sort_by_key(|image| std::cmp::Reverse(image.size));
        let named = images
            .iter()
            .flat_map(|image| image.names.iter().map(|name| (name.clone(), image.size)));
        let fitting = named.scan(SUMMARY_BYTES_MAX, |room, image| {
            *room = room.checked_sub(image.0.len())?;
            Some(image)
        });
        fitting.collect()
    }

    /// Returns true if pods run on an external CRI runtime, for which this store is a registry mirror.
    fn is_mirror(&self) -> bool {
        matches!(self.runtime, Runtime::Cri(_))
    }

    async fn open(&self) -> Result<&ImageStore> {
        self.open.get_or_try_init(|| self.open_store()).await
    }

    async fn open_store(&self) -> Result<ImageStore> {
        let options = ImagesOptions {
            registries: self.registries.lock().clone(),
            pinned: self.config.pinned.clone(),
            unpack: !self.is_mirror(),
            threads: Some(self.threads.clone()),
            ..ImagesOptions::new(&self.paths.images)
        };
        // Opening can block for long, because it removes leftover files.
        let images = tokio::task::spawn_blocking(move || Images::open(options))
            .await?
            .context("failed to open the image store")?;
        if self.socket.is_none() {
            let member = self.member.clone();
            images.isolate(move || !others_with_images(&member).is_empty());
        }
        let exchange = self.socket.clone().map(|socket| {
            let channel = self.member.mesh().datagrams(CONTENT_CHANNEL);
            let members = Arc::new(ClusterMembers {
                member: self.member.clone(),
                opened_ms: self.member.now_ms(),
                tunnels: channel.map(|channel| UdpProxy::new(channel, socket.address())),
                threads: self.threads.clone(),
            });
            let serving = Arc::clone(&members);
            let serve = move || Arc::clone(&serving).serve_tunnels();
            task::restarting_until("image sharing tunnels", self.member.stop_token(), serve).spawn_on(&self.threads);
            let exchange = Exchange::new(socket, images.clone(), members, self.member.stop_token());
            let running = task::critical("image exchange", Arc::clone(&exchange).run()).spawn_on(&self.threads);
            // The member's shutdown waits for the exchange, which reports its own failure.
            let ended = async move { running.await.unwrap_or_default() };
            self.member.run(task::isolated("image exchange shutdown", ended));
            exchange
        });
        if self.is_mirror()
            && let Err(error) = mirror::start(
                &self.member,
                images.clone(),
                &self.paths.registry_hosts,
                &self.config.registries,
            )
        {
            tracing::warn!(
                error = %format!("{error:#}"),
                "failed to start the registry mirror; containerd pulls directly from registries"
            );
        }
        Ok(ImageStore { images, exchange })
    }

    async fn collect_garbage(self: Arc<Self>) {
        // With the embedded runtime, the kubelet's image GC thresholds handle a full disk.
        let (high_percent, low_percent) = if self.runtime == Runtime::Embedded {
            (100, 100)
        } else {
            (95, 90)
        };
        let policy = GcPolicy {
            high_percent,
            low_percent,
            // A mirror must make room at 95%, where the kubelet starts to evict pods.
            enough_free_bytes: (self.runtime == Runtime::None).then_some(ENOUGH_FREE_BYTES),
            bytes_max: self.config.quota_bytes,
            ..GcPolicy::default()
        };
        loop {
            let collect = async { anyhow::Ok(self.images().await?.collect(&BTreeSet::new(), &policy).await?) };
            if let Err(error) = collect.await {
                tracing::warn!(error = %format!("{error:#}"), "failed to run image garbage collection; retrying");
            }
            foundation::tick::next(COLLECT_INTERVAL).await;
        }
    }
}
