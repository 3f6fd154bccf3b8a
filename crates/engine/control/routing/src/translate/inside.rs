//! The cluster's addresses beyond its CIDRs. The data plane lets no outside name lead to them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use engenho_controller_runtime::Key;
use engenho_gateway_config::outside::{ALL_PORTS, CLUSTER_ADDRESSES, effective, is_forbidden};
use engenho_gateway_config::{self as config, Backend, Entry};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Pod, Service};

use super::backends::BackendId;
use super::report::Problem;
use super::{Layout, Network};

/// Pairs of address and port for the pods, and for the Services, of one namespace. An excess leaves only its own unlisted.
const PER_NAMESPACE_MAX: usize = 4_096;
const PER_NODE_MAX: usize = 64;

/// The addresses of each Node, pod and Service that has any to list, by kind and key.
pub(crate) type Listed = BTreeMap<(&'static str, Key), Vec<SocketAddr>>;

fn is_in_ranges(layout: &Layout, address: IpAddr) -> bool {
    let mut ranges = layout.ranges.iter().filter_map(|range| range.parse::<IpNet>().ok());
    ranges.any(|range| range.contains(&address))
}

pub(crate) fn of_node(node: &Node) -> Vec<SocketAddr> {
    let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.filter_map(|listed| Some(SocketAddr::new(listed.address.parse().ok()?, ALL_PORTS)))
        .take(PER_NODE_MAX)
        .collect()
}

/// Returns the addresses that another CNI plugin has given a pod from its own ranges. A finished pod has returned them.
pub(crate) fn of_pod(pod: &Pod, layout: &Layout) -> Vec<SocketAddr> {
    let is_on_host = pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
    pod.status
        .iter()
        .filter(|status| !is_on_host && !matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")))
        .flat_map(|status| status.pod_ips.iter().flatten())
        .filter_map(|listed| listed.ip.parse().ok())
        .filter(|address| !is_in_ranges(layout, *address))
        .map(|address| SocketAddr::new(address, ALL_PORTS))
        .collect()
}

/// Only the Service's own ports count, because an external IP may be that of a router.
pub(crate) fn of_service(service: &Service, layout: &Layout) -> Vec<SocketAddr> {
    let Some(spec) = &service.spec else { return Vec::new() };
    let balanced = service
        .status
        .iter()
        .filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let balanced = balanced.flatten().filter_map(|ingress| ingress.ip.as_ref());
    let tcp = spec
        .ports
        .iter()
        .flatten()
        .filter(|port| port.protocol.as_deref().unwrap_or("TCP") == "TCP");
    let ports = Vec::from_iter(tcp.filter_map(|port| u16::try_from(port.port).ok()));
    balanced
        .chain(spec.cluster_ips.iter().chain(&spec.external_ips).flatten())
        .filter_map(|address| address.parse().ok())
        .filter(|address| !is_in_ranges(layout, *address))
        .flat_map(|address| ports.iter().map(move |port| SocketAddr::new(address, *port)))
        .take(PER_NAMESPACE_MAX)
        .collect()
}

/// Returns the warning for an outside server at which a member's gateway has found a fault.
pub(crate) fn reported_fault(backend: &BackendId, network: &Network<'_>) -> Option<Problem> {
    let (host, port) = backend.external.as_ref()?;
    let key = backend.key();
    let mut gateways = network.hosts.iter().filter(|member| member.serves_gateways);
    let why = gateways.find_map(|member| network.reports.get(&member.name)?.faults.get(&key))?;
    Some(Problem::new("OutsideServerRefused", format!("{host}:{port} {why}")))
}

pub(crate) struct Inside(BTreeSet<SocketAddr>);

impl Inside {
    /// `forwarders` are the routers and proxies that the settings list.
    pub(crate) fn new(network: &Network<'_>, forwarders: &[IpAddr]) -> Self {
        let mut whole: Vec<IpAddr> = network
            .allocations
            .by_owner
            .values()
            .flatten()
            .flatten()
            .copied()
            .collect();
        whole.extend(forwarders);
        for host in network.hosts {
            whole.extend(
                network
                    .reports
                    .get(&host.name)
                    .into_iter()
                    .flat_map(|report| &report.addresses),
            );
            whole.extend(host.addresses.iter().chain(&host.serves_api_at));
            whole.extend(host.networks.iter().map(IpNet::addr));
        }
        let mut all = BTreeSet::from_iter(whole.into_iter().map(|address| SocketAddr::new(address, ALL_PORTS)));
        // Nodes have no namespace.
        let mut room = BTreeMap::from([(("Node", ""), usize::MAX)]);
        for ((kind, key), addresses) in network.listed {
            let room = room.entry((kind, &key.namespace)).or_insert(PER_NAMESPACE_MAX);
            all.extend(addresses.iter().take(*room));
            *room = room.saturating_sub(addresses.len());
        }
        Self(all)
    }

    /// Returns the warning for an outside server that is given by an address which the data plane refuses.
    pub(crate) fn refusal(&self, backend: &BackendId, layout: &Layout) -> Option<Problem> {
        let (host, port) = backend.external.as_ref()?;
        let address = effective(host.parse().ok()?);
        let has = |port| self.0.contains(&SocketAddr::new(address, port));
        let why = if is_forbidden(address) {
            "is a loopback, link-local, multicast or metadata address, and gets no requests"
        } else if has(ALL_PORTS) || has(*port) || is_in_ranges(layout, address) {
            "is an address of the cluster, not of an outside server: name the Service as NAME.NAMESPACE.svc, or use a \
             Service with an EndpointSlice"
        } else {
            return None;
        };
        Some(Problem::new("RefNotPermitted", format!("{host} {why}")))
    }

    pub(crate) fn into_entry(self) -> (config::Key, Arc<Entry>) {
        let list = Backend {
            endpoints: Vec::from_iter(self.0),
            ..Backend::default()
        };
        (CLUSTER_ADDRESSES.into(), Arc::new(Entry::Backend(list)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::addresses::plan::Allocations;
    use crate::host::Host;
    use crate::translate::Cluster;
    use crate::translate::offline::Named;

    #[test]
    fn only_running_pods_outside_the_cidr_are_listed() {
        for (ip, phase, is_on_host, count) in [
            ("192.0.2.1", "Running", false, 1),
            ("192.0.2.1", "Running", true, 0),
            ("192.0.2.1", "Succeeded", false, 0),
            ("10.244.0.9", "Running", false, 0),
        ] {
            let pod = json!({
                "metadata": {}, "spec": {"containers": [], "hostNetwork": is_on_host},
                "status": {"phase": phase, "podIPs": [{"ip": ip}]},
            });
            let listed = of_pod(&from_value(pod).unwrap(), Named::default().layout());
            assert_eq!(listed.len(), count, "{ip} {phase} {is_on_host}");
        }
    }

    #[test]
    fn nodes_virtual_ips_and_services_are_listed_within_each_namespaces_limit() {
        let ip = |host: u8| IpAddr::from([192, 0, 2, host]);
        let node = json!({"metadata": {}, "status": {"addresses": [{"type": "ExternalIP", "address": ip(5)}]}});
        let service = json!({"metadata": {}, "status": {"loadBalancer": {"ingress": [{"ip": ip(6)}]}}, "spec": {
            "clusterIPs": ["10.244.0.9", ip(7)], "externalIPs": [ip(8)],
            "ports": [{"port": 80}, {"port": 53, "protocol": "UDP"}],
        }});
        let many = Vec::from_iter((1..=PER_NAMESPACE_MAX).map(|port| SocketAddr::new(ip(9), port as u16)));
        let Inside(all) = Inside::new(
            &Network {
                hosts: &[Host {
                    addresses: vec![ip(1)],
                    networks: vec![IpNet::new(ip(2), 24).unwrap()],
                    serves_api_at: Some(ip(3)),
                    ..Host::default()
                }],
                allocations: &Allocations {
                    has_pool: true,
                    by_owner: [("Gateway/a/g".to_owned(), Ok(vec![ip(4)]))].into(),
                },
                balancers: &[],
                listed: &Listed::from([
                    (("Node", Key::new("", "node")), of_node(&from_value(node).unwrap())),
                    (("Service", Key::new("a", "many")), many.clone()),
                    (("Service", Key::new("a", "more")), vec![SocketAddr::new(ip(10), 80)]),
                    (
                        ("Service", Key::new("b", "web")),
                        of_service(&from_value(service).unwrap(), Named::default().layout()),
                    ),
                ]),
                reports: &BTreeMap::new(),
            },
            &[],
        );
        let expected = (1..=8).map(|host| SocketAddr::new(ip(host), if host <= 5 { ALL_PORTS } else { 80 }));
        assert_eq!(all, expected.chain(many).collect());
    }
}
