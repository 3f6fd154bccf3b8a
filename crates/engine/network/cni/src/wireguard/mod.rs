//! WireGuard between nodes: one interface, with a peer for each member that runs pods.
//!
//! | part | file |
//! |---|---|
//! | encryption state of each member, and its cache on disk | `peers.rs` |
//! | changes to the device's peers; choice of endpoints | `plan.rs` |
//! | probes of the direct endpoints and of the tunnel through the mesh | `probe/` |
//! | the kernel's implementation | `kernel.rs` |
//! | boringtun on a TUN device, and the process that runs it | `userspace/`, `helper.rs` |
//! | nftables rules against clear text | `guard.rs` |

pub(crate) mod guard;
mod helper;
mod kernel;
mod os;
mod peers;
mod plan;
mod probe;
mod userspace;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use boringtun::x25519::{PublicKey, StaticSecret};
use ipnet::IpNet;
use netlink_packet_route::link::InfoKind;
use rustix::io::Errno;
use tokio::sync::watch;
use tokio::time::Instant;

use self::helper::HelperClient;
pub use self::helper::{WIREGUARD_HELPER, serve_wireguard, wireguard_main};
use self::peers::PeerCache;
pub use self::peers::{EncryptedPeer, EncryptionMode, Keyring, MeshTunnel, Peer};
pub(crate) use self::plan::DesiredPeer;
use self::plan::{ObservedPeer, Tracker};
pub(crate) use self::probe::Probes;
use self::probe::{Facts, Targets};
use self::userspace::{SEGMENTS_MAX, Tun};
use crate::blocking::blocking;
use crate::error::Error;
use crate::kernel::{Kernel, Link};
use crate::options::Encryption;
use crate::overlay::{self, WireGuardPlan};
use crate::settings::Settings;

/// Name of the WireGuard interface.
pub const INTERFACE: &str = "engenho-wg";
/// Persistent keepalive interval, in seconds.
const KEEPALIVE_S: u16 = 25;
/// The interval across NAT. Once a router has forgotten the mapping, its member is unreachable until the next keepalive.
const NAT_KEEPALIVE_S: u16 = 5;
/// A peer counts as connected for this long after a handshake: a session's 180 s, and the keepalive that renews it.
const CONNECTED_S: u64 = 210;

/// An X25519 key.
pub(crate) type Key = [u8; 32];

/// The WireGuard device of this node. It keeps working when this is dropped.
pub(crate) struct WireGuard {
    port: u16,
    helper: HelperClient,
    peer_cache: PeerCache,
    tracker: Tracker,
    started: Instant,
    target: Option<Target>,
    problems: Vec<String>,
    probes: Arc<Probes>,
    /// The peers that were connected through their [`MeshTunnel`] at the last check.
    pub tunnelled: watch::Sender<BTreeSet<String>>,
}

/// The outcome of [`WireGuard::apply`].
#[derive(Default)]
pub(crate) struct Applied {
    /// The interface's index, if there is one.
    pub index: Option<u32>,
    /// The reason that the node has peers, but no interface.
    pub failure: Option<String>,
    pub problems: Vec<String>,
}

/// The desired state of the device.
struct Target {
    is_in_kernel: bool,
    private_key: Key,
    mtu: u32,
    peers: BTreeMap<Key, DesiredPeer>,
}

impl Target {
    fn to_probe(&self, observed: &[ObservedPeer]) -> Targets {
        let observed = BTreeMap::from_iter(observed.iter().map(|peer| (peer.key, peer)));
        let peers = self.peers.iter().map(|(key, peer)| {
            let seen = observed.get(key);
            let facts = Facts {
                announced: peer.endpoints.clone(),
                tunnel: peer.tunnel.map(|tunnel| tunnel.endpoint),
                current: seen.and_then(|seen| seen.endpoint),
                is_connected: seen.is_some_and(|seen| seen.is_connected),
                is_alive: peer.is_alive,
            };
            (*key, (peer.ranges.clone(), facts))
        });
        Targets {
            private_key: self.private_key,
            mtu: u16::try_from(self.mtu).unwrap_or(u16::MAX),
            peers: peers.collect(),
        }
    }
}

impl WireGuard {
    pub(crate) fn new(encryption: &Encryption, dir: &Path, probes: Arc<Probes>) -> Self {
        Self {
            port: encryption.port,
            helper: HelperClient::new(dir, encryption.helper.clone()),
            peer_cache: PeerCache::load(dir),
            tracker: Tracker::default(),
            started: Instant::now(),
            target: None,
            problems: Vec::new(),
            probes,
            tunnelled: watch::Sender::default(),
        }
    }

    /// Returns `peers` with each [`Peer::Unknown`] replaced by its last known state, and stores the result.
    pub(crate) fn resolve(&mut self, keyring: &Keyring) -> Result<BTreeMap<String, Peer>, Error> {
        self.peer_cache.resolve(&keyring.peers, keyring.mode)
    }

    /// Stops looking after the device, before it is [removed](remove) from `dir`.
    pub(crate) fn release(&mut self, dir: &Path) {
        self.target = None;
        self.tracker = Tracker::default();
        self.peer_cache = PeerCache::empty(dir);
        self.probes.targets.send_replace(Targets::default());
        self.tunnelled.send_replace(BTreeSet::new());
    }

    /// Drops the traffic of `protected`, except that of `own`, unless an interface exists and so has its rules.
    pub(crate) async fn confine(
        &mut self,
        kernel: &Kernel,
        keyring: &Keyring,
        protected: BTreeSet<IpNet>,
        own: BTreeSet<IpNet>,
    ) -> Result<(), Error> {
        if kernel.link(INTERFACE).await?.is_some() {
            return Ok(());
        }
        // Its file shows that there are rules to remove.
        self.resolve(keyring)?;
        let port = self.port;
        blocking(move || Ok(guard::apply(None, port, &protected, &own)?)).await
    }

    /// Sets up the device. A node that has never had a peer needs no device.
    pub(crate) async fn apply(
        &mut self,
        kernel: &Kernel,
        private_key: Key,
        settings: &Settings,
        plan: &WireGuardPlan,
    ) -> Applied {
        let is_needed = !plan.peers.is_empty() || !matches!(kernel.link(INTERFACE).await, Ok(None));
        let prepared = match is_needed {
            true => prepare(kernel, settings).await.map(Some),
            false => Ok(None),
        };
        let failure = prepared.as_ref().err().map(cannot_encrypt);
        let link = prepared.ok().flatten();
        let target = link.as_ref().map(|link| Target {
            is_in_kernel: link.kind == Some(InfoKind::Wireguard),
            private_key,
            mtu: settings.mtu,
            peers: plan.peers.clone(),
        });
        if let (None, Some(target)) = (&self.target, &target) {
            let implementation = if target.is_in_kernel { "kernel" } else { "boringtun" };
            tracing::info!(implementation, port = self.port, "the pod network uses WireGuard");
        }
        self.target = target;
        self.check().await;
        Applied {
            index: link.map(|link| link.index),
            failure,
            problems: self.problems.clone(),
        }
    }

    /// Returns whether there is a device, whose peers need [`Self::check`].
    pub(crate) fn is_active(&self) -> bool {
        self.target.is_some()
    }

    /// Restarts a helper that has died, and moves peers to endpoints that work. Returns whether the problems
    /// changed.
    pub(crate) async fn check(&mut self) -> bool {
        let problems = match self.reconcile().await {
            Ok(problems) => problems,
            Err(error) => vec![format!("failed to configure WireGuard: {error}")],
        };
        std::mem::replace(&mut self.problems, problems) != self.problems
    }

    async fn reconcile(&mut self) -> Result<Vec<String>, Error> {
        let Some(target) = &self.target else {
            return Ok(Vec::new());
        };
        let (device, former) = match target.is_in_kernel {
            true => (kernel::read().await?, Vec::new()),
            false => self.helper.read().await?,
        };
        let connected = device.peers.iter().filter(|peer| peer.is_connected);
        let in_tunnel = connected.filter(|peer| peer.endpoint.is_some_and(plan::is_tunnel));
        let names = BTreeSet::from_iter(in_tunnel.filter_map(|peer| Some(target.peers.get(&peer.key)?.name.clone())));
        if *self.tunnelled.borrow() != names {
            self.tunnelled.send_replace(names);
        }
        self.probes.targets.send_replace(target.to_probe(&device.peers));
        let now = self.started.elapsed();
        if !former.is_empty() {
            // Lets the tracker learn the former helper's endpoints. The update is discarded.
            self.tracker.step(&target.peers, &BTreeMap::new(), &former, now);
        }
        let chosen = self.probes.chosen.borrow().clone();
        let update = self.tracker.step(&target.peers, &chosen, &device.peers, now);
        let public_key = PublicKey::from(&StaticSecret::from(target.private_key)).to_bytes();
        if !update.is_empty() || (device.public_key, device.port) != (Some(public_key), self.port) {
            match target.is_in_kernel {
                true => kernel::write(target.private_key, self.port, update).await?,
                false => self.helper.write(target.private_key, self.port, update).await?,
            }
        }
        let silent = self.tracker.silent(&target.peers, now);
        let problem = (!silent.is_empty()).then(|| {
            let (names, port) = (overlay::listed(&silent), self.port);
            format!("no WireGuard handshake with {names}: open UDP port {port} between members")
        });
        Ok(problem.into_iter().collect())
    }
}

/// Creates the interface unless it exists, and gives it the node's gateway addresses.
async fn prepare(kernel: &Kernel, settings: &Settings) -> Result<Link, Error> {
    let link = ensure_link(kernel, settings.mtu).await?;
    let gateways = overlay::gateways(&settings.ranges);
    kernel.set_addresses(&link, &gateways, |_| false).await?;
    Ok(link)
}

/// Brings up the kernel's WireGuard interface, or a TUN device if the kernel has none. An existing interface keeps its
/// type.
async fn ensure_link(kernel: &Kernel, mtu: u32) -> Result<Link, Error> {
    if kernel.link(INTERFACE).await?.is_none() {
        match kernel.add_wireguard(INTERFACE).await {
            Err(error) if error.errno() == Some(Errno::OPNOTSUPP) => Tun::create(INTERFACE).map_err(no_tun)?,
            added => added?,
        }
    }
    match kernel.link(INTERFACE).await? {
        Some(link) if matches!(link.kind, Some(InfoKind::Wireguard | InfoKind::Tun)) => {
            if link.kind == Some(InfoKind::Tun) {
                kernel.limit_segments(&link, SEGMENTS_MAX).await?;
            }
            kernel.ensure_settings(link, None, Some(mtu)).await
        }
        _ => Err(Error::invalid(
            "interface",
            INTERFACE,
            "it is neither a WireGuard nor a TUN device; remove it",
        )),
    }
}

/// Tests whether the host can have an interface of either kind. `kernel` must be a socket in a scratch namespace.
pub(crate) async fn probe(kernel: &Kernel) -> Result<(), Error> {
    match kernel.add_wireguard(INTERFACE).await {
        Err(error) if error.errno() == Some(Errno::OPNOTSUPP) => {
            crate::kernel::scratch(|| Tun::create(INTERFACE).map_err(no_tun)).await?
        }
        added => added,
    }
}

/// Describes the failure to get an interface, with the ways out.
pub(crate) fn cannot_encrypt(error: &Error) -> String {
    format!(
        "pod traffic to other members cannot be encrypted: {error}; load the kernel module `wireguard`, provide \
         /dev/net/tun, or run `engenho config set pod-encryption off`"
    )
}

fn no_tun(error: std::io::Error) -> Error {
    Error::kernel("use /dev/net/tun on a kernel without WireGuard", error)
}

/// Returns whether encryption has been on since the host started, and [`remove`] has not run since.
pub(crate) fn is_installed(dir: &Path) -> bool {
    PeerCache::path(dir).exists()
}

/// Removes the interface, the helper process, the rules and the files.
pub(crate) async fn remove(kernel: &Kernel, dir: &Path) -> Result<(), Error> {
    let stopped = HelperClient::new(dir, PathBuf::new()).stop().await;
    let deleted = kernel.delete_link(INTERFACE).await;
    let unguarded = blocking(|| Ok(guard::remove()?)).await;
    stopped.and(deleted).and(unguarded)?;
    crate::files::remove(&PeerCache::path(dir))
}
