//! The addresses and ports on which a Service receives traffic, and whether a tenant may have them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use engenho_apimachinery::json::{int, items, text, texts};
use engenho_apiserver::object;
use serde_json::Value;

use crate::addresses::pool::Pool;

/// The annotation of a Namespace that grants addresses to its Services.
pub(crate) const GRANT: &str = "engenho.io/external-ips";
/// The name of all Nodes' addresses in a grant.
const NODES: &str = "nodes";
/// kube-vip announces whatever this asks for. The annotations of other load balancers select from a pool.
const KUBE_VIP_ADDRESSES: &str = "kube-vip.io/loadbalancerIPs";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Address {
    Ip(IpAddr),
    /// The addresses of all Nodes.
    Nodes,
    /// A text that another proxy or load balancer may still take for an address, such as `192.000.2.1`.
    Invalid(String),
}

impl Address {
    pub(crate) fn parse(text: &str) -> Self {
        match text.trim().parse::<IpAddr>() {
            Ok(ip) => Self::Ip(ip.to_canonical()),
            Err(_) => Self::Invalid(text.to_owned()),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Port {
    number: u16,
    protocol: &'static str,
}

impl Port {
    /// Reads the number in `field` of a Service's or a container's port.
    pub(crate) fn of(port: &Value, field: &str) -> Option<Self> {
        let number = u16::try_from(int(&port[field])).ok().filter(|number| *number != 0)?;
        Self::new(number, port["protocol"].as_str().unwrap_or("TCP"))
    }

    fn new(number: u16, protocol: &str) -> Option<Self> {
        let protocol = ["TCP", "UDP", "SCTP"].into_iter().find(|known| *known == protocol)?;
        Some(Self { number, protocol })
    }
}

/// Returns a Service's node ports, including that of its health check.
pub(crate) fn node_ports(service: &Value) -> BTreeSet<u16> {
    let spec = &service["spec"];
    let ports = items(&spec["ports"]).iter().map(|port| Port::of(port, "nodePort"));
    let all = ports.chain([Port::of(spec, "healthCheckNodePort")]);
    all.flatten().map(|port| port.number).collect()
}

/// An address and a port, written as `192.0.2.1:80/TCP` or `nodes:80/TCP`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Frontend {
    pub address: Address,
    pub port: Port,
}

impl Frontend {
    fn parse(text: &str) -> Option<Self> {
        let (socket, protocol) = text.split_once('/').unwrap_or((text, "TCP"));
        let (address, number) = match socket.split_once(':')? {
            (NODES, number) => (Address::Nodes, number.parse().ok()?),
            _ => {
                let socket: SocketAddr = socket.parse().ok()?;
                (Address::Ip(socket.ip().to_canonical()), socket.port())
            }
        };
        let port = Port::new(number, protocol)?;
        Some(Self { address, port })
    }
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Port { number, protocol } = self.port;
        match &self.address {
            Address::Ip(ip) => write!(f, "{}/{protocol}", SocketAddr::new(*ip, number)),
            Address::Nodes => write!(f, "{NODES}:{number}/{protocol}"),
            Address::Invalid(text) => write!(f, "{text}:{number}/{protocol}"),
        }
    }
}

/// The value of [`GRANT`]: frontends, and addresses in the form of a pool. An invalid entry grants nothing.
#[derive(Debug, Default)]
pub(crate) struct Granted {
    frontends: BTreeSet<Frontend>,
    ranges: Vec<Pool>,
}

impl Granted {
    pub(crate) fn parse(list: &str) -> Self {
        let mut granted = Self::default();
        for entry in list.split(',').map(str::trim) {
            granted.frontends.extend(Frontend::parse(entry));
            granted.ranges.extend(entry.parse::<Pool>().ok());
        }
        granted
    }
}

/// The way in which a Service gets an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// `spec.externalIPs`
    External,
    /// A request to the Service's load balancer.
    Requested,
    /// `status.loadBalancer`
    Assigned,
}

/// The load balancer that serves a Service of that type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Balancer {
    Nodes,
    /// It hands out only free addresses of the pool.
    Pool,
    Other,
}

/// A Service's frontends besides its cluster IPs and node ports: each address with each port.
#[derive(Debug, Default)]
pub(crate) struct Exposure {
    addresses: BTreeSet<(Source, Address)>,
    ports: BTreeSet<Port>,
}

impl Exposure {
    pub(crate) fn of(service: &Value, balancer: Balancer) -> Self {
        let spec = &service["spec"];
        let mut exposure = Self::default();
        // No proxy forwards these.
        if spec["clusterIP"] == "None" || spec["type"] == "ExternalName" {
            return exposure;
        }
        let ports = items(&spec["ports"]).iter();
        exposure.ports.extend(ports.filter_map(|port| Port::of(port, "port")));
        let mut add = |source, text: &str| {
            let address = (!text.is_empty()).then(|| (source, Address::parse(text)));
            exposure.addresses.extend(address);
        };
        texts(&spec["externalIPs"]).for_each(|ip| add(Source::External, ip));
        for ingress in items(&service["status"]["loadBalancer"]["ingress"]) {
            add(Source::Assigned, text(&ingress["ip"]));
        }
        match balancer {
            _ if spec["type"] != "LoadBalancer" => {}
            Balancer::Nodes => _ = exposure.addresses.insert((Source::Requested, Address::Nodes)),
            Balancer::Pool => {}
            Balancer::Other => {
                add(Source::Requested, text(&spec["loadBalancerIP"]));
                let listed = text(&service["metadata"]["annotations"][KUBE_VIP_ADDRESSES]);
                listed.split(',').for_each(|ip| add(Source::Requested, ip));
            }
        }
        exposure
    }

    /// Adds the addresses that the same Service has with another load balancer.
    pub(crate) fn extend(&mut self, other: Self) {
        self.addresses.extend(other.addresses);
    }

    /// Returns the frontends that `old` lacks.
    pub(crate) fn beyond(&self, old: &Self) -> impl Iterator<Item = (Source, Frontend)> {
        let all = Vec::from_iter(self.ports.iter().copied());
        let added = Vec::from_iter(self.ports.difference(&old.ports).copied());
        self.addresses.iter().flat_map(move |entry| {
            let ports = if old.addresses.contains(entry) { &added } else { &all };
            ports.clone().into_iter().map(move |port| {
                let address = entry.1.clone();
                (entry.0, Frontend { address, port })
            })
        })
    }

    /// Returns the addresses to which traffic is sent now.
    pub(crate) fn served(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().filter_map(|entry| match entry {
            (Source::External | Source::Assigned, Address::Ip(ip)) => Some(*ip),
            _ => None,
        })
    }
}

/// The reason that a tenant may not have a frontend. It names no other namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("its address belongs to no Node and is not in --lb-pool")]
    Outside,
    #[error("its address is in use outside this namespace")]
    AddressInUse,
    #[error("its port is in use outside this namespace")]
    PortInUse,
    #[error("its port is in the range of node ports")]
    NodePortRange,
}

/// The cluster's addresses, and the namespaces that use them.
#[derive(Debug)]
pub(crate) struct Addresses {
    pub nodes: BTreeSet<IpAddr>,
    node_ports: RangeInclusive<u16>,
    pool: Option<Pool>,
    /// The namespaces of each virtual IP's users. The API and the Ingresses count as a namespace without a name.
    pub leased: BTreeMap<IpAddr, Vec<String>>,
    /// Each Service's namespace and ports.
    services: Vec<(String, BTreeSet<Port>)>,
    /// Indexes into `services`.
    by_address: BTreeMap<IpAddr, Vec<usize>>,
    /// The namespaces that use a port on the Nodes, in any way.
    on_nodes: BTreeMap<Port, BTreeSet<String>>,
    /// The same for node ports and host ports, which apply to all of their addresses.
    on_every_node: BTreeMap<Port, BTreeSet<String>>,
}

impl Addresses {
    pub(crate) fn new(pool: Option<Pool>, node_ports: RangeInclusive<u16>) -> Self {
        Self {
            nodes: BTreeSet::new(),
            node_ports,
            pool,
            leased: BTreeMap::new(),
            services: Vec::new(),
            by_address: BTreeMap::new(),
            on_nodes: BTreeMap::new(),
            on_every_node: BTreeMap::new(),
        }
    }

    /// Adds a Service. `nodes` must be complete.
    pub(crate) fn add_service(&mut self, service: &Value) {
        let namespace = object::namespace(service);
        let exposure = Exposure::of(service, Balancer::Pool);
        for ip in exposure.served() {
            self.by_address.entry(ip).or_default().push(self.services.len());
        }
        if exposure.served().any(|ip| self.nodes.contains(&ip)) {
            for port in &exposure.ports {
                self.on_nodes.entry(*port).or_default().insert(namespace.to_owned());
            }
        }
        self.services.push((namespace.to_owned(), exposure.ports));
        self.add_ports_of_nodes(namespace, &service["spec"]["ports"], "nodePort");
    }

    pub(crate) fn add_pod(&mut self, pod: &Value) {
        if matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed") {
            return;
        }
        let spec = &pod["spec"];
        for container in items(&spec["containers"]).iter().chain(items(&spec["initContainers"])) {
            self.add_ports_of_nodes(object::namespace(pod), &container["ports"], "hostPort");
        }
    }

    fn add_ports_of_nodes(&mut self, namespace: &str, ports: &Value, field: &str) {
        for port in items(ports).iter().filter_map(|port| Port::of(port, field)) {
            for users in [&mut self.on_nodes, &mut self.on_every_node] {
                users.entry(port).or_default().insert(namespace.to_owned());
            }
        }
    }

    /// Checks a frontend that a tenant adds to a Service in `namespace`. Only a grant of exactly this frontend lets her
    /// take what another namespace uses.
    pub(crate) fn check(
        &self,
        namespace: &str,
        granted: &Granted,
        source: Source,
        frontend: &Frontend,
    ) -> Result<(), Refusal> {
        let port = frontend.port;
        let ip = match &frontend.address {
            Address::Ip(ip) => Some(*ip),
            Address::Nodes => None,
            Address::Invalid(_) => return Err(Refusal::Outside),
        };
        let is_on_node = ip.is_none_or(|ip| self.nodes.contains(&ip));
        let address = Address::Nodes;
        if granted.frontends.contains(frontend) || is_on_node && granted.frontends.contains(&Frontend { address, port })
        {
            return Ok(());
        }
        let has_others = |users: &BTreeMap<Port, BTreeSet<String>>| {
            let mut users = users.get(&port).into_iter().flatten();
            users.any(|user| user != namespace)
        };
        let others = || {
            let indexes = ip.and_then(|ip| self.by_address.get(&ip)).into_iter().flatten();
            let services = indexes.map(|index| &self.services[*index]);
            services.filter(|(of, _)| of != namespace)
        };
        if others().any(|(_, ports)| ports.contains(&port))
            || is_on_node && has_others(&self.on_every_node)
            || ip.is_none() && has_others(&self.on_nodes)
        {
            return Err(Refusal::PortInUse);
        }
        // Any Service may get that node port later.
        if is_on_node && self.node_ports.contains(&port.number) {
            return Err(Refusal::NodePortRange);
        }
        let Some(ip) = ip.filter(|_| !is_on_node && source != Source::Assigned) else {
            return Ok(());
        };
        if self.leased.get(&ip).into_iter().flatten().any(|user| user != namespace) {
            Err(Refusal::AddressInUse)
        } else if granted.ranges.iter().any(|range| range.contains(ip)) {
            Ok(())
        } else if !self.pool.as_ref().is_some_and(|pool| pool.contains(ip)) {
            Err(Refusal::Outside)
        } else if others().next().is_some() {
            Err(Refusal::AddressInUse)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn written_frontend_grants_only_itself(ip: Option<IpAddr>, number: u16, other in "[^,0-9]{0,20}") {
            let address = ip.map_or(Address::Nodes, |ip| Address::Ip(ip.to_canonical()));
            let frontend = Frontend { address, port: Port::new(number, "UDP").unwrap() };
            let granted = Granted::parse(&format!("x{other}, {frontend}"));
            prop_assert!(granted.ranges.is_empty());
            prop_assert_eq!(Vec::from_iter(granted.frontends), [frontend]);
        }
    }
}
