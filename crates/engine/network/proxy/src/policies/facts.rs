//! What counts of NetworkPolicies, pods and namespaces, as small as it can be kept.
//!
//! What can't be read allows nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use engenho_apimachinery::label_selector;
use engenho_apimachinery::selector::{Labels, Selector};
use engenho_nft::{Protocol, Version};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Container, Namespace, Pod};
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::group::{Namespaces, PodPeer};
use crate::ledger::Owner;
use crate::pool::Pool;
use crate::ranges::{self, Range};
use crate::services::facts::{read_port, read_protocol};
use crate::watch::Fact;

/// Which way traffic goes, seen from a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Ingress,
    Egress,
}

/// A network policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyFacts {
    /// `namespace/name`
    pub name: Owner,
    /// The pods that it isolates.
    pub pods: Selector,
    /// What may come in, if it says anything about that.
    pub ingress: Option<Vec<Allowed>>,
    /// What may go out, if it says anything about that.
    pub egress: Option<Vec<Allowed>>,
}

/// A rule: traffic with one of these peers at one of these ports is allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Allowed {
    /// `None` is everybody.
    pub peers: Option<Peers>,
    /// `None` is every port, and traffic without ports.
    pub ports: Option<Vec<Port>>,
}

/// The other end of allowed traffic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peers {
    pub pods: BTreeSet<PodPeer>,
    v4: Vec<Range>,
    v6: Vec<Range>,
}

/// Ports of the pod that is talked to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Port {
    /// From the first to the last, both included.
    Numbers(Protocol, u16, u16),
    /// The one that has this name there.
    Named(Protocol, Box<str>),
}

/// A port of a pod that has a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedPort {
    pub name: Box<str>,
    pub protocol: Protocol,
    pub number: u16,
}

/// A pod with addresses of its own, or one of this node that is to get some.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodFacts {
    /// `namespace/name`
    pub name: Owner,
    pub labels: Arc<Labels>,
    /// In order.
    pub addresses: Box<[IpAddr]>,
    pub ports: Arc<Vec<NamedPort>>,
    /// It is on this node.
    pub local: bool,
    /// It is being deleted.
    pub ending: bool,
}

/// A namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamespaceFacts {
    pub name: Owner,
    pub labels: Labels,
}

/// What many pods have in common.
#[derive(Debug, Default)]
pub struct PodPools {
    labels: Pool<Labels>,
    ports: Pool<Vec<NamedPort>>,
}

/// The namespace in `namespace/name`.
pub fn namespace_of(name: &str) -> &str {
    name.split_once('/').map_or("", |(namespace, _)| namespace)
}

impl PolicyFacts {
    /// What it allows in a direction, if it says anything about that.
    pub fn allowed(&self, direction: Direction) -> Option<&[Allowed]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

impl Peers {
    /// Addresses in its `ipBlock`s.
    pub fn blocks(&self, version: Version) -> &[Range] {
        match version {
            Version::V4 => &self.v4,
            Version::V6 => &self.v6,
        }
    }

    fn new(peers: Vec<NetworkPolicyPeer>, namespace: &str) -> Self {
        let mut read = Self::default();
        for peer in peers {
            if let Some(block) = peer.ip_block {
                if let Some((version, ranges)) = read_block(&block) {
                    match version {
                        Version::V4 => read.v4.extend(ranges),
                        Version::V6 => read.v6.extend(ranges),
                    }
                }
            } else if peer.pod_selector.is_some() || peer.namespace_selector.is_some() {
                let everything = || Selector::of_labels(&Labels::new());
                let namespaces = peer.namespace_selector.as_ref();
                let pods = peer.pod_selector.as_ref();
                read.pods.insert(PodPeer {
                    namespaces: match namespaces {
                        Some(selector) => Namespaces::Selected(label_selector!(Some(selector))),
                        None => Namespaces::One(namespace.into()),
                    },
                    pods: pods.map_or_else(everything, |selector| label_selector!(Some(selector))),
                });
            }
        }
        read.v4 = ranges::join(read.v4);
        read.v6 = ranges::join(read.v6);
        read
    }
}

/// The addresses of a block without its exceptions.
fn read_block(block: &IPBlock) -> Option<(Version, Vec<Range>)> {
    let net: IpNet = block.cidr.parse().ok()?;
    let version = Version::of(net.addr());
    let except: Result<Vec<IpNet>, _> = block.except.iter().flatten().map(|except| except.parse()).collect();
    let except = ranges::of_nets(&except.ok()?, version);
    Some((version, ranges::without(Range::of(&net), &except)))
}

fn read_policy_port(port: NetworkPolicyPort) -> Option<Port> {
    let protocol = read_protocol(port.protocol.as_deref())?;
    match port.port {
        None => Some(Port::Numbers(protocol, 0, u16::MAX)),
        Some(IntOrString::Int(first)) => {
            let first = read_port(first)?;
            let last = port.end_port.map_or(Some(first), read_port)?;
            (first <= last).then_some(Port::Numbers(protocol, first, last))
        }
        Some(IntOrString::String(name)) => Some(Port::Named(protocol, name.into())),
    }
}

fn read_allowed(
    peers: Option<Vec<NetworkPolicyPeer>>,
    ports: Option<Vec<NetworkPolicyPort>>,
    namespace: &str,
) -> Allowed {
    Allowed {
        peers: peers
            .filter(|peers| !peers.is_empty())
            .map(|peers| Peers::new(peers, namespace)),
        ports: ports
            .filter(|ports| !ports.is_empty())
            .map(|ports| ports.into_iter().filter_map(read_policy_port).collect()),
    }
}

impl Fact for PolicyFacts {
    type Object = NetworkPolicy;
    type Shared = ();

    fn new(policy: NetworkPolicy, _node: &str, (): &mut ()) -> Option<Self> {
        let (namespace, name) = (policy.metadata.namespace?, policy.metadata.name?);
        let spec = policy.spec.unwrap_or_default();
        let has = |kind: &str| spec.policy_types.iter().flatten().any(|found| found == kind);
        // Without types each policy is about what comes in, and about what goes out if it has rules for that.
        let untold = spec.policy_types.as_ref().is_none_or(Vec::is_empty);
        let (is_ingress, is_egress) = (
            untold || has("Ingress"),
            has("Egress") || (untold && spec.egress.is_some()),
        );
        let ingress = spec.ingress.unwrap_or_default().into_iter();
        let egress = spec.egress.unwrap_or_default().into_iter();
        Some(Self {
            name: format!("{namespace}/{name}").into(),
            pods: label_selector!(Some(&spec.pod_selector.unwrap_or_default())),
            ingress: is_ingress.then(|| {
                ingress
                    .map(|rule| read_allowed(rule.from, rule.ports, &namespace))
                    .collect()
            }),
            egress: is_egress.then(|| {
                egress
                    .map(|rule| read_allowed(rule.to, rule.ports, &namespace))
                    .collect()
            }),
        })
    }

    fn name(&self) -> &Owner {
        &self.name
    }
}

impl Fact for PodFacts {
    type Object = Pod;
    type Shared = PodPools;

    fn new(pod: Pod, node: &str, pools: &mut PodPools) -> Option<Self> {
        let (spec, status) = (pod.spec?, pod.status.unwrap_or_default());
        // Pods on the network of their node are no pods for policies. Others give their address back when they end.
        if spec.host_network == Some(true) || matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")) {
            return None;
        }
        let listed = status.pod_ips.unwrap_or_default().into_iter().map(|listed| listed.ip);
        let mut addresses: Vec<IpAddr> = listed
            .chain(status.pod_ip)
            .filter_map(|address| address.parse().ok())
            .collect();
        addresses.sort_unstable();
        addresses.dedup();
        let local = spec.node_name.as_deref() == Some(node);
        if addresses.is_empty() && !local {
            return None;
        }
        // Of those that run before others only sidecars stay.
        let sidecars = spec.init_containers.unwrap_or_default().into_iter();
        let sidecars = sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always"));
        let mut ports: Vec<NamedPort> = sidecars.chain(spec.containers).flat_map(named_ports).collect();
        ports.sort_unstable();
        ports.dedup();
        let metadata = pod.metadata;
        Some(Self {
            name: format!("{}/{}", metadata.namespace?, metadata.name?).into(),
            labels: pools.labels.share(metadata.labels.unwrap_or_default()),
            addresses: addresses.into(),
            ports: pools.ports.share(ports),
            local,
            ending: metadata.deletion_timestamp.is_some(),
        })
    }

    fn name(&self) -> &Owner {
        &self.name
    }
}

fn named_ports(container: Container) -> impl Iterator<Item = NamedPort> {
    container.ports.unwrap_or_default().into_iter().filter_map(|port| {
        Some(NamedPort {
            name: port.name?.into(),
            protocol: read_protocol(port.protocol.as_deref())?,
            number: read_port(port.container_port)?,
        })
    })
}

impl Fact for NamespaceFacts {
    type Object = Namespace;
    type Shared = ();

    fn new(namespace: Namespace, _node: &str, (): &mut ()) -> Option<Self> {
        Some(Self {
            name: namespace.metadata.name?.into(),
            labels: namespace.metadata.labels.unwrap_or_default(),
        })
    }

    fn name(&self) -> &Owner {
        &self.name
    }
}
