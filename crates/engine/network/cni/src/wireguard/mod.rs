//! WireGuard between nodes: one interface, with a peer for each member that has encryption on.
//!
//! | part | file |
//! |---|---|
//! | encryption state of each member, and its cache on disk | `peers.rs` |
//! | changes to the device's peers; choice of endpoints | `plan.rs` |
//! | the kernel's implementation | `kernel.rs` |
//! | boringtun on a TUN device, and the process that runs it | `userspace/`, `helper.rs` |
//! | nftables rules against clear text | `guard.rs` |

pub(crate) mod guard;
mod helper;
mod kernel;
mod os;
mod peers;
mod plan;
mod userspace;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use boringtun::x25519::{PublicKey, StaticSecret};
use netlink_packet_route::link::InfoKind;
use rustix::io::Errno;
use tokio::sync::watch;
use tokio::time::Instant;

use self::helper::HelperClient;
pub use self::helper::{WIREGUARD_HELPER, serve_wireguard, wireguard_main};
use self::peers::PeerCache;
pub use self::peers::{EncryptedPeer, Keyring, MeshTunnel, Peer};
pub(crate) use self::plan::DesiredPeer;
use self::plan::Tracker;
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
    /// True if a peer was connected through its [`MeshTunnel`] at the last check.
    pub uses_tunnels: watch::Sender<bool>,
}

/// The desired state of the device.
struct Target {
    is_in_kernel: bool,
    private_key: Key,
    peers: BTreeMap<Key, DesiredPeer>,
}

impl WireGuard {
    pub fn new(encryption: &Encryption, dir: &Path) -> Self {
        Self {
            port: encryption.port,
            helper: HelperClient::new(dir, encryption.helper.clone()),
            peer_cache: PeerCache::load(dir),
            tracker: Tracker::default(),
            started: Instant::now(),
            target: None,
            problems: Vec::new(),
            uses_tunnels: watch::Sender::default(),
        }
    }

    /// Returns `peers` with each [`Peer::Unknown`] replaced by its last known state, and stores the result.
    pub fn resolve(&mut self, peers: &BTreeMap<String, Peer>) -> Result<BTreeMap<String, Peer>, Error> {
        self.peer_cache.resolve(peers)
    }

    /// Sets up the device and the rules. Returns the interface's index, unless it could not be created, and the
    /// problems.
    pub async fn apply(
        &mut self,
        kernel: &Kernel,
        private_key: Key,
        settings: &Settings,
        plan: &WireGuardPlan,
    ) -> (Option<u32>, Vec<String>) {
        let mut problems = Vec::new();
        let link = match prepare(kernel, settings).await {
            Ok(link) => Some(link),
            Err(error) => {
                problems.push(format!(
                    "pods on members with encryption are unreachable: failed to create the WireGuard interface: {error}"
                ));
                None
            }
        };
        let target = link.as_ref().map(|link| Target {
            is_in_kernel: link.kind == Some(InfoKind::Wireguard),
            private_key,
            peers: plan.peers.clone(),
        });
        if let (None, Some(target)) = (&self.target, &target) {
            let implementation = if target.is_in_kernel { "kernel" } else { "boringtun" };
            tracing::info!(implementation, port = self.port, "the pod network uses WireGuard");
        }
        self.target = target;
        self.check().await;
        problems.extend(self.problems.iter().cloned());

        let index = link.map(|link| link.index);
        let (port, protected, clear) = (self.port, plan.protected.clone(), plan.clear.clone());
        if let Err(error) = blocking(move || Ok(guard::apply(index, port, &protected, &clear)?)).await {
            problems.push(format!("failed to block unencrypted pod traffic: {error}"));
        }
        (index, problems)
    }

    /// Restarts a helper that has died, and tries other endpoints of silent peers. Returns whether the problems
    /// changed.
    pub async fn check(&mut self) -> bool {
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
        let is_used = connected.filter_map(|peer| peer.endpoint).any(plan::is_tunnel);
        self.uses_tunnels
            .send_if_modified(|was_used| std::mem::replace(was_used, is_used) != is_used);
        let now = self.started.elapsed();
        if !former.is_empty() {
            // Lets the tracker learn the former helper's endpoints. The update is discarded.
            self.tracker.step(&target.peers, &former, now);
        }
        let update = self.tracker.step(&target.peers, &device.peers, now);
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
