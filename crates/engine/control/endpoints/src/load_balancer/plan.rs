//! Selection of the node addresses that a LoadBalancer Service gets as ingress IPs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use engenho_controller_runtime::{PortUser, UsedPort};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::endpoint_slices::zones::is_ready;

/// The `loadBalancerClass` of this load balancer. Services without a class use it too.
pub const CLASS: &str = "engenho.io/node";
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const AUTOSCALER_TAINT: &str = "ToBeDeletedByClusterAutoscaler";

/// Inputs of [`plan`].
pub(super) struct View<'a> {
    /// The Service.
    pub service: &'a Service,
    /// All Nodes.
    pub nodes: &'a [Arc<Node>],
    /// The Service's EndpointSlices.
    pub slices: &'a [Arc<EndpointSlice>],
    /// The other Services that use this load balancer, or have external IPs.
    pub others: &'a [Arc<Service>],
    /// Ports on which the nodes serve the Kubernetes API.
    pub api_ports: &'a [u16],
    /// The ports that are in use on the nodes.
    pub used_ports: &'a [UsedPort],
}

/// Reason that a Service gets no ingress address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoAddress {
    /// A Service port would shadow the API server.
    #[error("port {0} is used by the API server on the nodes")]
    ApiPort(u16),
    /// A Service port would shadow a port of a member or its host.
    #[error("{}", describe(.0))]
    PortInUse(UsedPort),
    /// Other Services use the same ports on every node.
    #[error("the requested ports are used by other Services on all nodes")]
    PortsTaken,
    /// No node is eligible.
    #[error("There are no available nodes for LoadBalancer")]
    NoNodes,
}

/// Describes a conflict, with the way out.
pub(super) fn describe(used: &UsedPort) -> String {
    let user = match used.user {
        PortUser::Member => "engenho",
        PortUser::Host => "a process on the host",
        PortUser::Gateway => "the built-in gateway",
    };
    let (port, protocol, node) = (used.port, used.protocol, &used.node);
    format!("port {port}/{protocol} is used by {user} on node {node}; choose another port, or set --lb-pool")
}

/// Returns the Service's ports that are in use on a node.
pub(super) fn conflicts<'a>(view: &View<'a>) -> Vec<&'a UsedPort> {
    let ports = ports(view.service);
    let mut used: Vec<&UsedPort> = view.used_ports.iter().collect();
    used.retain(|used| ports.contains(&(i32::from(used.port), used.protocol)));
    used.retain(|used| match used.user {
        PortUser::Member => true,
        PortUser::Host => !is_own_endpoint(view, used),
        // The Service came first.
        PortUser::Gateway => ingress(view.service).is_empty(),
    });
    used
}

/// Returns whether the process on a port is a host-network endpoint of the Service, which then needs no forwarding.
/// Source ranges could not be enforced for it.
fn is_own_endpoint(view: &View<'_>, used: &UsedPort) -> bool {
    let spec = view.service.spec.as_ref();
    if spec.is_some_and(|spec| spec.load_balancer_source_ranges.iter().flatten().next().is_some()) {
        return false;
    }
    let node = view
        .nodes
        .iter()
        .find(|node| node.metadata.name.as_ref() == Some(&used.node));
    let addresses = node.and_then(|node| external_addresses(node)).unwrap_or_default();
    let has_port = |slice: &&Arc<EndpointSlice>| {
        let mut ports = slice.ports.iter().flatten();
        ports.any(|port| {
            port.port == Some(used.port.into()) && port.protocol.as_deref().unwrap_or("TCP") == used.protocol
        })
    };
    let endpoints = view
        .slices
        .iter()
        .filter(has_port)
        .flat_map(|slice| slice.endpoints.iter().flatten());
    endpoints
        .filter_map(|endpoint| endpoint.addresses.first()?.parse::<IpAddr>().ok())
        .any(|endpoint| addresses.iter().any(|(_, address)| *address == endpoint))
}

/// Returns whether a Service is of type LoadBalancer with this class or no class.
pub(super) fn is_wanted(service: &Service) -> bool {
    let Some(spec) = &service.spec else { return false };
    spec.type_.as_deref() == Some("LoadBalancer")
        && spec.load_balancer_class.as_deref().is_none_or(|class| class == CLASS)
}

/// Returns whether `externalTrafficPolicy` is `Local`.
pub(super) fn is_local(service: &Service) -> bool {
    let policy = service
        .spec
        .as_ref()
        .and_then(|spec| spec.external_traffic_policy.as_deref());
    policy == Some("Local")
}

/// Returns `status.loadBalancer.ingress`.
pub(super) fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    balancer
        .and_then(|balancer| balancer.ingress.as_deref())
        .unwrap_or_default()
}

/// Returns the external IPs that the Service proxy forwards.
pub fn external_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    let forwarded = service
        .spec
        .iter()
        .filter(|spec| spec.cluster_ip.as_deref() != Some("None") && spec.type_.as_deref() != Some("ExternalName"));
    let texts = forwarded.flat_map(|spec| spec.external_ips.iter().flatten());
    texts.filter_map(|text| text.parse().ok())
}

/// Returns the Service's ports with their protocols.
pub(super) fn ports(service: &Service) -> BTreeSet<(i32, &str)> {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_deref());
    let ports = ports.unwrap_or_default().iter();
    ports
        .map(|port| (port.port, port.protocol.as_deref().unwrap_or("TCP")))
        .collect()
}

/// Returns whether a Node is labelled to stay out of load balancers, or is being removed.
pub fn is_excluded_node(node: &Node) -> bool {
    let metadata = &node.metadata;
    let taints = node
        .spec
        .as_ref()
        .and_then(|spec| spec.taints.as_deref())
        .unwrap_or_default();
    metadata.deletion_timestamp.is_some()
        || metadata
            .labels
            .as_ref()
            .is_some_and(|labels| labels.contains_key(EXCLUDED))
        || taints.iter().any(|taint| taint.key == AUTOSCALER_TAINT)
}

/// Returns whether a Node is Ready, and not excluded from load balancers.
pub fn is_eligible_node(node: &Node) -> bool {
    !is_excluded_node(node) && is_ready(node)
}

/// Returns a Node's IPs, each flagged if it is an ExternalIP, or `None` if the Node is not eligible for load balancing.
pub(super) fn external_addresses(node: &Node) -> Option<Vec<(bool, IpAddr)>> {
    if !is_eligible_node(node) {
        return None;
    }
    let addresses = node.status.as_ref().and_then(|status| status.addresses.as_deref());
    let addresses = addresses.unwrap_or_default().iter().filter_map(|address| {
        let is_external = match address.type_.as_str() {
            "ExternalIP" => true,
            "InternalIP" => false,
            _ => return None,
        };
        Some((is_external, address.address.parse().ok()?))
    });
    Some(addresses.collect())
}

/// Returns the ingress addresses, those of the Service's primary IP family first.
pub(super) fn plan(view: &View<'_>) -> Result<Vec<LoadBalancerIngress>, NoAddress> {
    let ports = ports(view.service);
    if let Some(port) = view
        .api_ports
        .iter()
        .find(|port| ports.contains(&(i32::from(**port), "TCP")))
    {
        return Err(NoAddress::ApiPort(*port));
    }
    let conflicts = conflicts(view);
    if let Some(used) = conflicts.iter().find(|used| used.user == PortUser::Member) {
        return Err(NoAddress::PortInUse((*used).clone()));
    }
    let occupied = occupied_nodes(&conflicts, ports.len());
    let rivals = view
        .others
        .iter()
        .filter(|other| !self::ports(other).is_disjoint(&ports));
    let rivals: Vec<&Arc<Service>> = rivals.collect();
    let serving = is_local(view.service).then(|| serving_nodes(view.slices));
    let nodes = view.nodes.iter().filter(|node| {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        !occupied.contains(name) && serving.as_ref().is_none_or(|serving| serving.contains(name))
    });
    let external_addresses: Vec<(bool, IpAddr)> = nodes.filter_map(|node| external_addresses(node)).flatten().collect();
    // The proxy serves only published addresses, and an ExternalIP is often NATed to the InternalIP, so both are used.
    let of_kind = |is_external: bool| -> BTreeSet<IpAddr> {
        let found = external_addresses.iter().filter(|(kind, _)| *kind == is_external);
        found.map(|(_, address)| *address).collect()
    };
    let (external, internal) = (of_kind(true), of_kind(false));
    let addresses: Vec<IpAddr> = external.iter().chain(internal.difference(&external)).copied().collect();
    let families = view.service.spec.as_ref().and_then(|spec| spec.ip_families.as_deref());
    let mut ingress = Vec::new();
    let mut is_taken = false;
    for family in families.unwrap_or_default() {
        for address in addresses
            .iter()
            .filter(|address| address.is_ipv6() == (family == "IPv6"))
        {
            let address = address.to_string();
            if rivals.iter().any(|other| conflicts_with(other, view.service, &address)) {
                is_taken = true;
                continue;
            }
            ingress.push(LoadBalancerIngress {
                ip: Some(address),
                ip_mode: Some("VIP".to_owned()),
                ..LoadBalancerIngress::default()
            });
        }
    }
    match ingress.is_empty() {
        false => Ok(ingress),
        true if is_taken => Err(NoAddress::PortsTaken),
        true => Err(conflicts
            .first()
            .map_or(NoAddress::NoNodes, |used| NoAddress::PortInUse((*used).clone()))),
    }
}

/// Returns the nodes that cannot serve a Service with this many ports. The Service proxy skips a port of a host process,
/// so a Service on 22, 80 and 443 keeps a node that runs an SSH server.
fn occupied_nodes<'a>(conflicts: &[&'a UsedPort], ports: usize) -> BTreeSet<&'a str> {
    let mut taken: BTreeMap<&str, BTreeSet<(u16, &str)>> = BTreeMap::new();
    for used in conflicts {
        taken.entry(&used.node).or_default().insert((used.port, used.protocol));
    }
    let is_occupied = |used: &&&UsedPort| used.user != PortUser::Host || taken[used.node.as_str()].len() >= ports;
    conflicts
        .iter()
        .filter(is_occupied)
        .map(|used| used.node.as_str())
        .collect()
}

/// Returns the nodes that have ready endpoints.
fn serving_nodes(slices: &[Arc<EndpointSlice>]) -> BTreeSet<&str> {
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let ready = endpoints.filter(|endpoint| {
        let conditions = endpoint.conditions.as_ref();
        conditions.and_then(|conditions| conditions.ready).unwrap_or(true)
    });
    ready.filter_map(|endpoint| endpoint.node_name.as_deref()).collect()
}

/// Returns whether `other`, which has a port in common, holds an address. If both Services hold it, the older one wins.
/// An external IP holds it against other namespaces that do not have it yet.
fn conflicts_with(other: &Service, service: &Service, address: &str) -> bool {
    let has = |service: &Service| {
        ingress(service)
            .iter()
            .any(|ingress| ingress.ip.as_deref() == Some(address))
    };
    let age = |service: &Service| {
        let metadata = &service.metadata;
        (
            metadata.creation_timestamp.as_ref().map(|time| time.0),
            metadata.uid.clone(),
        )
    };
    let is_external = other.metadata.namespace != service.metadata.namespace
        && external_ips(other).any(|ip| address.parse() == Ok(ip));
    match has(service) {
        true => has(other) && age(other) < age(service),
        false => has(other) || is_external,
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
