//! Entry point of the proxy: starts the watches and the sync loops for Services and NetworkPolicies.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use engenho_client::{Client, Selector, Watch};
use engenho_nft::reserved::Reserved;
use engenho_nft::{Protocol, Table, Version};
use foundation::finding::Finding;
use foundation::task;
use futures_util::future::BoxFuture;
use ipnet::IpNet;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::events::{self, Warning};
use crate::healthz::ProxyHealth;
use crate::policies::{self, Message, PodWatches, Waiting};
use crate::services::health::HealthPorts;
use crate::services::layout::Layout;
use crate::services::{self, LocalNode, Services};
use crate::stats::SharedStats;
use crate::syncer::TableSyncer;
use crate::ticker::{QUEUE_CAPACITY, ResyncTicker};
use crate::watch::Source;
use crate::{Avoided, ProxyError, ProxyStats};

/// Label selector that excludes the EndpointSlices of headless Services and of Services handled by another proxy.
const SLICES: &str = "!service.kubernetes.io/headless,!service.kubernetes.io/service-proxy-name";

/// Maximum number of warnings about overridden host ports.
const OVERRIDDEN_MAX: usize = 8;

/// Options of a node's proxy.
pub struct ProxySetup {
    /// Client that watches Services, EndpointSlices, Nodes, NetworkPolicies, Pods and Namespaces in the whole cluster.
    pub client: Client,
    /// Name of this host's Node.
    pub node_name: String,
    /// Addresses of this host. The addresses in the Node's status replace them once there are any.
    pub node_addresses: Vec<IpAddr>,
    /// The cluster's pod CIDRs. Service traffic from other sources is masqueraded, so that replies return through this
    /// node.
    pub pod_cidrs: Vec<IpNet>,
    /// Service IPs that this node serves itself, such as the cluster DNS IP. A Service with endpoints takes precedence.
    pub local_addresses: Vec<IpAddr>,
    /// Addresses on which NodePorts are open, like kube-proxy's `--nodeport-addresses`.
    pub node_ports: NodePorts,
    /// Leaves Services to another proxy, and removes their rules.
    pub without_services: bool,
    /// Leaves NetworkPolicies to another plugin, and removes their rules.
    pub without_policies: bool,
    /// Ports that Services must not take.
    pub reserved: watch::Receiver<Arc<Reserved>>,
    /// Endpoints that get traffic only while a Service port has no better one.
    pub avoided: watch::Receiver<Arc<Avoided>>,
    /// Client that writes Warning Events. Without it, warnings are only logged.
    pub events: Option<Client>,
    /// The correction of EndpointSlices while no controller can update them.
    pub slice_amendment: watch::Receiver<crate::Amendment<EndpointSlice>>,
    /// Stops all tasks. The rules stay in the kernel.
    pub stop: CancellationToken,
}

impl ProxySetup {
    /// Returns options that enable Services and NetworkPolicies, with NodePorts on all addresses.
    pub fn new(client: Client, node_name: String, stop: CancellationToken) -> Self {
        Self {
            client,
            node_name,
            node_addresses: Vec::new(),
            pod_cidrs: Vec::new(),
            local_addresses: Vec::new(),
            node_ports: NodePorts::All,
            without_services: false,
            without_policies: false,
            reserved: watch::channel(Arc::default()).1,
            avoided: watch::channel(Arc::default()).1,
            events: None,
            slice_amendment: watch::channel(None).1,
            stop,
        }
    }
}

/// The node addresses on which NodePorts are open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodePorts {
    /// All addresses. Of the loopback addresses only 127.0.0.1, for the host itself, which needs `route_localnet` on the
    /// interface towards the endpoint.
    All,
    /// Only addresses in these CIDRs.
    Only(Vec<IpNet>),
}

/// Handle of this node's Service proxy and NetworkPolicy enforcement. Cheap to clone.
#[derive(Clone)]
pub struct Proxy {
    policies: Sender<Message>,
    without_policies: bool,
    local_api: watch::Sender<Option<SocketAddr>>,
    stats: Arc<SharedStats>,
    health: ProxyHealth,
    warnings: Sender<Warning>,
    tasks: TaskTracker,
}

impl Proxy {
    /// Starts watching the cluster and syncing the rules of the current network namespace. Rules from an earlier run
    /// stay in force until the initial lists complete.
    ///
    /// # Errors
    /// nftables is unavailable. Later failures are retried.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start(mut options: ProxySetup) -> Result<Self, ProxyError> {
        let open = |table: &str, is_disabled: bool| match is_disabled {
            true => engenho_nft::remove(&Table::inet(table)).map(|()| None),
            false => Ok(Some((TableSyncer::open(table)?, ResyncTicker::open()?))),
        };
        let services = open(services::TABLE, options.without_services)?;
        let policies = open(policies::TABLE, options.without_policies)?;
        let (messages, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let (warnings, unpublished) = mpsc::channel(events::QUEUE_CAPACITY);
        let proxy = Self {
            warnings,
            policies: messages,
            without_policies: options.without_policies,
            local_api: watch::Sender::default(),
            stats: Arc::default(),
            health: ProxyHealth::new(),
            tasks: TaskTracker::new(),
        };
        if let Some(client) = options.events.take() {
            let publishing = events::publish(client, options.node_name.clone(), unpublished);
            let publishing = options.stop.clone().run_until_cancelled_owned(publishing);
            task::critical("kube-proxy event recorder", publishing).spawn_tracked(&proxy.tasks);
        }
        let source = Source {
            client: options.client.clone(),
            node: options.node_name.clone(),
            stop: options.stop.clone(),
        };
        if let Some((syncer, ticker)) = policies {
            proxy.spawn_policies(&source, syncer, ticker, receiver);
        }
        if let Some((syncer, ticker)) = services {
            proxy.spawn_services(options, &source, syncer, ticker);
        }
        proxy.tasks.close();
        Ok(proxy)
    }

    fn spawn_services(&self, options: ProxySetup, source: &Source, syncer: TableSyncer, ticker: ResyncTicker) {
        let (changes, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let slices = Watch::new(Selector::labels(SLICES)).uncached();
        let node = Watch::new(Selector::name(&options.node_name));
        for informer in [
            source.informer(
                "kube-proxy Service informer",
                Watch::all(),
                services::Change::Service,
                &changes,
            ),
            source.amended_informer(
                "kube-proxy EndpointSlice informer",
                slices,
                services::Change::Slice,
                &changes,
                options.slice_amendment,
            ),
            source.informer("kube-proxy Node informer", node, services::Change::Node, &changes),
        ] {
            informer.spawn_tracked(&self.tasks);
        }
        let (mut reserved, mut avoided) = (options.reserved, options.avoided);
        let ports = HealthPorts::new(options.node_ports.clone(), options.node_addresses.clone());
        let layout = Layout {
            pods: options.pod_cidrs,
            node_ports: options.node_ports,
        };
        let local_node = LocalNode {
            addresses: options.node_addresses,
            served: options.local_addresses,
            zone: None,
            avoided: avoided.borrow_and_update().clone(),
        };
        let mut cache = Services::new(layout, local_node);
        cache.apply(services::Change::Reserved(reserved.borrow_and_update().clone()));
        let mut local_api = self.local_api.subscribe();
        let following = async move {
            loop {
                let change = tokio::select! {
                    Ok(()) = reserved.changed() => services::Change::Reserved(reserved.borrow_and_update().clone()),
                    Ok(()) = avoided.changed() => services::Change::Avoided(avoided.borrow_and_update().clone()),
                    Ok(()) = local_api.changed() => services::Change::LocalApi(*local_api.borrow_and_update()),
                    else => return,
                };
                if changes.send(change).await.is_err() {
                    return;
                }
            }
        };
        let following = options.stop.clone().run_until_cancelled_owned(following);
        task::critical("kube-proxy reserved port watcher", following).spawn_tracked(&self.tasks);
        let worker = services::Worker {
            services: cache,
            warnings: self.warnings.clone(),
            syncer,
            cleanup: Default::default(),
            stats: self.stats.clone(),
        };
        let health = self.health.clone();
        let serving = options.stop.clone().run_until_cancelled_owned(health.clone().serve());
        task::critical("kube-proxy healthz server", serving).spawn_tracked(&self.tasks);
        let syncing = services::run(worker, ticker, receiver, ports, health, options.stop);
        task::critical("Service syncer", syncing).spawn_tracked(&self.tasks);
    }

    fn spawn_policies(&self, source: &Source, syncer: TableSyncer, ticker: ResyncTicker, messages: Receiver<Message>) {
        let wrap = |update| Message::Change(policies::Change::Policy(update));
        let informer = source.informer("NetworkPolicy informer", Watch::all().uncached(), wrap, &self.policies);
        informer.spawn_tracked(&self.tasks);
        let watches = PodWatches::new(source.clone(), self.policies.clone());
        let worker = policies::Worker::new(syncer, self.stats.clone(), self.warnings.clone());
        let syncing = policies::run(worker, ticker, messages, watches, source.stop.clone());
        task::critical("NetworkPolicy syncer", syncing).spawn_tracked(&self.tasks);
    }

    /// Waits until a local pod's NetworkPolicies are enforced. Call it after attaching the pod and before starting its
    /// first container. It may wait for the API server, so apply a timeout.
    ///
    /// # Errors
    /// The proxy has stopped.
    pub fn isolate<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
        addresses: &'a [IpAddr],
    ) -> BoxFuture<'a, Result<(), ProxyError>> {
        Box::pin(async move {
            if self.without_policies {
                return Ok(());
            }
            let pod = format!("{namespace}/{name}");
            let (done, settled) = oneshot::channel();
            let waiting = Waiting {
                pod: pod.as_str().into(),
                addresses: addresses.to_vec(),
                done,
            };
            if self.policies.send(Message::Waiting(waiting)).await.is_ok() && settled.await.is_ok() {
                return Ok(());
            }
            Err(ProxyError::Stopped { pod })
        })
    }

    /// Sends the Service `kubernetes` to an address of this host instead of its endpoints, which NAT may hide.
    pub fn set_local_api(&self, address: Option<SocketAddr>) {
        self.local_api
            .send_if_modified(|current| std::mem::replace(current, address) != address);
    }

    /// Returns whether `/livez` passes, which means that the Service rules are in sync.
    pub fn is_healthy(&self) -> bool {
        self.health.is_healthy(std::time::Instant::now())
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> ProxyStats {
        self.stats.read()
    }

    /// Waits until all tasks have ended after a stop.
    pub async fn stopped(self) {
        self.tasks.wait().await;
    }
}

/// Probes kernel support by installing the base Service rules in the current network namespace, which should be a
/// scratch one.
///
/// # Errors
/// The kernel lacks nftables, NAT or conntrack.
pub fn probe() -> Result<(), ProxyError> {
    let mut syncer = TableSyncer::open(services::TABLE)?;
    let layout = Layout {
        pods: Vec::new(),
        node_ports: NodePorts::All,
    };
    syncer.desired.claim(&Default::default(), 0, layout.nft_objects());
    syncer.rebuild()?;
    syncer.netlink.flows(Version::ALL[0], Protocol::Udp)?;
    Ok(())
}

/// Keeps Services and host ports off the reserved ports in the current network namespace, without the API server.
/// `proxy` is the running proxy, if there is one. Returns a warning for each host port that is also reserved. Blocking.
///
/// # Errors
/// Returns the first failure. The other steps still run.
pub fn reserve_ports(reserved: &Reserved, proxy: Option<&Proxy>) -> Result<Vec<Finding>, ProxyError> {
    // Once the proxy knows the Services, it removes their rules itself.
    let released = match proxy.is_some_and(|proxy| proxy.stats().services > 0) {
        true => Ok(()),
        false => services::release(reserved),
    };
    released.and(engenho_nft::reserved::enforce(reserved))?;
    let overridden = engenho_nft::hostports::list_all()?.into_iter().filter_map(|port| {
        let (number, protocol, pod) = (port.host_port, port.protocol, port.pod_ip);
        let holder = reserved.host_port_holder(port.host_ip, protocol, number)?;
        let (message, remedy) = match holder {
            crate::Holder::Gateway => (
                format!("port {number}/{protocol} does not reach {holder}, because the pod {pod} had it first"),
                "change the pod's hostPort, or set --lb-pool",
            ),
            _ => (
                format!("host port {number}/{protocol} does not reach the pod {pod}, because {holder} uses it"),
                "change the pod's hostPort",
            ),
        };
        Some(Finding::warning("HostPortConflict", message, remedy))
    });
    Ok(overridden.take(OVERRIDDEN_MAX).collect())
}

/// Removes all rules of Services, NetworkPolicies, host ports and reserved ports from the current network namespace, for a node that is
/// removed permanently. Succeeds if there are none. Blocking.
///
/// # Errors
/// Returns the first failure. The other tables are still removed.
pub fn reset() -> Result<(), ProxyError> {
    let removed = [
        engenho_nft::remove(&Table::inet(services::TABLE)),
        engenho_nft::remove(&Table::inet(policies::TABLE)),
        engenho_nft::hostports::reset(),
        engenho_nft::reserved::reset(),
    ];
    removed.into_iter().collect::<Result<(), _>>()?;
    Ok(())
}
