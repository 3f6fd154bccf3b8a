//! The nftables elements and chains that one Service needs. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use engenho_nft::reserved::{Destination, Holder, Reserved};
use engenho_nft::{Chain, Element, Name, Protocol, Value, Verdict, Version, join};

use super::budget::Cost;
use super::conntrack::{Frontend, UdpPort};
use super::endpoints::{Candidate, SelectedEndpoints, Target, choose};
use super::info::{ServiceInfo, ServicePort, SliceInfo};
use super::layout::{Layout, guard, verdict_element};
use super::picker::{EndpointPicker, FrontendKind, Scope};
use crate::desired::NftObject;
use crate::{Avoided, ranges};

/// The properties of the local node that Service rules depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LocalNode {
    /// The node's own addresses.
    pub addresses: Vec<IpAddr>,
    /// Service IPs that the node serves itself while the Service has no endpoints.
    pub served: Vec<IpAddr>,
    /// `topology.kubernetes.io/zone`
    pub zone: Option<String>,
    /// The endpoints that the node avoids.
    pub avoided: Arc<Avoided>,
}

/// The inputs for one Service's rules: the Service, its EndpointSlices, the table layout and the local node.
pub(crate) struct Plan<'a> {
    layout: &'a Layout,
    local_node: &'a LocalNode,
    reserved: &'a Reserved,
    service: &'a ServiceInfo,
    slices: &'a [&'a SliceInfo],
    /// The slices that serve each port name, protocol and IP family, with their port numbers.
    serving: BTreeMap<(&'a str, Protocol, Version), Vec<(&'a SliceInfo, u16)>>,
}

/// The rules of one Service.
#[derive(Debug, Default)]
pub(crate) struct Planned {
    pub nft_objects: Vec<NftObject>,
    pub udp_ports: Vec<UdpPort>,
    /// The first frontend that was left out because its port is reserved.
    pub skipped: Option<(String, Holder)>,
    /// The entry chain for each choice of endpoints. Many ports and addresses share one.
    entries: BTreeMap<(EndpointPicker, Option<EndpointPicker>), Name>,
}

impl Planned {
    /// Returns the Service's share of its namespace's limits. `size` is its [`Plan::size`].
    pub(crate) fn cost(&self, size: usize) -> Cost {
        let (mut elements, mut chains) = (0, BTreeSet::new());
        for nft_object in &self.nft_objects {
            match nft_object {
                NftObject::Chain(chain) => drop(chains.insert(chain.name.clone())),
                NftObject::Constant(_, constant) => elements += constant.len(),
                _ => elements += 1,
            }
        }
        Cost {
            elements: elements.max(size),
            chains: chains.into_iter().collect(),
        }
    }

    /// Returns a verdict that enters the first of the chains for this choice, which are built only once.
    fn enter(
        &mut self,
        choice: (EndpointPicker, Option<EndpointPicker>),
        build: impl FnOnce() -> Vec<Chain>,
    ) -> Verdict {
        let entry = self.entries.entry(choice).or_insert_with(|| {
            let chains = build();
            let first = chains[0].name.clone();
            let chains = chains.into_iter().map(|chain| NftObject::Chain(Arc::new(chain)));
            self.nft_objects.extend(chains);
            first
        });
        Verdict::Goto(entry.clone())
    }
}

fn of_version(addresses: &[IpAddr], version: Version) -> Vec<IpAddr> {
    let addresses = addresses.iter().copied();
    addresses.filter(|address| Version::of(*address) == version).collect()
}

impl<'a> Plan<'a> {
    /// Indexes the inputs, in time proportional to their size.
    pub(crate) fn new(
        layout: &'a Layout,
        local_node: &'a LocalNode,
        reserved: &'a Reserved,
        service: &'a ServiceInfo,
        slices: &'a [&'a SliceInfo],
    ) -> Self {
        let mut serving = BTreeMap::<_, Vec<_>>::new();
        for slice in slices {
            // All endpoints of a slice are of one IP family.
            let Some(first) = slice.endpoints.first() else { continue };
            for (name, protocol, number) in &slice.ports {
                let key = (name.as_str(), *protocol, Version::of(first.address));
                serving.entry(key).or_default().push((*slice, *number));
            }
        }
        Self {
            layout,
            local_node,
            reserved,
            service,
            slices,
            serving,
        }
    }

    /// Returns the number of endpoints and frontends of all ports, plus the source ranges. The time and memory of
    /// [`build`](Self::build) are proportional to it.
    pub(crate) fn size(&self) -> usize {
        let count = |slices: &Vec<(&SliceInfo, u16)>| slices.iter().map(|(slice, _)| slice.endpoints.len()).sum();
        let endpoints: BTreeMap<_, usize> = self.serving.iter().map(|(key, slices)| (*key, count(slices))).collect();
        let mut size = self.service.allowed.len();
        for version in self.service.cluster_ips.iter().copied().map(Version::of) {
            let frontends = 1 + of_version(&self.service.external_ips, version).len();
            for port in &self.service.ports {
                let endpoints = endpoints.get(&(port.name.as_str(), port.protocol, version));
                size = size.saturating_add(frontends + endpoints.unwrap_or(&0));
            }
        }
        size
    }

    /// Returns the rules of a Service that exceeds a limit. They refuse connections to its cluster IPs.
    pub(crate) fn refuse(&self) -> Planned {
        let mut planned = Planned::default();
        for address in &self.service.cluster_ips {
            if !self.local_node.served.contains(address) && !self.reserved.is_member_address(*address) {
                let set = Name::from(format!("addresses-{}", Version::of(*address)));
                let element = Arc::new(Element::new(Value::Address(*address).bytes()));
                planned.nft_objects.push(NftObject::Element(set, element));
            }
        }
        planned
    }

    /// Returns all rules of the Service.
    pub(crate) fn build(&self) -> Planned {
        let mut planned = self.refuse();
        for address in &self.service.cluster_ips {
            let version = Version::of(*address);
            let external = of_version(&self.service.external_ips, version);
            let guard = self.add_guard(version, &mut planned);
            for port in &self.service.ports {
                let candidates = self.candidates(port, version);
                let plan = PortPlan::new(self, *address, port, &candidates);
                plan.add_to(&external, guard.as_ref(), &candidates, &mut planned);
            }
        }
        planned
    }

    /// Returns the endpoints of a Service port in one IP family.
    fn candidates(&self, port: &'a ServicePort, version: Version) -> Vec<Candidate<'a>> {
        let mut found = Vec::new();
        let slices = self.serving.get(&(port.name.as_str(), port.protocol, version));
        for &(slice, number) in slices.into_iter().flatten() {
            found.extend(slice.endpoints.iter().map(|endpoint| (endpoint, number)));
        }
        found
    }

    /// Adds the `loadBalancerSourceRanges` filter, if the Service has one, and returns the name of its chain.
    fn add_guard(&self, version: Version, planned: &mut Planned) -> Option<Name> {
        let service = self.service;
        let guarded = of_version(&service.guarded_ips, version);
        if guarded.is_empty() || service.ports.is_empty() {
            return None;
        }
        let mut allowed = ranges::of_nets(&service.allowed, version);
        // If the load balancer IP is bound on the node, the node's own traffic to it uses that IP as its source.
        let is_allowed = |own: &IpAddr| service.allowed.iter().any(|net| net.contains(own));
        if self.local_node.addresses.iter().any(is_allowed) {
            let own: Vec<_> = guarded.into_iter().map(ipnet::IpNet::from).collect();
            allowed = ranges::join(allowed.into_iter().chain(ranges::of_nets(&own, version)).collect());
        }
        let (chain, both) = guard(version, &allowed);
        planned.nft_objects.extend(both);
        Some(chain.into())
    }

    /// Returns the number of ready local endpoints, for health checks. A dual-stack endpoint counts once.
    pub(crate) fn local_ready(&self) -> usize {
        let version = self.service.cluster_ips.first().copied().map(Version::of);
        let endpoints = self.slices.iter().flat_map(|slice| &slice.endpoints);
        let ready = endpoints
            .filter(|endpoint| endpoint.local && endpoint.ready)
            .map(|endpoint| endpoint.address);
        let addresses: BTreeSet<IpAddr> = ready.filter(|address| Some(Version::of(*address)) == version).collect();
        addresses.len()
    }
}

/// One Service port on one cluster IP.
struct PortPlan<'a, 'b> {
    plan: &'a Plan<'b>,
    version: Version,
    address: IpAddr,
    port: &'a ServicePort,
    chosen: SelectedEndpoints,
    /// Element comment, such as `default/web:http`.
    comment: String,
}

impl<'a, 'b> PortPlan<'a, 'b> {
    fn new(plan: &'a Plan<'b>, address: IpAddr, port: &'a ServicePort, candidates: &[Candidate<'_>]) -> Self {
        let version = Version::of(address);
        let service = &plan.service.name;
        Self {
            plan,
            version,
            address,
            port,
            chosen: choose(candidates, plan.local_node.zone.as_deref(), &plan.local_node.avoided),
            comment: if port.name.is_empty() {
                service.to_string()
            } else {
                format!("{service}:{}", port.name)
            },
        }
    }

    fn add_to(&self, external: &[IpAddr], guard: Option<&Name>, candidates: &[Candidate<'_>], planned: &mut Planned) {
        let service = self.plan.service;
        let mut external = external.to_vec();
        external.retain(|address| self.may_take(*address, planned));
        let node_port = self
            .port
            .node_port
            .filter(|port| self.may_take_node_port(*port, planned));
        let has_inner = self.may_take(self.address, planned);
        let open_outside = !external.is_empty() || node_port.is_some();
        let uses_local = service.internal_local || (service.external_local && open_outside);
        let uses_cluster = !service.internal_local || open_outside;
        if uses_cluster {
            self.add_endpoints(Scope::Cluster, &mut planned.nft_objects);
        }
        if uses_local {
            self.add_endpoints(Scope::Local, &mut planned.nft_objects);
        }
        if has_inner {
            self.add_inner(planned);
        }
        self.add_outer(&external, node_port, planned);
        if let Some(port) = node_port.filter(|port| self.has_loopback_listener(*port)) {
            let key = join(&[Value::Protocol(self.port.protocol), Value::Port(port)]);
            self.add(&mut planned.nft_objects, "loopback-listeners", Element::new(key));
        }
        if let Some(guard) = guard {
            for address in external
                .iter()
                .filter(|ip| service.guarded_ips.binary_search(ip).is_ok())
            {
                let element = verdict_element(&self.key(*address), Verdict::Goto(guard.clone()), &self.comment);
                self.add(&mut planned.nft_objects, "guarded", element);
            }
        }
        if self.port.protocol == Protocol::Udp {
            let addresses = external.into_iter().chain(has_inner.then_some(self.address));
            let addresses = addresses.map(|address| Frontend::Address((address, self.port.port).into()));
            let serving = candidates.iter().filter(|it| it.0.serving && !self.is_cut_off(it));
            let serving = serving.map(|(endpoint, port)| SocketAddr::new(endpoint.address, *port));
            planned.udp_ports.push(UdpPort {
                frontends: Vec::from_iter(addresses.chain(node_port.map(|port| Frontend::Port(self.version, port)))),
                serving: Arc::new(serving.collect()),
            });
        }
    }

    /// Returns whether an endpoint was left out as unreachable. One that is only degraded keeps its flows.
    fn is_cut_off(&self, (endpoint, port): &Candidate<'_>) -> bool {
        self.chosen.avoided.binary_search(&(endpoint.address, *port)).is_ok()
            && self.plan.local_node.avoided.rank(endpoint.address) == Avoided::RANK_UNREACHABLE
    }

    /// Returns whether the port may be opened on an address. Records the reason if not.
    fn may_take(&self, address: IpAddr, planned: &mut Planned) -> bool {
        let (service, port) = (self.plan.service, self.port.port);
        let frontend = Destination::new(self.port.protocol, (address, port));
        let holder = match self.plan.reserved.holder(&frontend) {
            None => return true,
            Some(Holder::Dns) if address == self.address => return true,
            // The load balancer decides which of the two came first.
            Some(Holder::Gateway) if service.balancer_ips.binary_search(&address).is_ok() => return true,
            Some(holder) => holder,
        };
        // A host-network endpoint that listens there gets the traffic anyway, but without a check of its source.
        let is_in = |targets: &[Target]| targets.binary_search(&(address, port)).is_ok();
        let is_endpoint = is_in(&self.chosen.cluster) || is_in(&self.chosen.avoided);
        if !(is_endpoint && holder == Holder::Host && service.guarded_ips.is_empty()) {
            planned.skipped.get_or_insert_with(|| (frontend.to_string(), holder));
        }
        false
    }

    fn may_take_node_port(&self, port: u16, planned: &mut Planned) -> bool {
        let protocol = self.port.protocol;
        let holder = self.plan.reserved.local_holder(protocol, port);
        // Only one of a node port and a Gateway's listener can work, and the API server allocated the node port.
        let holder = holder.filter(|holder| *holder != Holder::Gateway);
        if let Some(holder) = holder {
            planned
                .skipped
                .get_or_insert_with(|| (format!("node port {port}/{protocol}"), holder));
        }
        holder.is_none()
    }

    /// Returns whether a process keeps this NodePort on 127.0.0.1.
    fn has_loopback_listener(&self, port: u16) -> bool {
        let destination = Destination::new(self.port.protocol, (Ipv4Addr::LOCALHOST, port));
        self.version == Version::V4 && self.plan.reserved.holder(&destination).is_some()
    }

    fn targets(&self, scope: Scope) -> &[Target] {
        match scope {
            Scope::Cluster => &self.chosen.cluster,
            Scope::Local => &self.chosen.local,
        }
    }

    fn key(&self, address: IpAddr) -> [Value; 3] {
        [
            Value::Address(address),
            Value::Protocol(self.port.protocol),
            Value::Port(self.port.port),
        ]
    }

    /// Encodes a map value that a [picker](super::picker) uses as part of another key.
    fn padded(&self, value: &[Value]) -> Vec<u8> {
        join(&[&[Value::Protocol(self.port.protocol)], value].concat())
    }

    fn add(&self, nft_objects: &mut Vec<NftObject>, set: &str, element: Element) {
        let set = Name::from(format!("{set}-{}", self.version));
        nft_objects.push(NftObject::Element(set, Arc::new(element)));
    }

    fn add_endpoints(&self, scope: Scope, nft_objects: &mut Vec<NftObject>) {
        let has_affinity = self.plan.service.affinity.is_some();
        let set = scope.endpoints(self.version, has_affinity);
        let members = scope.members(self.version);
        let service = self.key(self.address);
        for (number, (address, port)) in (0..).zip(self.targets(scope)) {
            let target = [Value::Address(*address), Value::Port(*port)];
            let key: Vec<Value> = service.into_iter().chain([Value::Number(number)]).collect();
            let value = if has_affinity {
                self.padded(&target)
            } else {
                join(&target)
            };
            let element = Element::new(join(&key)).with_value(value);
            nft_objects.push(NftObject::Element(set.clone(), Arc::new(element)));
            if has_affinity {
                let key: Vec<Value> = target.into_iter().chain(service).collect();
                let member = Element::new(join(&key)).with_value(join(&target));
                nft_objects.push(NftObject::Element(members.clone(), Arc::new(member)));
            }
        }
        // Only local endpoints can send hairpin traffic through this node.
        for (address, _) in &self.chosen.local {
            let twice = [Value::Address(*address), Value::Address(*address)];
            self.add(nft_objects, "loops", Element::new(join(&twice)));
        }
    }

    fn choice(&self, frontend: FrontendKind, scope: Scope) -> Option<EndpointPicker> {
        let count = u32::try_from(self.targets(scope).len())
            .ok()
            .filter(|&count| count > 0)?;
        Some(EndpointPicker {
            version: self.version,
            frontend,
            scope,
            count,
            affinity: self.plan.service.affinity,
        })
    }

    /// Returns the verdict for traffic without a usable endpoint: reject if the cluster has none, so that clients fail
    /// fast, and drop if other nodes have some.
    fn no_endpoints_verdict(&self) -> Verdict {
        if self.chosen.any {
            Verdict::Drop
        } else {
            Verdict::Goto("refused".into())
        }
    }

    /// Adds the objects for the cluster IP.
    fn add_inner(&self, planned: &mut Planned) {
        let scope = if self.plan.service.internal_local {
            Scope::Local
        } else {
            Scope::Cluster
        };
        let (map, verdict) = match self.choice(FrontendKind::Service, scope) {
            Some(choice) => (
                "services",
                planned.enter((choice, None), || vec![self.plan.layout.inner(choice)]),
            ),
            None if !self.chosen.any && self.plan.local_node.served.contains(&self.address) => return,
            None => ("closed", self.no_endpoints_verdict()),
        };
        let element = verdict_element(&self.key(self.address), verdict, &self.comment);
        self.add(&mut planned.nft_objects, map, element);
    }

    /// Adds the objects for external IPs and the NodePort.
    fn add_outer(&self, external: &[IpAddr], node_port: Option<u16>, planned: &mut Planned) {
        let external_frontends = external
            .iter()
            .map(|address| (FrontendKind::Address, self.key(*address).to_vec()));
        let on_nodes = node_port.map(|port| {
            let key = vec![Value::Protocol(self.port.protocol), Value::Port(port)];
            (FrontendKind::Port, key)
        });
        let cluster_key = self.padded(&self.key(self.address));
        for (frontend, key) in external_frontends.chain(on_nodes) {
            let (services, outer, closed) = match frontend {
                FrontendKind::Port => ("node-ports", "service-of-port", "closed-ports"),
                _ => ("services", "service-of-address", "closed"),
            };
            let local_only = self.plan.service.external_local;
            let local = self.choice(frontend, Scope::Local).filter(|_| local_only);
            if let Some(cluster) = self.choice(frontend, Scope::Cluster) {
                let chains = || self.plan.layout.outer(cluster, local_only.then_some(local));
                let element = verdict_element(&key, planned.enter((cluster, local), chains), &self.comment);
                self.add(&mut planned.nft_objects, services, element);
                let element = Element::new(join(&key)).with_value(cluster_key.clone());
                self.add(&mut planned.nft_objects, outer, element);
            }
            if !self.chosen.any || (local_only && local.is_none()) {
                let element = verdict_element(&key, self.no_endpoints_verdict(), &self.comment);
                self.add(&mut planned.nft_objects, closed, element);
            }
        }
    }
}
