//! At which addresses of the nodes a Service of type LoadBalancer can be reached.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::slices::zones::is_ready;

/// The class of Services that are reached at the nodes; those without a class are, too.
pub(super) const CLASS: &str = "engenho.io/node";
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const LEAVING: &str = "ToBeDeletedByClusterAutoscaler";

/// What is there.
pub(super) struct View<'a> {
    /// The Service.
    pub service: &'a Service,
    /// All Nodes.
    pub nodes: &'a [Arc<Node>],
    /// Its EndpointSlices; only needed if its traffic has to stay on the node.
    pub slices: &'a [Arc<EndpointSlice>],
    /// The other Services that are reached at the nodes.
    pub others: &'a [Arc<Service>],
    /// The ports of the nodes' own API.
    pub api_ports: &'a [u16],
}

/// Why a Service has no address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoAddress {
    /// Its port would hide the API.
    #[error("port {0} of the nodes is where they serve the API")]
    ApiPort(u16),
    /// Others have its ports at all nodes.
    #[error("other Services of type LoadBalancer have its ports at all nodes")]
    PortsTaken,
    /// No node can serve it.
    #[error("There are no available nodes for LoadBalancer")]
    NoNodes,
}

/// Whether a Service has the type and class.
pub(super) fn is_wanted(service: &Service) -> bool {
    let Some(spec) = &service.spec else { return false };
    spec.type_.as_deref() == Some("LoadBalancer")
        && spec.load_balancer_class.as_deref().is_none_or(|class| class == CLASS)
}

/// Whether traffic has to stay on the node that it comes to.
pub(super) fn is_local(service: &Service) -> bool {
    let policy = service
        .spec
        .as_ref()
        .and_then(|spec| spec.external_traffic_policy.as_deref());
    policy == Some("Local")
}

/// The addresses that a Service says it has.
pub(super) fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    balancer
        .and_then(|balancer| balancer.ingress.as_deref())
        .unwrap_or_default()
}

/// The ports at which a Service is reached, with their protocols.
pub(super) fn ports(service: &Service) -> BTreeSet<(i32, &str)> {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_deref());
    let ports = ports.unwrap_or_default().iter();
    ports
        .map(|port| (port.port, port.protocol.as_deref().unwrap_or("TCP")))
        .collect()
}

/// What counts of a Node: its addresses if it takes traffic from outside.
pub(super) fn offered(node: &Node) -> Option<Vec<(bool, IpAddr)>> {
    let metadata = &node.metadata;
    let taints = node
        .spec
        .as_ref()
        .and_then(|spec| spec.taints.as_deref())
        .unwrap_or_default();
    let is_out = metadata.deletion_timestamp.is_some()
        || metadata
            .labels
            .as_ref()
            .is_some_and(|labels| labels.contains_key(EXCLUDED))
        || taints.iter().any(|taint| taint.key == LEAVING);
    if is_out || !is_ready(node) {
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

/// Decides: the addresses, those of the Service's first family first.
pub(super) fn plan(view: &View<'_>) -> Result<Vec<LoadBalancerIngress>, NoAddress> {
    let ports = ports(view.service);
    if let Some(port) = view
        .api_ports
        .iter()
        .find(|port| ports.contains(&(i32::from(**port), "TCP")))
    {
        return Err(NoAddress::ApiPort(*port));
    }
    let serving = is_local(view.service).then(|| serving_nodes(view.slices));
    let nodes = view.nodes.iter().filter(|node| {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        serving.as_ref().is_none_or(|serving| serving.contains(name))
    });
    let offered: Vec<(bool, IpAddr)> = nodes.filter_map(|node| offered(node)).flatten().collect();
    // Who has addresses for the world is reached at those and at no others.
    let has_external = offered.iter().any(|(is_external, _)| *is_external);
    let addresses = offered.iter().filter(|(is_external, _)| *is_external == has_external);
    let addresses: BTreeSet<IpAddr> = addresses.map(|(_, address)| *address).collect();
    let families = view.service.spec.as_ref().and_then(|spec| spec.ip_families.as_deref());
    let mut ingress = Vec::new();
    let mut is_taken = false;
    for family in families.unwrap_or_default() {
        for address in addresses
            .iter()
            .filter(|address| address.is_ipv6() == (family == "IPv6"))
        {
            let address = address.to_string();
            if view
                .others
                .iter()
                .any(|other| takes(other, view.service, &ports, &address))
            {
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
        true => Err(NoAddress::NoNodes),
    }
}

/// The nodes with endpoints that are ready.
fn serving_nodes(slices: &[Arc<EndpointSlice>]) -> BTreeSet<&str> {
    let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
    let ready = endpoints.filter(|endpoint| {
        let conditions = endpoint.conditions.as_ref();
        conditions.and_then(|conditions| conditions.ready).unwrap_or(true)
    });
    ready.filter_map(|endpoint| endpoint.node_name.as_deref()).collect()
}

/// Whether another Service has one of the ports at an address. If both have, the older one keeps it.
fn takes(other: &Service, service: &Service, ports: &BTreeSet<(i32, &str)>, address: &str) -> bool {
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
    has(other) && !self::ports(other).is_disjoint(ports) && (!has(service) || age(other) < age(service))
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
