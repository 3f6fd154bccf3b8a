//! Pod network of one node: attaches pods, and reconciles routes and nftables rules with the cluster's Nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engenho_client::{Client, Watch, WatchEvent};
use engenho_nft::Monitor;
use foundation::{Backoff, tick};
use futures_util::future::{BoxFuture, OptionFuture};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::attachment::{AttachResult, Attachment};
use crate::bandwidth::Bandwidth;
use crate::blocking::blocking;
use crate::error::Error;
use crate::external::ExternalPlugins;
use crate::files;
use crate::ipam::{self, AddressClaims};
use crate::kernel::{InterfaceAddress, Kernel, Link, NetlinkMonitor, sysctl};
use crate::masquerade::Bridge;
use crate::names;
use crate::options::{CNI_CHAINED, Options};
use crate::overlay::{self, NodeCache, NodeInfo, Plan, PodRoutes};
use crate::pods::Pods;
use crate::settings::Settings;
use crate::wireguard::{self, Applied, EncryptionMode, Keyring, MeshTunnel, Probes, WireGuard};
use crate::{doctor, firewall, loopback, managers, masquerade, plugin, requirements};

/// Name of a pod's interface, by Kubernetes convention.
pub(crate) const POD_INTERFACE: &str = "eth0";
/// Debounce delay, so that a burst of changes causes one sync.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// The same for Nodes until the network is set up, because no pod starts before that.
const FIRST_DEBOUNCE: Duration = Duration::from_millis(10);
/// Interval between full resyncs.
const RESYNC: Duration = Duration::from_secs(60);
/// Interval between checks of the external CNI configuration.
const CNI_CONFIG_POLL: Duration = Duration::from_secs(5);
/// Interval between checks while there are WireGuard peers, or no Nodes.
const BUSY_CHECK: Duration = Duration::from_secs(2);
/// The same otherwise. It only finds changes of `br_netfilter`'s sysctls, of which the kernel does not notify.
const IDLE_CHECK: Duration = Duration::from_secs(10);
/// Time after which a host that has no Nodes yet uses the settings from before its boot, even if no request has failed.
const RECALL_AFTER: Duration = Duration::from_secs(10);
/// Backoff after a failed sync.
const SYNC_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));

/// Readiness and problems of the pod network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// Reason why the node cannot run pods yet. `None` if the network is ready.
    pub waiting: Option<String>,
    /// Problems that do not prevent attaching pods, such as unreachable nodes.
    pub problems: Vec<String>,
}

/// The pod network of a node. Clones share their state.
#[derive(Clone)]
pub struct Network {
    inner: Arc<Inner>,
}

struct Inner {
    options: Options,
    /// Addresses from [`Network::bind_service_addresses`].
    services: watch::Sender<Vec<IpAddr>>,
    /// Addresses from [`Network::set_member_addresses`].
    members: watch::Sender<BTreeSet<IpAddr>>,
    /// Keys from [`Network::set_keyring`].
    keyring: watch::Sender<Option<Keyring>>,
    /// Tunnels from [`Network::set_mesh_tunnels`].
    tunnels: watch::Sender<BTreeMap<String, MeshTunnel>>,
    routes: watch::Sender<Option<Arc<PodRoutes>>>,
    wireguard: Option<tokio::sync::Mutex<WireGuard>>,
    probes: Arc<Probes>,
    pods: Pods,
    /// Plugins that replace the built-in network.
    plugins: Option<ExternalPlugins>,
    /// Plugins through which pods are attached to the built-in network.
    chain: Option<ExternalPlugins>,
    before: sysctl::SavedSysctls,
    loopback: loopback::Loopback,
    /// Index of the bridge that was last configured for `br_netfilter`, and whether bridged packets were filtered then.
    filtering: tokio::sync::Mutex<Option<(u32, bool)>>,
    settings: watch::Sender<Option<Settings>>,
    /// See [`Network::is_provisional`].
    is_provisional: AtomicBool,
    status: watch::Sender<Status>,
}

impl Network {
    /// Opens this node's pod network. Pods can be attached at once if a pod CIDR was saved by an earlier run, otherwise
    /// after [`Network::run_until`] has received one.
    ///
    /// # Errors
    /// An option is invalid, or the state directory cannot be used.
    pub fn open(options: Options) -> Result<Self, Error> {
        Self::with_chain(options, None)
    }

    /// Opens the built-in network, and attaches pods through the first CNI configuration in [`Options::install`], as an
    /// external runtime does. Plugins such as Multus can then wrap or extend engenho's own.
    ///
    /// # Errors
    /// As [`Network::open`], and if `install` is not set or `foreign` is.
    pub fn open_chained(options: Options) -> Result<Self, Error> {
        let Some(chain) = ExternalPlugins::installed(&options) else {
            let why = "requires the built-in pod network and its CNI plugin";
            return Err(Error::invalid("CNI setting", CNI_CHAINED, why));
        };
        Self::with_chain(options, Some(chain))
    }

    fn with_chain(options: Options, chain: Option<ExternalPlugins>) -> Result<Self, Error> {
        options.validate()?;
        files::private_dir(&options.state_dir)?;
        files::remove_leftovers(&options.state_dir)?;
        let dir = options.state_dir.as_path();
        let plugins = options
            .foreign
            .as_ref()
            .map(|foreign| ExternalPlugins::new(foreign, dir));
        // If the bridge was renamed, pods must wait for new settings.
        let settings = match plugins {
            Some(_) => None,
            None => Settings::load(dir)?.filter(|settings| settings.bridge == options.bridge),
        };
        let waiting = match &settings {
            Some(_) => None,
            None => Some("waiting for the node's pod CIDR".to_owned()),
        };
        let status = Status {
            waiting,
            problems: Vec::new(),
        };
        let pods = Pods::new(dir);
        pods.remove_earlier_boots()?;
        let before = sysctl::SavedSysctls::new(dir);
        before.restore_bridges()?;
        let probes = Arc::new(Probes::default());
        let wireguard = options
            .encryption
            .as_ref()
            .map(|encryption| WireGuard::new(encryption, dir, Arc::clone(&probes)).into());
        let inner = Inner {
            keyring: watch::Sender::default(),
            tunnels: watch::Sender::default(),
            routes: watch::Sender::default(),
            wireguard,
            probes,
            pods,
            before,
            loopback: loopback::Loopback::default(),
            filtering: tokio::sync::Mutex::default(),
            plugins,
            chain,
            services: watch::Sender::new(Vec::new()),
            members: watch::Sender::default(),
            settings: watch::Sender::new(settings),
            is_provisional: AtomicBool::new(Settings::provisional_mark(&options.state_dir).exists()),
            status: watch::Sender::new(status),
            options,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Tells systemd-networkd and NetworkManager to ignore this network's interfaces. Call it before any is created.
    pub fn mark_unmanaged(&self) -> BoxFuture<'_, ()> {
        let patterns = managers::patterns(&self.inner.options);
        Box::pin(async move { managers::exclude(managers::OF_PODS, &patterns).await })
    }

    /// Subscribes to the network's status.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.inner.status.subscribe()
    }

    /// Subscribes to the routes to other nodes' pods. They are `None` before the first sync, and with external plugins.
    pub fn routes(&self) -> watch::Receiver<Option<Arc<PodRoutes>>> {
        self.inner.routes.subscribe()
    }

    /// Attaches a pod to the network. Rolls back on failure.
    ///
    /// # Errors
    /// [`Error::NotReady`] while the node has no pod CIDR, or any kernel error.
    pub fn attach<'a>(&'a self, pod: &'a Attachment) -> BoxFuture<'a, Result<AttachResult, Error>> {
        Box::pin(async move {
            if let Some(plugins) = &self.inner.plugins {
                return plugins.attach(pod).await;
            }
            let settings = self.inner.settings.borrow().clone();
            let Some(settings) = settings else {
                let waiting = self.inner.status.borrow().waiting.clone();
                return Err(Error::NotReady(waiting.unwrap_or_default()));
            };
            if let Some(chain) = &self.inner.chain {
                return chain.attach(pod).await;
            }
            let bandwidth = Bandwidth::of_annotations(&pod.annotations)?;
            let given = self.inner.pods.attach(&settings, pod, bandwidth).await?;
            Ok(AttachResult {
                addresses: given.addresses.into_iter().map(|(address, _)| address).collect(),
            })
        })
    }

    /// Returns whether the built-in IPAM has no state of this boot. Until [`Network::set_claims`], it would give out IPs
    /// that other pods had before.
    pub fn needs_claims(&self) -> bool {
        self.inner.plugins.is_none() && !ipam::Store::new(&self.inner.options.state_dir).exists()
    }

    /// Returns true while the network has the pod CIDRs from before the boot, which the API has not confirmed. Another
    /// node may have them by now, so only static pods should be attached.
    pub fn is_provisional(&self) -> bool {
        self.inner.is_provisional.load(Ordering::Relaxed)
    }

    /// Replaces the claims that the built-in IPAM respects, also as a CNI plugin.
    ///
    /// # Errors
    /// The lease file cannot be written.
    pub async fn set_claims(&self, claims: AddressClaims) -> Result<(), Error> {
        if self.inner.plugins.is_some() {
            return Ok(());
        }
        let leases = ipam::Store::new(&self.inner.options.state_dir);
        blocking(move || leases.set_claims(claims)).await
    }

    /// Detaches a sandbox from the network. Succeeds if it is not attached, or only partly. `netns` is used only by
    /// external CNI plugins, and need not exist any more.
    ///
    /// # Errors
    /// Teardown is incomplete. Calling again resumes it.
    pub fn detach<'a>(&'a self, id: &'a str, netns: Option<&'a Path>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            // A pod from before chaining was turned on is unknown to the chain.
            if let Some(chain) = self.inner.chain.as_ref().filter(|chain| chain.has_attached(id)) {
                chain.detach(id, netns).await?;
            }
            match &self.inner.plugins {
                Some(plugins) => plugins.detach(id, netns).await,
                None => self.inner.pods.detach_all(id, POD_INTERFACE).await,
            }
        })
    }

    /// Detaches every sandbox that is not in `ids`. Call it after startup with all existing sandboxes, while no pod is
    /// being attached.
    ///
    /// # Errors
    /// Teardown of one of the sandboxes is incomplete.
    pub async fn retain(&self, ids: &[String]) -> Result<(), Error> {
        if let Some(plugins) = &self.inner.plugins {
            return plugins.retain(ids).await;
        }
        let attachments: Vec<_> = ids.iter().map(|id| (id.clone(), POD_INTERFACE.to_owned())).collect();
        let chained = match &self.inner.chain {
            Some(chain) => chain.detach_others(ids).await,
            None => Ok(()),
        };
        chained.and(self.inner.pods.retain(&attachments).await)
    }

    /// Sets the additional host addresses for node-local services such as cluster DNS. Only the host and its pods can
    /// reach them. An empty list removes their interface. [`Network::run_until`] restores addresses that another program
    /// removes.
    ///
    /// # Errors
    /// The interface or an address cannot be configured.
    pub fn bind_service_addresses<'a>(&'a self, addresses: &'a [IpAddr]) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.inner.services.send_replace(addresses.to_vec());
            self.set_service_addresses(addresses).await
        })
    }

    /// Sets the addresses from which the overlay accepts packets, in addition to those of Nodes. A member with several
    /// interfaces, or behind NAT, sends from an address other than its Node's.
    pub fn set_member_addresses(&self, addresses: BTreeSet<IpAddr>) {
        if *self.inner.members.borrow() != addresses {
            self.inner.members.send_replace(addresses);
        }
    }

    /// Sets the encryption mode, the WireGuard private key, and the encryption state of the other members.
    pub fn set_keyring(&self, keyring: Keyring) {
        if self.inner.keyring.borrow().as_ref() != Some(&keyring) {
            self.inner.keyring.send_replace(Some(keyring));
        }
    }

    /// Sets WireGuard's fallback for members that no direct path reaches, by Node name. Unencrypted traffic never takes it.
    pub fn set_mesh_tunnels(&self, tunnels: BTreeMap<String, MeshTunnel>) {
        if *self.inner.tunnels.borrow() != tunnels {
            self.inner.tunnels.send_replace(tunnels);
        }
    }

    /// Sets the pod CIDRs to which packets are being lost. WireGuard then looks for a path that works.
    pub fn set_suspects(&self, suspects: BTreeSet<IpNet>) {
        self.inner.probes.suspects.send_replace(suspects);
    }

    /// Watches the Nodes that WireGuard reaches through the mesh. The channel is closed if it cannot be used.
    pub async fn tunnelled_nodes(&self) -> watch::Receiver<BTreeSet<String>> {
        match &self.inner.wireguard {
            Some(wireguard) => wireguard.lock().await.tunnelled.subscribe(),
            None => watch::channel(BTreeSet::new()).1,
        }
    }

    /// If the keyring requires encryption, drops traffic to other nodes' pods until the first sync. Call it before
    /// anything sends there: after a boot, such packets would take the default route.
    ///
    /// # Errors
    /// The rules cannot be installed.
    pub fn confine(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let inner = &self.inner;
            let keyring = inner.keyring.borrow().clone();
            let keyring = keyring.filter(|keyring| keyring.mode == EncryptionMode::Required);
            let (Some(wireguard), Some(keyring)) = (&inner.wireguard, keyring) else {
                return Ok(());
            };
            let kernel = Kernel::open()?;
            let machine = kernel.machine(&inner.options.interfaces()).await?;
            let protected = overlay::blockable(&inner.options, &machine);
            let own = BTreeSet::from_iter(inner.settings.borrow().iter().flat_map(|it| &it.ranges).copied());
            wireguard.lock().await.confine(&kernel, &keyring, protected, own).await
        })
    }

    /// Returns the reason that turning encryption on would break this node's pod traffic, with the ways out.
    pub fn encryption_obstacle(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(doctor::encryption_obstacle(&self.inner.options))
    }

    async fn set_service_addresses(&self, addresses: &[IpAddr]) -> Result<(), Error> {
        let (kernel, [name, other]) = (Kernel::open()?, self.inner.options.service_interfaces());
        if addresses.is_empty() {
            kernel.delete_link(other).await?;
            return kernel.delete_link(name).await;
        }
        // Use a bridge without ports: some kernels lack `dummy` interfaces, and pods need bridge support anyway.
        let link = kernel.ensure_bridge(name, names::port_mac(name), None).await?;
        let placed = |address: &IpAddr| InterfaceAddress {
            address: IpNet::from(*address),
            as_source: false,
        };
        let placed: Vec<InterfaceAddress> = addresses.iter().map(placed).collect();
        kernel.set_addresses(&link, &placed, |_| false).await?;
        kernel.delete_link(other).await
    }

    /// Watches Nodes and the host's interfaces, and reconciles routes, addresses and sysctls until `cancel` fires.
    /// Kernel state is left in place, except the VXLAN interface's `route_localnet`.
    ///
    /// The client must be allowed to list and watch all Nodes, like the role `system:node-proxier`. A kubelet's client
    /// sees only its own Node.
    pub fn run_until(&self, client: Client, cancel: CancellationToken) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let run = async {
                match &self.inner.plugins {
                    Some(plugins) => self.follow_plugins(plugins).await,
                    None => {
                        tokio::join!(self.follow_nodes(client), self.probe_endpoints());
                    }
                }
            };
            cancel.run_until_cancelled(Box::pin(run)).await;
        })
    }

    async fn probe_endpoints(&self) {
        if let Some(encryption) = &self.inner.options.encryption {
            self.inner.probes.run(encryption.port).await;
        }
    }

    /// Polls the readiness of the external CNI plugins.
    async fn follow_plugins(&self, plugins: &ExternalPlugins) {
        loop {
            let waiting = plugins.ready().await.err().map(|error| error.to_string());
            let mut problems = self.restore_service_addresses().await;
            problems.extend(self.remove_encryption().await);
            let dns = self.inner.options.dns;
            if let Err(error) = blocking(move || Ok(masquerade::apply_dns(dns)?)).await {
                problems.push(format!(
                    "failed to install the DNS redirect, so pods cannot reach cluster DNS: {error}"
                ));
            }
            self.publish(Status { waiting, problems });
            tokio::time::sleep(CNI_CONFIG_POLL).await;
        }
    }

    /// Removes WireGuard state left over from when encryption was on. Returns the problem if that fails.
    async fn remove_encryption(&self) -> Option<String> {
        let dir = &self.inner.options.state_dir;
        if !wireguard::is_installed(dir) {
            return None;
        }
        if let Some(wireguard) = &self.inner.wireguard {
            wireguard.lock().await.release(dir);
        }
        let removed = async { wireguard::remove(&Kernel::open()?, dir).await };
        Some(format!("failed to turn encryption off: {}", removed.await.err()?))
    }

    /// Restores the node-local service addresses if they are missing. Returns the problems.
    async fn restore_service_addresses(&self) -> Vec<String> {
        let addresses = self.inner.services.borrow().clone();
        if addresses.is_empty() {
            return Vec::new();
        }
        let placed = self.set_service_addresses(&addresses).await;
        placed.err().iter().map(ToString::to_string).collect()
    }

    /// Restores the bridge and sysctls from the saved settings. After a reboot the API server may be unavailable for a
    /// long time.
    async fn resume(&self) -> Result<(), Error> {
        let settings = self.inner.settings.borrow().clone();
        let Some(settings) = settings else {
            return Ok(());
        };
        let kernel = Kernel::open()?;
        let bridge = self.inner.pods.repair(&kernel, &settings).await?;
        self.adapt_bridge(&kernel, &bridge).await?;
        let mut problems = self
            .set_sysctls(requirements::of_pods(&self.inner.options, &settings.ranges))
            .await?;
        problems.extend(self.guard_sources().await);
        problems.extend(self.route_loopback(&kernel).await?);
        self.publish(Status {
            waiting: None,
            problems,
        });
        Ok(())
    }

    /// Installs or repairs source address validation. Returns the problem if that fails.
    async fn guard_sources(&self) -> Option<String> {
        let error = self.inner.pods.guard_sources().await.err()?;
        Some(format!(
            "failed to install source address validation, so pods can spoof addresses: {error}; check that the kernel \
             has CONFIG_NF_TABLES_BRIDGE"
        ))
    }

    /// Lets connections from 127.0.0.1 reach pods. Returns the problems.
    async fn route_loopback(&self, kernel: &Kernel) -> Result<Vec<String>, Error> {
        let (links, inner) = (kernel.links().await?, Arc::clone(&self.inner));
        blocking(move || inner.loopback.apply(&inner.options, &links, &inner.before)).await
    }

    async fn adapt_bridge(&self, kernel: &Kernel, bridge: &Link) -> Result<(), Error> {
        let (mut adapted, is_filtered) = (self.inner.filtering.lock().await, sysctl::are_bridges_filtered());
        if *adapted != Some((bridge.index, is_filtered)) {
            kernel.set_filtering(bridge, is_filtered).await?;
            *adapted = Some((bridge.index, is_filtered));
        }
        Ok(())
    }

    async fn follow_nodes(&self, client: Client) {
        let _overlay = self.inner.loopback.open(&self.inner.options);
        if let Err(error) = self.resume().await {
            self.fail(&error);
        }
        let mut watch = client.all::<Node>().watch(Watch::all().paged());
        let mut changes = NetlinkMonitor::follow(&self.inner.options.interfaces());
        let (mut nodes, mut members) = (NodeCache::default(), self.inner.members.subscribe());
        let (mut keyring, mut tunnels) = (self.inner.keyring.subscribe(), self.inner.tunnels.subscribe());
        let mut chosen = self.inner.probes.chosen.subscribe();
        let (mut next, mut backoff) = (Instant::now() + RESYNC, SYNC_BACKOFF);
        let mut ruleset = Monitor::open()
            .inspect_err(|error| tracing::warn!(%error, "failed to subscribe to nftables changes; relying on resyncs"))
            .ok();
        let mut check_at = Instant::now();
        let mut was_filtered = None;
        let mut recall_at = Instant::now() + RECALL_AFTER;
        loop {
            tokio::select! {
                event = watch.next() => match event {
                    WatchEvent::Failed(error) => {
                        tracing::debug!(%error, "failed to watch Nodes");
                        if nodes.all().is_none() {
                            recall_at = Instant::now();
                            self.fail(&Error::NotReady(format!("failed to watch Nodes: {error}")));
                        }
                    }
                    event => {
                        if nodes.take(event) {
                            let is_awaited = self.inner.options.foreign.is_none() && self.inner.settings.borrow().is_none();
                            next = next.min(Instant::now() + if is_awaited { FIRST_DEBOUNCE } else { DEBOUNCE });
                        }
                    }
                },
                () = tokio::time::sleep_until(check_at) => {
                    if nodes.all().is_none() && recall_at <= Instant::now() && let Err(error) = self.recall().await {
                        self.fail(&error);
                    }
                    let is_filtered = Some(sysctl::are_bridges_filtered());
                    let has_news = self.check_wireguard().await;
                    if std::mem::replace(&mut was_filtered, is_filtered) != is_filtered || has_news {
                        next = next.min(Instant::now() + DEBOUNCE);
                    }
                    check_at = self.next_check(&nodes).await;
                }
                Some(()) = OptionFuture::from(ruleset.as_mut().map(Monitor::changed)) => next = Instant::now(),
                _ = chosen.changed() => {
                    if self.check_wireguard().await {
                        next = next.min(Instant::now() + DEBOUNCE);
                    }
                }
                _ = members.changed() => next = next.min(Instant::now() + DEBOUNCE),
                _ = keyring.changed() => next = next.min(Instant::now() + DEBOUNCE),
                _ = tunnels.changed() => next = next.min(Instant::now() + DEBOUNCE),
                () = changes.next() => next = next.min(Instant::now() + DEBOUNCE),
                () = tokio::time::sleep_until(next) => {
                    let pause = match self.sync(&nodes).await {
                        Ok(()) => {
                            backoff.reset();
                            RESYNC
                        }
                        Err(error) => {
                            self.fail(&error);
                            backoff.next_delay()
                        }
                    };
                    next = Instant::now() + pause;
                    check_at = check_at.min(self.next_check(&nodes).await);
                }
            }
        }
    }

    /// Sets up the local network from the settings of the last boot, if there are no others.
    async fn recall(&self) -> Result<(), Error> {
        let inner = &self.inner;
        if inner.settings.borrow().is_some() {
            return Ok(());
        }
        let options = inner.options.clone();
        let Some(settings) = blocking(move || Ok(Settings::recall(&options))).await? else {
            return Ok(());
        };
        files::replace(&Settings::provisional_mark(&inner.options.state_dir), b"")?;
        inner.is_provisional.store(true, Ordering::Relaxed);
        let own = BTreeSet::from_iter(settings.ranges.iter().copied());
        let kernel = Kernel::open()?;
        let options = inner.options.without_encryption();
        let mut problems = self.sync_local_network(&options, &settings, &own, &kernel).await?;
        // Now with an exception for this node's pods.
        problems.extend(self.confine().await.err().map(|error| error.to_string()));
        self.publish(Status {
            waiting: None,
            problems,
        });
        Ok(())
    }

    async fn next_check(&self, nodes: &NodeCache) -> Instant {
        let is_encrypting = match &self.inner.wireguard {
            Some(wireguard) => wireguard.lock().await.is_active(),
            None => false,
        };
        let is_busy = is_encrypting || nodes.all().is_none();
        tick::next_at(if is_busy { BUSY_CHECK } else { IDLE_CHECK })
    }

    /// Returns whether WireGuard's problems have changed.
    async fn check_wireguard(&self) -> bool {
        match &self.inner.wireguard {
            Some(wireguard) => wireguard.lock().await.check().await,
            None => false,
        }
    }

    /// Reconciles the kernel's state with the Nodes and the host's interfaces.
    async fn sync(&self, nodes: &NodeCache) -> Result<(), Error> {
        let inner = &self.inner;
        let mut problems = self.restore_service_addresses().await;
        let kernel = Kernel::open()?;
        // A flushed loopback filter must not wait for the API server. Problems are reported by the call below.
        self.route_loopback(&kernel).await?;
        let Some(nodes) = nodes.all() else {
            return Ok(());
        };
        let machine = kernel.machine(&inner.options.interfaces()).await?;
        let keyring = inner.keyring.borrow().clone();
        let was_clear = inner.routes.borrow().is_some() && !wireguard::is_installed(&inner.options.state_dir);
        let peers = match (&inner.wireguard, &keyring) {
            (Some(wireguard), Some(keyring)) if keyring.mode != EncryptionMode::Off => {
                Some(wireguard.lock().await.resolve(keyring)?)
            }
            (Some(_), None) => return Ok(()),
            _ => None,
        };
        let options = match peers {
            Some(_) => inner.options.clone(),
            None => inner.options.without_encryption(),
        };
        let Some(mut plan) = overlay::plan(&options, nodes, &peers.unwrap_or_default(), &machine) else {
            // Keep a previously assigned pod CIDR, because the Node will be registered again.
            if inner.settings.borrow().is_none() {
                self.publish(Status {
                    waiting: Some(format!("Node {} has no pod CIDR (spec.podCIDRs)", inner.options.node)),
                    problems: Vec::new(),
                });
            }
            return Ok(());
        };
        // Set up encryption before any pod can send.
        let mut encrypted = Applied::default();
        if let (Some(wireguard), Some(keyring), Some(wanted)) = (&inner.wireguard, &keyring, &mut plan.encrypted) {
            for peer in wanted.peers.values_mut() {
                peer.tunnel = inner.tunnels.borrow().get(&peer.name).copied();
            }
            let mut wireguard = wireguard.lock().await;
            encrypted = wireguard
                .apply(&kernel, keyring.private_key, &plan.settings, wanted)
                .await;
            problems.append(&mut encrypted.problems);
        }
        // When encryption is turned on, pods lose their packets from the new rules until the new routes. The slow local
        // steps then come first, and the rules follow even if those fail.
        if !was_clear {
            problems.extend(self.guard_encryption(&plan, encrypted.index).await);
        }
        let local = self
            .sync_local_network(&options, &plan.settings, &plan.pods, &kernel)
            .await;
        if was_clear {
            problems.extend(self.guard_encryption(&plan, encrypted.index).await);
        }
        problems.extend(local?);
        files::remove(&Settings::provisional_mark(&inner.options.state_dir))?;
        inner.is_provisional.store(false, Ordering::Relaxed);
        let settings = plan.settings.clone();
        let all = inner.options.clone();
        if let Err(error) = blocking(move || settings.store_copy(&all)).await {
            problems.push(format!(
                "failed to save the pod CIDRs, so static pods need the API after a reboot: {error}"
            ));
        }
        let tunnel = inner.options.tunnel.as_ref().filter(|_| plan.needs_vxlan());
        let tunnel = tunnel.map(|tunnel| tunnel.interface.as_str());
        problems.extend(self.guard_overlay(&plan, nodes).await);
        let routed = overlay::apply(&kernel, &plan, tunnel, encrypted.index).await;
        inner.routes.send_replace(Some(Arc::new(PodRoutes::of(&plan, nodes))));
        problems.extend(self.route_loopback(&kernel).await?);
        routed?;
        problems.extend(managers::interfering_managers(&inner.options).await);
        if plan.encrypted.is_none() {
            problems.extend(self.remove_encryption().await);
        }
        for tunnel in tunnel.into_iter().chain(encrypted.index.map(|_| wireguard::INTERFACE)) {
            problems.extend(self.set_sysctls(requirements::of_tunnel(tunnel)).await?);
        }
        inner.pods.collect(&plan.settings).await?;
        problems.extend(plan.problems);
        problems.extend(encrypted.failure.clone());
        self.publish(Status {
            waiting: encrypted.failure,
            problems,
        });
        Ok(())
    }

    /// Confines pod traffic to the WireGuard interface `index`, if the plan encrypts. Returns the problem if that fails.
    async fn guard_encryption(&self, plan: &Plan, index: Option<u32>) -> Option<String> {
        let port = self.inner.options.encryption.as_ref()?.port;
        let encrypted = plan.encrypted.as_ref()?;
        let protected = encrypted.protected.clone();
        let clear = encrypted.clear.clone();
        let guard = move || Ok(wireguard::guard::apply(index, port, &protected, &clear)?);
        let error = blocking(guard).await.err()?;
        Some(format!("failed to block unencrypted pod traffic: {error}"))
    }

    /// Restricts the overlay to members. Returns the problem if that fails.
    async fn guard_overlay(&self, plan: &Plan, nodes: &BTreeMap<String, NodeInfo>) -> Option<String> {
        let mut members = self.inner.members.borrow().clone();
        members.extend(nodes.values().flat_map(|node| &node.addresses));
        let (tunnel, pods) = (plan.tunnel.clone(), plan.pods.clone());
        let guard = move || match tunnel {
            Some(tunnel) => Ok(overlay::guard::apply(&tunnel, &members, &pods)?),
            None => Ok(overlay::guard::remove()?),
        };
        let error = blocking(guard).await.err()?;
        Some(format!("failed to restrict the VXLAN overlay to members: {error}"))
    }

    /// Sets up the bridge, nftables rules and sysctls for local pods, then allows attaching. Returns the problems.
    async fn sync_local_network(
        &self,
        options: &Options,
        settings: &Settings,
        pods: &BTreeSet<IpNet>,
        kernel: &Kernel,
    ) -> Result<Vec<String>, Error> {
        let inner = &self.inner;
        let bridge = inner.pods.repair(kernel, settings).await?;
        self.adapt_bridge(kernel, &bridge).await?;
        let mut problems = Vec::from_iter(self.guard_sources().await);
        // For the first pod's host ports. `sync` repeats this once the overlay exists, and reports the problems.
        if inner.settings.borrow().is_none() {
            self.route_loopback(kernel).await?;
        }
        let (own, pods, dns) = (settings.ranges.clone(), pods.clone(), inner.options.dns);
        let (index, mac) = (bridge.index, settings.bridge_mac);
        if let Err(error) = blocking(move || Ok(masquerade::apply(Bridge { index, mac }, &own, &pods, dns)?)).await {
            problems.push(format!(
                "failed to install masquerade rules, so pods cannot reach DNS or external hosts: {error}"
            ));
        }
        // After the nftables rules, which load the conntrack module.
        let needs = requirements::of_pods(&inner.options, &settings.ranges);
        problems.extend(self.set_sysctls(needs).await?);
        if let Err(error) = inner.pods.restore_ports().await {
            problems.push(format!("failed to restore host ports: {error}"));
        }
        for range in &inner.options.service_ranges {
            if let Err(error) = kernel.ensure_routable(*range, index).await {
                problems.push(format!(
                    "the host cannot reach Services until it has a default route: {error}"
                ));
            }
        }
        problems.extend(firewall::open(options, &settings.ranges).await);
        problems.extend(firewall::foreign_firewalls(options).await);

        if inner.settings.borrow().as_ref() != Some(settings) {
            let (stored, dir) = (settings.clone(), inner.options.state_dir.clone());
            blocking(move || stored.store(&dir)).await?;
            let ranges = Vec::from_iter(settings.ranges.iter().map(ToString::to_string)).join(",");
            tracing::info!(%ranges, mtu = settings.mtu, "pod network is ready");
            inner.settings.send_replace(Some(settings.clone()));
        }
        if let Some(install) = inner.options.install.clone() {
            let (dir, is_chained) = (inner.options.state_dir.clone(), inner.chain.is_some());
            if let Err(error) = blocking(move || plugin::install(&install, &dir, is_chained)).await {
                problems.push(format!("failed to install the CNI plugin: {error}"));
            }
        }
        Ok(problems)
    }

    /// Publishes a sync failure. Pods can still be attached if settings exist.
    fn fail(&self, error: &Error) {
        tracing::debug!(%error, "failed to sync the pod network");
        let waiting = match self.inner.settings.borrow().as_ref() {
            Some(_) => None,
            None => Some(error.to_string()),
        };
        self.publish(Status {
            waiting,
            problems: vec![error.to_string()],
        });
    }

    async fn set_sysctls(&self, settings: Vec<sysctl::Sysctl>) -> Result<Vec<String>, Error> {
        let before = self.inner.before.clone();
        let options = self.inner.options.clone();
        blocking(move || before.set(&settings, &options.interfaces())).await
    }

    /// Publishes the status and logs new problems.
    fn publish(&self, status: Status) {
        self.inner.status.send_if_modified(|before| {
            if *before == status {
                return false;
            }
            for problem in status
                .problems
                .iter()
                .filter(|problem| !before.problems.contains(*problem))
            {
                tracing::debug!(problem, "pod network has a new problem");
            }
            *before = status;
            true
        });
    }
}
