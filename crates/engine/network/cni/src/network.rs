//! The network of one node: attaches pods, and follows the Nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Node;
use kube::runtime::{WatchStreamExt, watcher};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::attachment::{Attached, Attachment};
use crate::bandwidth::Bandwidth;
use crate::blocking::blocking;
use crate::error::Error;
use crate::files;
use crate::foreign::Plugins;
use crate::kernel::{Changes, Kernel, Link, Machine, Placed, sysctl};
use crate::masquerade::Bridge;
use crate::names;
use crate::options::Options;
use crate::overlay::{self, Facts, Nodes, Plan};
use crate::pods::Pods;
use crate::settings::Settings;
use crate::wireguard::{self, Keyring, WireGuard};
use crate::{firewall, masquerade, needs, plugin};

/// The name of a pod's interface, as Kubernetes has it.
pub(crate) const POD_INTERFACE: &str = "eth0";
/// Time from a change to what is done about it, so that many changes are one.
const SETTLE: Duration = Duration::from_millis(200);
/// Everything is looked at again after this time.
const RESYNC: Duration = Duration::from_secs(60);
/// How often the configuration of others' plugins is looked for.
const LOOK: Duration = Duration::from_secs(5);
/// Interval between checks of the host's firewall and of WireGuard's peers.
const FIREWALL_CHECK: Duration = Duration::from_secs(2);
/// First and longest time until something that failed is tried again.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// How the network is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// Why no pod can be attached. None if they can.
    pub waiting: Option<String>,
    /// What does not work although pods can be attached, such as nodes that cannot be reached.
    pub problems: Vec<String>,
}

/// The network of a node. Clones are the same network.
#[derive(Clone)]
pub struct Network {
    inner: Arc<Inner>,
}

struct Inner {
    options: Options,
    /// What [`Network::bind_service_addresses`] was given.
    services: watch::Sender<Vec<IpAddr>>,
    /// Addresses from [`Network::set_member_addresses`].
    members: watch::Sender<BTreeSet<IpAddr>>,
    /// What [`Network::set_keyring`] was given.
    keyring: watch::Sender<Option<Keyring>>,
    wireguard: Option<tokio::sync::Mutex<WireGuard>>,
    pods: Pods,
    plugins: Option<Plugins>,
    before: sysctl::Before,
    /// The bridge that was last adapted, and whether bridged packets were filtered then.
    filtering: tokio::sync::Mutex<Option<(u32, bool)>>,
    settings: watch::Sender<Option<Settings>>,
    status: watch::Sender<Status>,
}

impl Network {
    /// Opens the network of this node. Pods can be attached at once if the node had addresses for them before; otherwise
    /// from when [`Network::run`] has seen some.
    ///
    /// # Errors
    /// An option is not possible, or the folder for state cannot be used.
    pub fn open(options: Options) -> Result<Self, Error> {
        options.validate()?;
        files::private_dir(&options.state_dir)?;
        let dir = options.state_dir.as_path();
        let plugins = options.foreign.as_ref().map(|foreign| Plugins::new(foreign, dir));
        // Where the bridge has another name now, pods have to wait for new settings.
        let settings = match plugins {
            Some(_) => None,
            None => Settings::load(dir)?.filter(|settings| settings.bridge == options.bridge),
        };
        let waiting = match &settings {
            Some(_) => None,
            None => Some("it is not known yet which addresses this node's pods have".to_owned()),
        };
        let status = Status {
            waiting,
            problems: Vec::new(),
        };
        let pods = Pods::new(dir);
        pods.forget_earlier()?;
        let before = sysctl::Before::new(dir);
        before.restore_bridges()?;
        let wireguard = options
            .encryption
            .as_ref()
            .map(|encryption| WireGuard::new(encryption, dir).into());
        let inner = Inner {
            keyring: watch::Sender::default(),
            wireguard,
            pods,
            before,
            filtering: tokio::sync::Mutex::default(),
            plugins,
            services: watch::Sender::new(Vec::new()),
            members: watch::Sender::default(),
            settings: watch::Sender::new(settings),
            status: watch::Sender::new(status),
            options,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// How the network is, now and later.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.inner.status.subscribe()
    }

    /// Puts a pod on the network. Nothing of it is left if that fails.
    ///
    /// # Errors
    /// [`Error::NotReady`] as long as the node has no addresses for pods, and whatever the kernel refuses.
    pub async fn attach(&self, pod: &Attachment) -> Result<Attached, Error> {
        if let Some(plugins) = &self.inner.plugins {
            return plugins.attach(pod).await;
        }
        let settings = self.inner.settings.borrow().clone();
        let Some(settings) = settings else {
            let waiting = self.inner.status.borrow().waiting.clone();
            return Err(Error::NotReady(waiting.unwrap_or_default()));
        };
        let bandwidth = Bandwidth::of_annotations(&pod.annotations)?;
        let given = self.inner.pods.attach(&settings, pod, bandwidth).await?;
        Ok(Attached {
            addresses: given.addresses.into_iter().map(|(address, _)| address).collect(),
        })
    }

    /// Takes the pod with this sandbox off the network. Fine if it is not on it, or only half. `netns` is needed for
    /// plugins of others alone, and may be gone.
    ///
    /// # Errors
    /// Something is left of it. Calling again goes on where this ended.
    pub async fn detach(&self, id: &str, netns: Option<&Path>) -> Result<(), Error> {
        match &self.inner.plugins {
            Some(plugins) => plugins.detach(id, netns).await,
            None => self.inner.pods.detach_all(id, POD_INTERFACE).await,
        }
    }

    /// Takes every pod off the network whose sandbox is not among `ids`. To be called after a start, with all sandboxes
    /// there are, and while no pod is being attached.
    ///
    /// # Errors
    /// Something is left of one of them.
    pub async fn retain(&self, ids: &[String]) -> Result<(), Error> {
        if let Some(plugins) = &self.inner.plugins {
            return plugins.retain(ids).await;
        }
        let attachments: Vec<_> = ids.iter().map(|id| (id.clone(), POD_INTERFACE.to_owned())).collect();
        self.inner.pods.retain(&attachments).await
    }

    /// Gives this machine exactly these addresses beside its own, for something that serves pods on every node, such as
    /// the cluster's DNS. Nobody outside of the machine and its pods gets there. Without any, their interface goes.
    /// [`Network::run`] puts back what somebody else takes away.
    ///
    /// # Errors
    /// The kernel refuses the interface or an address.
    pub async fn bind_service_addresses(&self, addresses: &[IpAddr]) -> Result<(), Error> {
        self.inner.services.send_replace(addresses.to_vec());
        self.place_services(addresses).await
    }

    /// Sets the addresses that the overlay accepts packets from, beside those of Nodes. A member with several interfaces, or
    /// behind NAT, sends from another address than its Node's.
    pub fn set_member_addresses(&self, addresses: BTreeSet<IpAddr>) {
        if *self.inner.members.borrow() != addresses {
            self.inner.members.send_replace(addresses);
        }
    }

    /// Sets the keys for encryption, and which members have it on.
    pub fn set_keyring(&self, keyring: Keyring) {
        if self.inner.keyring.borrow().as_ref() != Some(&keyring) {
            self.inner.keyring.send_replace(Some(keyring));
        }
    }

    async fn place_services(&self, addresses: &[IpAddr]) -> Result<(), Error> {
        let (kernel, name) = (Kernel::open()?, self.inner.options.service_interface.as_str());
        if addresses.is_empty() {
            return kernel.delete_link(name).await;
        }
        // A bridge without ports: some kernels have no other interface that leads nowhere (`dummy`), and pods need
        // bridges anyway.
        let link = kernel.ensure_bridge(name, names::port_mac(name), None).await?;
        let placed = |address: &IpAddr| Placed {
            address: ipnet::IpNet::from(*address),
            as_source: false,
        };
        let placed: Vec<Placed> = addresses.iter().map(placed).collect();
        kernel.set_addresses(&link, &placed, |_| false).await
    }

    /// Follows the Nodes and the machine's interfaces, and keeps ways, addresses and settings as they should be, until
    /// `cancel`. What was made stays.
    ///
    /// The client has to be allowed to list and watch all Nodes, as the role `system:node-proxier` is; that of a kubelet
    /// sees its own Node alone.
    pub async fn run(&self, client: kube::Client, cancel: CancellationToken) {
        let run = async {
            match &self.inner.plugins {
                Some(plugins) => self.follow_plugins(plugins).await,
                None => self.follow_nodes(client).await,
            }
        };
        cancel.run_until_cancelled(Box::pin(run)).await;
    }

    /// Looks for the configuration of others' plugins now and then.
    async fn follow_plugins(&self, plugins: &Plugins) {
        loop {
            let waiting = plugins.ready().await.err().map(|error| error.to_string());
            let mut problems = self.keep_services().await;
            problems.extend(self.remove_encryption().await);
            let dns = self.inner.options.dns;
            if let Err(error) = blocking(move || Ok(masquerade::apply_dns(dns)?)).await {
                problems.push(format!("pods cannot reach the cluster's DNS: {error}"));
            }
            self.tell(Status { waiting, problems });
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Removes WireGuard if it is left from when encryption was on. Returns the problem if that fails.
    async fn remove_encryption(&self) -> Option<String> {
        let dir = &self.inner.options.state_dir;
        if self.inner.wireguard.is_some() || !wireguard::is_installed(dir) {
            return None;
        }
        let removed = async { wireguard::remove(&Kernel::open()?, dir).await };
        Some(format!("failed to turn encryption off: {}", removed.await.err()?))
    }

    /// Puts the addresses for Services back if they are gone. Returns what does not work.
    async fn keep_services(&self) -> Vec<String> {
        let addresses = self.inner.services.borrow().clone();
        if addresses.is_empty() {
            return Vec::new();
        }
        let placed = self.place_services(&addresses).await;
        placed.err().iter().map(ToString::to_string).collect()
    }

    /// Makes what pods of this node need as it was the last time. After a start of the machine it may take long until
    /// there is an API to ask.
    async fn resume(&self) -> Result<(), Error> {
        let settings = self.inner.settings.borrow().clone();
        let Some(settings) = settings else {
            return Ok(());
        };
        let kernel = Kernel::open()?;
        let machine = kernel.machine(&self.inner.options.interfaces()).await?;
        let bridge = self.inner.pods.repair(&kernel, &settings).await?;
        self.adapt_bridge(&kernel, &bridge).await?;
        let problems = self
            .set_sysctls(needs::of_pods(&settings.bridge, &machine, &settings.ranges))
            .await?;
        self.tell(Status {
            waiting: None,
            problems,
        });
        Ok(())
    }

    async fn adapt_bridge(&self, kernel: &Kernel, bridge: &Link) -> Result<(), Error> {
        let (mut adapted, is_filtered) = (self.inner.filtering.lock().await, sysctl::are_bridges_filtered());
        if *adapted != Some((bridge.index, is_filtered)) {
            kernel.set_filtering(bridge, is_filtered).await?;
            *adapted = Some((bridge.index, is_filtered));
        }
        Ok(())
    }

    async fn follow_nodes(&self, client: kube::Client) {
        if let Err(error) = self.resume().await {
            self.fail(&error);
        }
        let watch = watcher(kube::Api::<Node>::all(client), watcher::Config::default()).default_backoff();
        let mut watch = std::pin::pin!(watch);
        let mut changes = Changes::follow(&self.inner.options.interfaces());
        let (mut nodes, mut members) = (Nodes::default(), self.inner.members.subscribe());
        let mut keyring = self.inner.keyring.subscribe();
        let (mut next, mut retry) = (Instant::now() + RESYNC, RETRY_FIRST);
        let (mut checks, mut firewall_state) = (tokio::time::interval(FIREWALL_CHECK), None);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                event = watch.next() => match event {
                    Some(Ok(event)) => {
                        if nodes.take(event) {
                            next = next.min(Instant::now() + SETTLE);
                        }
                    }
                    Some(Err(error)) => {
                        tracing::debug!(%error, "watch of Nodes");
                        if nodes.all().is_none() {
                            self.fail(&Error::NotReady(format!("Nodes cannot be watched: {error}")));
                        }
                    }
                    // It begins again by itself.
                    None => tokio::time::sleep(RETRY_FIRST).await,
                },
                _ = checks.tick() => {
                    let now = Some((firewall::generation().await, sysctl::are_bridges_filtered()));
                    let has_news = match &self.inner.wireguard {
                        Some(wireguard) => wireguard.lock().await.check().await,
                        None => false,
                    };
                    if std::mem::replace(&mut firewall_state, now) != now || has_news {
                        next = next.min(Instant::now() + SETTLE);
                    }
                }
                _ = members.changed() => next = next.min(Instant::now() + SETTLE),
                _ = keyring.changed() => next = next.min(Instant::now() + SETTLE),
                () = changes.next() => next = next.min(Instant::now() + SETTLE),
                () = tokio::time::sleep_until(next) => {
                    let pause = match self.sync(&nodes).await {
                        Ok(()) => {
                            retry = RETRY_FIRST;
                            RESYNC
                        }
                        Err(error) => {
                            self.fail(&error);
                            retry = (retry * 2).min(RETRY_MAX);
                            retry
                        }
                    };
                    next = Instant::now() + pause;
                }
            }
        }
    }

    /// Makes everything as the Nodes and the machine's interfaces ask for.
    async fn sync(&self, nodes: &Nodes) -> Result<(), Error> {
        let inner = &self.inner;
        let mut problems = self.keep_services().await;
        let Some(nodes) = nodes.all() else {
            return Ok(());
        };
        let kernel = Kernel::open()?;
        let machine = kernel.machine(&inner.options.interfaces()).await?;
        let keyring = inner.keyring.borrow().clone();
        let peers = match (&inner.wireguard, &keyring) {
            (Some(wireguard), Some(keyring)) => wireguard.lock().await.resolve(&keyring.peers)?,
            (Some(_), None) => return Ok(()),
            (None, _) => BTreeMap::new(),
        };
        let Some(plan) = overlay::plan(&inner.options, nodes, &peers, &machine) else {
            // A node that had addresses keeps them: its Node will be back.
            if inner.settings.borrow().is_none() {
                self.tell(Status {
                    waiting: Some(format!(
                        "the Node {} has no addresses for pods (spec.podCIDRs)",
                        inner.options.node
                    )),
                    problems: Vec::new(),
                });
            }
            return Ok(());
        };
        // Before any pod can send.
        let mut encrypted = None;
        if let (Some(wireguard), Some(keyring), Some(wanted)) = (&inner.wireguard, &keyring, &plan.encrypted) {
            let mut wireguard = wireguard.lock().await;
            let (index, found) = wireguard
                .apply(&kernel, keyring.private_key, &plan.settings, wanted)
                .await;
            encrypted = index;
            problems.extend(found);
        }
        problems.extend(self.serve_pods(&plan, &kernel, &machine).await?);
        let tunnel = inner.options.tunnel.as_ref().filter(|_| plan.needs_vxlan());
        let tunnel = tunnel.map(|tunnel| tunnel.interface.as_str());
        problems.extend(self.guard_overlay(&plan, nodes).await);
        overlay::apply(&kernel, &plan, tunnel, encrypted).await?;
        problems.extend(self.remove_encryption().await);
        for tunnel in tunnel.into_iter().chain(encrypted.map(|_| wireguard::INTERFACE)) {
            problems.extend(self.set_sysctls(needs::of_tunnel(tunnel)).await?);
        }
        inner.pods.collect(&plan.settings).await?;
        problems.extend(plan.problems);
        self.tell(Status {
            waiting: None,
            problems,
        });
        Ok(())
    }

    /// Restricts the overlay to members. Returns the problem if that fails.
    async fn guard_overlay(&self, plan: &Plan, nodes: &BTreeMap<String, Facts>) -> Option<String> {
        let mut members = self.inner.members.borrow().clone();
        members.extend(nodes.values().flat_map(|node| &node.addresses));
        let (link, pods) = (plan.tunnel.as_ref().map(|tunnel| tunnel.link), plan.pods.clone());
        let guard = move || match link {
            Some(link) => Ok(overlay::guard::apply(link, &members, &pods)?),
            None => Ok(overlay::guard::remove()?),
        };
        let error = blocking(guard).await.err()?;
        Some(format!("failed to restrict the VXLAN overlay to members: {error}"))
    }

    /// Makes what pods of this node need, and lets them come. Returns what does not work.
    async fn serve_pods(&self, plan: &Plan, kernel: &Kernel, machine: &Machine) -> Result<Vec<String>, Error> {
        let (inner, settings) = (&self.inner, &plan.settings);
        let bridge = inner.pods.repair(kernel, settings).await?;
        self.adapt_bridge(kernel, &bridge).await?;
        let mut problems = Vec::new();
        let (own, pods, dns) = (settings.ranges.clone(), plan.pods.clone(), inner.options.dns);
        let (index, mac) = (bridge.index, settings.bridge_mac);
        if let Err(error) = blocking(move || Ok(masquerade::apply(Bridge { index, mac }, &own, &pods, dns)?)).await {
            problems.push(format!(
                "pods reach neither DNS nor anything outside of the cluster: {error}"
            ));
        }
        // After the rules, which load conntrack.
        let needs = needs::of_pods(&settings.bridge, machine, &settings.ranges);
        problems.extend(self.set_sysctls(needs).await?);
        if let Err(error) = inner.pods.restore_ports().await {
            problems.push(format!("failed to restore host ports: {error}"));
        }
        for range in &inner.options.service_ranges {
            if let Err(error) = kernel.ensure_routable(*range, index).await {
                problems.push(format!(
                    "the host reaches no Services until it has a default route: {error}"
                ));
            }
        }
        problems.extend(firewall::open(&inner.options, &settings.ranges).await);
        problems.extend(firewall::foreign_firewalls(&inner.options).await);

        if inner.settings.borrow().as_ref() != Some(settings) {
            let (stored, dir) = (settings.clone(), inner.options.state_dir.clone());
            blocking(move || stored.store(&dir)).await?;
            tracing::info!(ranges = ?settings.ranges, mtu = settings.mtu, "pods of this node can have addresses");
            inner.settings.send_replace(Some(settings.clone()));
        }
        if let Some(install) = inner.options.install.clone() {
            let dir = inner.options.state_dir.clone();
            if let Err(error) = blocking(move || plugin::install(&install, &dir)).await {
                problems.push(format!("other runtimes cannot use the network: {error}"));
            }
        }
        Ok(problems)
    }

    /// Tells that something did not work. Pods may come nevertheless, if what they need is there.
    fn fail(&self, error: &Error) {
        tracing::debug!(%error, "the network is not as it should be yet");
        let waiting = match self.inner.settings.borrow().as_ref() {
            Some(_) => None,
            None => Some(error.to_string()),
        };
        self.tell(Status {
            waiting,
            problems: vec![error.to_string()],
        });
    }

    async fn set_sysctls(&self, settings: Vec<sysctl::Setting>) -> Result<Vec<String>, Error> {
        let before = self.inner.before.clone();
        let options = self.inner.options.clone();
        blocking(move || before.set(&settings, &options.interfaces())).await
    }

    /// Says how the network is, and what is new about that.
    fn tell(&self, status: Status) {
        self.inner.status.send_if_modified(|before| {
            if *before == status {
                return false;
            }
            for problem in status
                .problems
                .iter()
                .filter(|problem| !before.problems.contains(*problem))
            {
                tracing::debug!(problem, "pod network");
            }
            *before = status;
            true
        });
    }
}
