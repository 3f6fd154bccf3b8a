//! Compact forms of NetworkPolicies, Pods and Namespaces.
//!
//! A peer or port that cannot be parsed allows nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use engenho_apimachinery::label_selector;
use engenho_apimachinery::selector::{Labels, Selector};
use engenho_nft::{Protocol, Version};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Container, Namespace, Pod};
use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::group::{Namespaces, PodPeer};
use super::hosts;
use crate::desired::Owner;
use crate::pool::Pool;
use crate::ranges::{self, Range};
use crate::services::info::{read_port, read_protocol};
use crate::watch::CompactObject;

/// Maximum number of a pod's ports that one name resolves to.
const SAME_NAME_MAX: usize = 8;

/// Direction of traffic, relative to the isolated pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    Ingress,
    Egress,
}

/// A NetworkPolicy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PolicyInfo {
    /// `namespace/name`
    pub name: Owner,
    /// Creation time, in seconds since the Unix epoch.
    pub since: i64,
    pub uid: Option<String>,
    /// `podSelector`: the pods that the policy isolates.
    pub pods: Selector,
    /// Ingress rules. `None` if the policy does not apply to ingress.
    pub ingress: Option<Vec<PolicyRule>>,
    /// Egress rules. `None` if the policy does not apply to egress.
    pub egress: Option<Vec<PolicyRule>>,
}

/// An ingress or egress rule: allows traffic with any of these peers on any of these ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PolicyRule {
    /// `None` matches all peers.
    pub peers: Option<Peers>,
    /// `None` matches all ports, and protocols without ports.
    pub ports: Option<Vec<Port>>,
}

/// The peers of a rule: pod selectors and `ipBlock` ranges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Peers {
    pub pods: BTreeSet<PodPeer>,
    /// Number of pod peers, plus the labels and values in their selectors.
    pub terms: usize,
    v4: Vec<Range>,
    v6: Vec<Range>,
}

/// Destination ports of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Port {
    /// An inclusive port range.
    Numbers(Protocol, u16, u16),
    /// A named port of the destination pod.
    Named(Protocol, Box<str>),
}

/// A named container port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamedPort {
    pub name: Box<str>,
    pub protocol: Protocol,
    pub number: u16,
}

/// A pod that has its own IPs, or a local pod that will get some.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodInfo {
    /// `namespace/name`
    pub name: Owner,
    pub labels: Arc<Labels>,
    /// Sorted pod IPs.
    pub addresses: Box<[IpAddr]>,
    /// Sorted named ports.
    pub ports: Arc<Vec<NamedPort>>,
    /// True if the pod is on this node.
    pub local: bool,
    /// True if the pod is terminating.
    pub terminating: bool,
}

/// A Namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NamespaceInfo {
    pub name: Owner,
    pub labels: Labels,
}

/// Interners for the labels and ports that many pods share.
#[derive(Debug, Default)]
pub(crate) struct PodPools {
    labels: Pool<Labels>,
    ports: Pool<Vec<NamedPort>>,
}

/// Returns the namespace in `namespace/name`.
pub(crate) fn namespace_of(name: &str) -> &str {
    name.split_once('/').map_or("", |(namespace, _)| namespace)
}

impl PolicyInfo {
    /// Returns whether a rule has the nodes' hosts as a peer.
    pub(crate) fn selects_hosts(&self) -> bool {
        let rules = self.ingress.iter().chain(&self.egress).flatten();
        let mut peers = rules.filter_map(|rule| rule.peers.as_ref());
        peers.any(|peers| peers.pods.iter().any(PodPeer::is_hosts))
    }

    /// Returns the rules for a direction, or `None` if the policy does not apply to it.
    pub(crate) fn allowed(&self, direction: Direction) -> Option<&[PolicyRule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

impl PodInfo {
    /// Returns the numbers of a named port. Several containers may use one name.
    pub(crate) fn ports_named<'a>(&'a self, name: &'a str, protocol: Protocol) -> impl Iterator<Item = u16> + 'a {
        let wanted = (name, protocol);
        let first = self.ports.partition_point(|port| (&*port.name, port.protocol) < wanted);
        let found = self.ports[first..].iter().take(SAME_NAME_MAX);
        found
            .take_while(move |port| (&*port.name, port.protocol) == wanted)
            .map(|port| port.number)
    }
}

impl Peers {
    /// Returns the `ipBlock` ranges of an IP family.
    pub(crate) fn blocks(&self, version: Version) -> &[Range] {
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
                read.terms += 1 + namespaces.into_iter().chain(pods).map(terms).sum::<usize>();
                if hosts::are_selected(namespaces, pods) {
                    read.pods.insert(PodPeer {
                        namespaces: Namespaces::Hosts,
                        pods: everything(),
                    });
                }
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

fn terms(selector: &LabelSelector) -> usize {
    let expressions = selector.match_expressions.iter().flatten();
    let values = expressions.map(|expression| expression.values.as_ref().map_or(0, Vec::len).max(1));
    selector.match_labels.as_ref().map_or(0, |labels| labels.len()) + values.sum::<usize>()
}

/// Returns the ranges of an `ipBlock`'s `cidr` minus its `except` list.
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
) -> PolicyRule {
    PolicyRule {
        peers: peers
            .filter(|peers| !peers.is_empty())
            .map(|peers| Peers::new(peers, namespace)),
        ports: ports
            .filter(|ports| !ports.is_empty())
            .map(|ports| ports.into_iter().filter_map(read_policy_port).collect()),
    }
}

impl CompactObject for PolicyInfo {
    type Object = NetworkPolicy;
    type Shared = ();

    fn new(policy: NetworkPolicy, _node: &str, (): &mut ()) -> Option<Self> {
        let (namespace, name) = (policy.metadata.namespace?, policy.metadata.name?);
        let spec = policy.spec.unwrap_or_default();
        let has = |kind: &str| spec.policy_types.iter().flatten().any(|found| found == kind);
        // Without `policyTypes`, a policy applies to ingress, and also to egress if it has egress rules.
        let untold = spec.policy_types.as_ref().is_none_or(Vec::is_empty);
        let (is_ingress, is_egress) = (
            untold || has("Ingress"),
            has("Egress") || (untold && spec.egress.is_some()),
        );
        let ingress = spec.ingress.unwrap_or_default().into_iter();
        let egress = spec.egress.unwrap_or_default().into_iter();
        Some(Self {
            name: format!("{namespace}/{name}").into(),
            since: policy.metadata.creation_timestamp.map_or(0, |time| time.0.as_second()),
            uid: policy.metadata.uid,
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

    /// Fails closed: isolates all pods of the namespace in both directions, and allows nothing.
    fn substitute(metadata: &ObjectMeta) -> Option<NetworkPolicy> {
        tracing::error!(
            namespace = metadata.namespace,
            name = metadata.name,
            "failed to decode NetworkPolicy; isolating all pods of its namespace"
        );
        Some(NetworkPolicy {
            metadata: metadata.clone(),
            spec: Some(NetworkPolicySpec {
                policy_types: Some(vec!["Ingress".into(), "Egress".into()]),
                ..NetworkPolicySpec::default()
            }),
        })
    }

    fn name(&self) -> &Owner {
        &self.name
    }
}

impl CompactObject for PodInfo {
    type Object = Pod;
    type Shared = PodPools;

    fn new(pod: Pod, node: &str, pools: &mut PodPools) -> Option<Self> {
        let (spec, status) = (pod.spec?, pod.status.unwrap_or_default());
        // Policies ignore host-network pods. Terminated pods have released their IPs.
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
        // Among init containers, only sidecars keep running.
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
            terminating: metadata.deletion_timestamp.is_some(),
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

impl CompactObject for NamespaceInfo {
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
