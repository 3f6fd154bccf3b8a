//! The way in: starts what keeps the rules of this node.

use std::net::IpAddr;
use std::sync::Arc;

use engenho_nft::{Protocol, Table, Version};
use ipnet::IpNet;
use kube::Client;
use kube::runtime::watcher::Config;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::figures::Shared;
use crate::healthz::ProxyHealth;
use crate::keeper::Keeper;
use crate::policies::{self, Follower, Message, Waiting};
use crate::services::health::HealthPorts;
use crate::services::layout::Layout;
use crate::services::{self, Here, Services};
use crate::turns::WAITING_MAX;
use crate::watch::{Fact, Update, follow};
use crate::{Figures, ProxyError};

/// Slices that lead to no address of a Service, or whose Service others take care of.
const SLICES: &str = "!service.kubernetes.io/headless,!service.kubernetes.io/service-proxy-name";

/// What the proxy of a node has to know.
pub struct ProxyOptions {
    /// Reads Services, EndpointSlices, Nodes, NetworkPolicies, Pods and Namespaces of the whole cluster.
    pub client: Client,
    /// The name of this machine's Node.
    pub node_name: String,
    /// Addresses of this machine. Those in the status of its Node count as soon as there are some.
    pub node_addresses: Vec<IpAddr>,
    /// Where the pods of the whole cluster are. What comes from elsewhere to a Service gets this machine's address on its way
    /// to an endpoint, so that answers find back.
    pub pod_cidrs: Vec<IpNet>,
    /// Addresses of Services that this machine serves itself, such as that of the cluster's DNS. A Service with endpoints goes
    /// before.
    pub local_addresses: Vec<IpAddr>,
    /// Where the ports of Services are open that are the same on each node.
    pub node_ports: NodePorts,
    /// Leaves Services to another proxy, and removes their rules.
    pub without_services: bool,
    /// Leaves NetworkPolicies to another plugin, and removes their rules.
    pub without_policies: bool,
    /// Ends everything. Rules stay.
    pub stop: CancellationToken,
}

/// The addresses of a node at which `nodePort`s are open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodePorts {
    /// All but loopback addresses.
    All,
    /// Those in these networks.
    Only(Vec<IpNet>),
}

/// Services and network policies of this machine. Cheap to clone.
#[derive(Clone)]
pub struct Proxy {
    policies: Sender<Message>,
    without_policies: bool,
    figures: Arc<Shared>,
    tasks: TaskTracker,
}

impl Proxy {
    /// Begins to follow the cluster. The rules are those of the network namespace in which this is called; what a former run
    /// has left there stays in force until the cluster has said what there is.
    ///
    /// # Errors
    /// The packet filter can't be used at all. What fails later is tried again.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start(options: ProxyOptions) -> Result<Self, ProxyError> {
        let open = |table: &str, is_disabled: bool| match is_disabled {
            true => engenho_nft::remove(&Table::inet(table)).map(|()| None),
            false => Keeper::open(table).map(Some),
        };
        let services = open(services::TABLE, options.without_services)?;
        let policies = open(policies::TABLE, options.without_policies)?;
        let (messages, receiver) = mpsc::channel(WAITING_MAX);
        let proxy = Self {
            policies: messages,
            without_policies: options.without_policies,
            figures: Arc::default(),
            tasks: TaskTracker::new(),
        };
        if let Some(policies) = policies {
            proxy.keep_policies(&options, policies, receiver);
        }
        if let Some(services) = services {
            proxy.keep_services(options, services);
        }
        proxy.tasks.close();
        Ok(proxy)
    }

    fn keep_services(&self, options: ProxyOptions, keeper: Keeper) {
        let (changes, receiver) = mpsc::channel(WAITING_MAX);
        let node = Config::default().fields(&format!("metadata.name={}", options.node_name));
        self.follow(&options, Config::default(), services::Change::Service, &changes);
        self.follow(
            &options,
            Config::default().labels(SLICES),
            services::Change::Slice,
            &changes,
        );
        self.follow(&options, node, services::Change::Node, &changes);
        let ports = HealthPorts::new(options.node_ports.clone(), options.node_addresses.clone());
        let layout = Layout {
            pods: options.pod_cidrs,
            node_ports: options.node_ports,
        };
        let here = Here {
            addresses: options.node_addresses,
            served: options.local_addresses,
            zone: None,
        };
        let worker = services::Worker {
            services: Services::new(layout, here),
            keeper,
            figures: self.figures.clone(),
        };
        let health = ProxyHealth::new();
        let (serving, stop) = (health.clone().serve(), options.stop.clone());
        self.tasks.spawn(stop.run_until_cancelled_owned(serving));
        self.tasks
            .spawn(services::run(worker, receiver, ports, health, options.stop));
    }

    fn keep_policies(&self, options: &ProxyOptions, keeper: Keeper, messages: Receiver<Message>) {
        let wrap = |update| Message::Change(policies::Change::Policy(update));
        self.follow(options, Config::default(), wrap, &self.policies);
        let follower = Follower::new(options.client.clone(), options.node_name.clone(), self.policies.clone());
        let worker = policies::Worker::new(keeper, self.figures.clone());
        self.tasks
            .spawn(policies::run(worker, messages, follower, options.stop.clone()));
    }

    fn follow<T, M>(
        &self,
        options: &ProxyOptions,
        config: Config,
        wrap: impl Fn(Update<T>) -> M + Send + Sync + 'static,
        updates: &Sender<M>,
    ) where
        T: Fact + Send + Sync + 'static,
        T::Object:
            kube::Resource<DynamicType = ()> + Clone + serde::de::DeserializeOwned + std::fmt::Debug + Send + 'static,
        M: Send + 'static,
    {
        let (client, node, stop) = (options.client.clone(), options.node_name.clone(), options.stop.clone());
        let following = Box::pin(follow(client, config, node, wrap, updates.clone()));
        self.tasks.spawn(async move {
            stop.run_until_cancelled_owned(following).await;
        });
    }

    /// To be called between the network of a pod of this node and its first container: returns when the pod's network policies
    /// are in force. That may take until the API answers, so give it a deadline.
    ///
    /// # Errors
    /// The proxy ends.
    pub async fn isolate(&self, namespace: &str, name: &str, addresses: &[IpAddr]) -> Result<(), ProxyError> {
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
    }

    /// How much there is, and what keeping it takes.
    pub fn figures(&self) -> Figures {
        self.figures.read()
    }

    /// Waits until everything has ended after the stop.
    pub async fn stopped(self) {
        self.tasks.wait().await;
    }
}

/// Makes the rules that all Services share in the present network namespace, which should be one that is thrown away.
///
/// # Errors
/// What the kernel lacks for them: nftables, address translation or connection tracking.
pub fn probe() -> Result<(), ProxyError> {
    let mut keeper = Keeper::open(services::TABLE)?;
    let layout = Layout {
        pods: Vec::new(),
        node_ports: NodePorts::All,
    };
    keeper.ledger.claim(&Default::default(), 0, layout.pieces());
    keeper.rebuild()?;
    keeper.netlink.flows(Version::ALL[0], Protocol::Udp)?;
    Ok(())
}

/// Removes all rules of Services, network policies and host ports in the present network namespace. For a node that leaves
/// for good; fine if there are none. Blocks for the kernel's work.
///
/// # Errors
/// The first thing that couldn't be removed. The others are gone nevertheless.
pub fn reset() -> Result<(), ProxyError> {
    let removed = [
        engenho_nft::remove(&Table::inet(services::TABLE)),
        engenho_nft::remove(&Table::inet(policies::TABLE)),
        engenho_nft::hostports::reset(),
    ];
    removed.into_iter().collect::<Result<(), _>>()?;
    Ok(())
}
