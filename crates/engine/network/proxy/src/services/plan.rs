//! The nftables elements and chains that one Service needs. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use engenho_nft::{Element, Name, Value, Verdict, Version, join};

use super::endpoints::{Candidate, SelectedEndpoints, Target, choose};
use super::info::{EndpointInfo, ServiceInfo, ServicePort, SliceInfo};
use super::layout::{EndpointPicker, FrontendKind, Layout, Scope, guard, verdict_element};
use crate::desired::NftObject;
use crate::ranges;

/// The properties of the local node that Service rules depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalNode {
    /// The node's own addresses.
    pub addresses: Vec<IpAddr>,
    /// Service IPs that the node serves itself while the Service has no endpoints.
    pub served: Vec<IpAddr>,
    /// `topology.kubernetes.io/zone`
    pub zone: Option<String>,
}

/// The inputs for one Service's rules: the Service, its EndpointSlices, the table layout and the local node.
pub struct Plan<'a> {
    pub layout: &'a Layout,
    pub local_node: &'a LocalNode,
    pub service: &'a ServiceInfo,
    pub slices: &'a [&'a SliceInfo],
}

impl Plan<'_> {
    /// Returns all nftables objects that the Service claims.
    pub fn nft_objects(&self) -> Vec<NftObject> {
        let mut nft_objects = Vec::new();
        for address in &self.service.cluster_ips {
            if !self.local_node.served.contains(address) {
                let set = Name::from(format!("addresses-{}", Version::of(*address)));
                nft_objects.push(NftObject::Element(
                    set,
                    Arc::new(Element::new(Value::Address(*address).bytes())),
                ));
            }
            for port in &self.service.ports {
                PortPlan::new(self, *address, port).add_to(&mut nft_objects);
            }
        }
        nft_objects
    }

    /// Returns the number of ready local endpoints, for health checks. A dual-stack endpoint counts once.
    pub fn local_ready(&self) -> usize {
        let version = self.service.cluster_ips.first().copied().map(Version::of);
        let endpoints = self.slices.iter().flat_map(|slice| &slice.endpoints);
        let ready = endpoints
            .filter(|endpoint| endpoint.local && endpoint.ready)
            .map(|endpoint| endpoint.address);
        let addresses: BTreeSet<IpAddr> = ready.filter(|address| Some(Version::of(*address)) == version).collect();
        addresses.len()
    }
}

/// Returns the endpoints of a Service port in one IP family.
pub fn candidates<'a>(slices: &'a [&'a SliceInfo], port: &ServicePort, version: Version) -> Vec<Candidate<'a>> {
    let mut found = Vec::new();
    for slice in slices {
        let ports = slice
            .ports
            .iter()
            .filter(|(name, protocol, _)| *name == port.name && *protocol == port.protocol);
        for (_, _, number) in ports {
            let of_version = |endpoint: &&EndpointInfo| Version::of(endpoint.address) == version;
            found.extend(
                slice
                    .endpoints
                    .iter()
                    .filter(of_version)
                    .map(|endpoint| (endpoint, *number)),
            );
        }
    }
    found
}

/// One Service port on one cluster IP.
struct PortPlan<'a> {
    plan: &'a Plan<'a>,
    version: Version,
    address: IpAddr,
    port: &'a ServicePort,
    chosen: SelectedEndpoints,
    /// Element comment, such as `default/web:http`.
    comment: String,
}

impl<'a> PortPlan<'a> {
    fn new(plan: &'a Plan<'a>, address: IpAddr, port: &'a ServicePort) -> Self {
        let version = Version::of(address);
        let service = &plan.service.name;
        Self {
            plan,
            version,
            address,
            port,
            chosen: choose(&candidates(plan.slices, port, version), plan.local_node.zone.as_deref()),
            comment: if port.name.is_empty() {
                service.to_string()
            } else {
                format!("{service}:{}", port.name)
            },
        }
    }

    fn add_to(&self, nft_objects: &mut Vec<NftObject>) {
        let service = self.plan.service;
        let external: Vec<IpAddr> = self.of_version(&service.external_ips).collect();
        let open_outside = !external.is_empty() || self.port.node_port.is_some();
        let uses_local = service.internal_local || (service.external_local && open_outside);
        let uses_cluster = !service.internal_local || open_outside;
        if uses_cluster {
            self.add_endpoints(Scope::Cluster, nft_objects);
        }
        if uses_local {
            self.add_endpoints(Scope::Local, nft_objects);
        }
        self.add_inner(nft_objects);
        if open_outside {
            self.add_outer(&external, nft_objects);
        }
        self.add_guard(nft_objects);
    }

    fn of_version<'b>(&self, addresses: &'b [IpAddr]) -> impl Iterator<Item = IpAddr> + 'b {
        let version = self.version;
        addresses
            .iter()
            .copied()
            .filter(move |address| Version::of(*address) == version)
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

    fn add(&self, nft_objects: &mut Vec<NftObject>, set: &str, element: Element) {
        let set = Name::from(format!("{set}-{}", self.version));
        nft_objects.push(NftObject::Element(set, Arc::new(element)));
    }

    fn add_endpoints(&self, scope: Scope, nft_objects: &mut Vec<NftObject>) {
        let set = Name::from(scope.endpoints(self.version));
        let service = self.key(self.address);
        for (number, (address, port)) in (0..).zip(self.targets(scope)) {
            let target = [Value::Address(*address), Value::Port(*port)];
            let key: Vec<Value> = service.into_iter().chain([Value::Number(number)]).collect();
            let element = Element::new(join(&key)).with_value(join(&target));
            nft_objects.push(NftObject::Element(set.clone(), Arc::new(element)));
            if self.plan.service.affinity.is_some() {
                let member: Vec<Value> = service.into_iter().chain(target).collect();
                let members = Name::from(scope.members(self.version));
                nft_objects.push(NftObject::Element(members, Arc::new(Element::new(join(&member)))));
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
    fn add_inner(&self, nft_objects: &mut Vec<NftObject>) {
        let scope = if self.plan.service.internal_local {
            Scope::Local
        } else {
            Scope::Cluster
        };
        let key = self.key(self.address);
        match self.choice(FrontendKind::Service, scope) {
            Some(choice) => {
                let chain = self.plan.layout.inner(choice);
                self.add(
                    nft_objects,
                    "services",
                    verdict_element(&key, Verdict::Goto(chain.name.clone()), &self.comment),
                );
                nft_objects.push(NftObject::Chain(Arc::new(chain)));
            }
            None if !self.chosen.any && self.plan.local_node.served.contains(&self.address) => {}
            None => self.add(
                nft_objects,
                "closed",
                verdict_element(&key, self.no_endpoints_verdict(), &self.comment),
            ),
        }
    }

    /// Adds the objects for external IPs and the NodePort.
    fn add_outer(&self, external: &[IpAddr], nft_objects: &mut Vec<NftObject>) {
        let external_frontends = external
            .iter()
            .map(|address| (FrontendKind::Address, self.key(*address).to_vec()));
        let on_nodes = self.port.node_port.map(|port| {
            let key = vec![Value::Protocol(self.port.protocol), Value::Port(port)];
            (FrontendKind::Port, key)
        });
        let cluster_key = join(&self.key(self.address));
        for (frontend, key) in external_frontends.chain(on_nodes) {
            let (services, outer, closed) = match frontend {
                FrontendKind::Port => ("node-ports", "outer-ports", "closed-ports"),
                _ => ("services", "outer", "closed"),
            };
            let local_only = self.plan.service.external_local;
            let local = self.choice(frontend, Scope::Local);
            if let Some(cluster) = self.choice(frontend, Scope::Cluster) {
                let chains = self.plan.layout.outer(cluster, local_only.then_some(local));
                let first = Verdict::Goto(chains[0].name.clone());
                self.add(nft_objects, services, verdict_element(&key, first, &self.comment));
                self.add(
                    nft_objects,
                    outer,
                    Element::new(join(&key)).with_value(cluster_key.clone()),
                );
                nft_objects.extend(chains.into_iter().map(|chain| NftObject::Chain(Arc::new(chain))));
            }
            if !self.chosen.any || (local_only && local.is_none()) {
                self.add(
                    nft_objects,
                    closed,
                    verdict_element(&key, self.no_endpoints_verdict(), &self.comment),
                );
            }
        }
    }

    /// Adds the `loadBalancerSourceRanges` filter for load balancer IPs.
    fn add_guard(&self, nft_objects: &mut Vec<NftObject>) {
        let service = self.plan.service;
        let guarded: Vec<IpAddr> = self.of_version(&service.guarded_ips).collect();
        if guarded.is_empty() {
            return;
        }
        let mut allowed = ranges::of_nets(&service.allowed, self.version);
        // If the load balancer IP is bound on the node, the node's own traffic to it uses that IP as its source.
        let node_allowed = self
            .plan
            .local_node
            .addresses
            .iter()
            .any(|own| service.allowed.iter().any(|net| net.contains(own)));
        if node_allowed {
            let own = guarded
                .iter()
                .map(|address| ipnet::IpNet::from(*address))
                .collect::<Vec<_>>();
            allowed = ranges::join(allowed.into_iter().chain(ranges::of_nets(&own, self.version)).collect());
        }
        let (chain, both) = guard(self.version, &allowed);
        nft_objects.extend(both);
        for address in guarded {
            let enter = Verdict::Goto(chain.as_str().into());
            self.add(
                nft_objects,
                "guarded",
                verdict_element(&self.key(address), enter, &self.comment),
            );
        }
    }
}
