//! The fields of Services, EndpointSlices and the local Node that the Service proxy needs.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use engenho_nft::{Protocol, Version};
use foundation::ordered::Order;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

use crate::desired::Owner;
use crate::watch::CompactObject;

/// Default timeout of `ClientIP` session affinity.
const AFFINITY: Duration = Duration::from_secs(3 * 60 * 60);

/// A Service with a cluster IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceInfo {
    /// `namespace/name`
    pub name: Owner,
    /// Creation time, in seconds since the Unix epoch.
    pub since: i64,
    pub uid: Option<String>,
    /// Never empty.
    pub cluster_ips: Vec<IpAddr>,
    /// `externalIPs` and load balancer ingress IPs.
    pub external_ips: Vec<IpAddr>,
    /// The load balancer ingress IPs, sorted.
    pub balancer_ips: Vec<IpAddr>,
    /// The load balancer IPs that only sources in `allowed` may reach.
    pub guarded_ips: Vec<IpAddr>,
    /// `loadBalancerSourceRanges`
    pub allowed: Vec<IpNet>,
    pub ports: Vec<ServicePort>,
    /// `internalTrafficPolicy: Local`
    pub internal_local: bool,
    /// `externalTrafficPolicy: Local`
    pub external_local: bool,
    /// `sessionAffinity: ClientIP`
    pub affinity: Option<Duration>,
    /// `healthCheckNodePort`
    pub health_port: Option<u16>,
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServicePort {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
    pub node_port: Option<u16>,
}

/// An EndpointSlice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SliceInfo {
    /// `namespace/name`
    pub name: Owner,
    /// The owning Service, as `namespace/name`.
    pub service: Owner,
    pub ports: Vec<(String, Protocol, u16)>,
    pub endpoints: Vec<EndpointInfo>,
}

/// An endpoint of a slice. It serves all ports of the slice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndpointInfo {
    pub address: IpAddr,
    /// True if the endpoint is on this node.
    pub local: bool,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
    /// `hints.forZones`
    pub zones: Vec<Arc<str>>,
    /// True if `hints.forNodes` lists this node. `None` if there are no node hints.
    pub hinted: Option<bool>,
}

/// The local Node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    pub name: Owner,
    pub addresses: Vec<IpAddr>,
    /// `topology.kubernetes.io/zone`
    pub zone: Option<String>,
    /// False once the Node is being deleted or the cluster autoscaler is about to remove it.
    pub is_eligible: bool,
}

impl CompactObject for ServiceInfo {
    type Object = Service;
    type Shared = ();

    fn new(service: Service, _node: &str, (): &mut ()) -> Option<Self> {
        let spec = service.spec?;
        let metadata = service.metadata;
        let labels = metadata.labels.unwrap_or_default();
        if labels.contains_key("service.kubernetes.io/service-proxy-name")
            || labels.contains_key("service.kubernetes.io/headless")
            || spec.type_.as_deref() == Some("ExternalName")
        {
            return None;
        }
        let cluster_ips = spec
            .cluster_ips
            .or_else(|| spec.cluster_ip.map(|address| vec![address]));
        // A headless Service's `None` does not parse as an IP.
        let mut cluster_ips = addresses(cluster_ips);
        cluster_ips.truncate(Version::ALL.len());
        if cluster_ips.is_empty() {
            return None;
        }
        let status = service.status.and_then(|status| status.load_balancer);
        let balancer = status.and_then(|status| status.ingress).unwrap_or_default();
        // With `ipMode: Proxy`, traffic must pass through the load balancer, even from inside the cluster.
        let balancer = balancer
            .into_iter()
            .filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"));
        let mut balancer = addresses(Some(balancer.filter_map(|ingress| ingress.ip).collect()));
        balancer.order();
        balancer.dedup();
        let allowed: Vec<IpNet> = spec
            .load_balancer_source_ranges
            .iter()
            .flatten()
            .filter_map(|range| read_net(range))
            .collect();
        let restricted = spec
            .load_balancer_source_ranges
            .is_some_and(|ranges| !ranges.is_empty());
        let mut external_ips = addresses(spec.external_ips);
        external_ips.extend(&balancer);
        external_ips.order();
        external_ips.dedup();
        let by_client = spec.session_affinity.as_deref() == Some("ClientIP");
        let timeout = spec
            .session_affinity_config
            .and_then(|config| config.client_ip?.timeout_seconds);
        let timeout = timeout
            .and_then(|seconds| u64::try_from(seconds).ok())
            .map_or(AFFINITY, Duration::from_secs);
        let ports = spec.ports.unwrap_or_default().into_iter().filter_map(|port| {
            Some(ServicePort {
                name: port.name.unwrap_or_default(),
                protocol: read_protocol(port.protocol.as_deref())?,
                port: read_port(port.port)?,
                node_port: port.node_port.and_then(read_port),
            })
        });
        let reachable = matches!(spec.type_.as_deref(), Some("NodePort" | "LoadBalancer")) || !external_ips.is_empty();
        let external_local = reachable && spec.external_traffic_policy.as_deref() == Some("Local");
        Some(Self {
            name: format!("{}/{}", metadata.namespace?, metadata.name?).into(),
            since: metadata.creation_timestamp.map_or(0, |time| time.0.as_second()),
            cluster_ips,
            uid: metadata.uid,
            guarded_ips: if restricted { balancer.clone() } else { Vec::new() },
            balancer_ips: balancer,
            external_ips,
            allowed,
            ports: ports.collect(),
            internal_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
            external_local,
            affinity: by_client.then_some(timeout),
            health_port: spec
                .health_check_node_port
                .filter(|_| external_local)
                .and_then(read_port),
        })
    }

    fn name(&self) -> &Owner {
        &self.name
    }
}

impl CompactObject for NodeInfo {
    type Object = Node;
    type Shared = ();

    /// Ignores all other Nodes.
    fn new(node: Node, name: &str, (): &mut ()) -> Option<Self> {
        let found = node.metadata.name.filter(|found| found == name)?;
        let listed = node.status.and_then(|status| status.addresses).unwrap_or_default();
        let taints = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
        let is_scaled_down = taints.iter().any(|taint| taint.key == "ToBeDeletedByClusterAutoscaler");
        Some(Self {
            name: found.into(),
            is_eligible: node.metadata.deletion_timestamp.is_none() && !is_scaled_down,
            // Skip the host names in the list.
            addresses: listed.iter().filter_map(|listed| listed.address.parse().ok()).collect(),
            zone: node
                .metadata
                .labels
                .and_then(|mut labels| labels.remove("topology.kubernetes.io/zone")),
        })
    }

    fn name(&self) -> &Owner {
        &self.name
    }
}

impl CompactObject for SliceInfo {
    type Object = EndpointSlice;
    type Shared = ();

    fn new(slice: EndpointSlice, node: &str, (): &mut ()) -> Option<Self> {
        let namespace = slice.metadata.namespace?;
        let service = slice.metadata.labels?.remove("kubernetes.io/service-name")?;
        let version = match slice.address_type.as_str() {
            "IPv4" => Version::V4,
            "IPv6" => Version::V6,
            _ => return None,
        };
        let endpoints = slice.endpoints.unwrap_or_default().into_iter();
        let ports = slice.ports.unwrap_or_default().into_iter().filter_map(|port| {
            let protocol = read_protocol(port.protocol.as_deref())?;
            Some((port.name.unwrap_or_default(), protocol, read_port(port.port?)?))
        });
        Some(Self {
            name: format!("{namespace}/{}", slice.metadata.name?).into(),
            service: format!("{namespace}/{service}").into(),
            ports: ports.collect(),
            endpoints: endpoints
                .filter_map(|endpoint| read_endpoint(endpoint, version, node))
                .collect(),
        })
    }

    fn name(&self) -> &Owner {
        &self.name
    }
}

fn read_endpoint(endpoint: Endpoint, version: Version, node: &str) -> Option<EndpointInfo> {
    // An endpoint's addresses are interchangeable, and only the first is used.
    let address: IpAddr = endpoint.addresses.first()?.parse().ok()?;
    let conditions = endpoint.conditions.unwrap_or_default();
    let hints = endpoint.hints.unwrap_or_default();
    let nodes = hints.for_nodes.unwrap_or_default();
    let zones = hints.for_zones.unwrap_or_default();
    (Version::of(address) == version).then(|| EndpointInfo {
        address,
        local: endpoint.node_name.as_deref() == Some(node),
        ready: conditions.ready != Some(false),
        serving: conditions.serving != Some(false),
        terminating: conditions.terminating == Some(true),
        zones: zones.into_iter().map(|zone| zone.name.into()).collect(),
        hinted: (!nodes.is_empty()).then(|| nodes.iter().any(|hint| hint.name == node)),
    })
}

fn addresses(texts: Option<Vec<String>>) -> Vec<IpAddr> {
    texts.iter().flatten().filter_map(|text| text.parse().ok()).collect()
}

/// Parses a CIDR, or a bare IP as a single-address CIDR.
pub(crate) fn read_net(text: &str) -> Option<IpNet> {
    let text = text.trim();
    text.parse()
        .ok()
        .or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

pub(crate) fn read_protocol(text: Option<&str>) -> Option<Protocol> {
    text.unwrap_or("TCP").parse().ok()
}

pub(crate) fn read_port(port: i32) -> Option<u16> {
    u16::try_from(port).ok().filter(|&port| port != 0)
}
