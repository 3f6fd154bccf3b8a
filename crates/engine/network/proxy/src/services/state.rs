//! Cache of Services and EndpointSlices, with tracking of the Services whose rules are out of date.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use engenho_nft::reserved::Reserved;
use engenho_nft::{Flow, Protocol};

use super::budget::{Budget, Excess};
use super::conntrack::{self, Frontend, Frontends, UdpPort};
use super::info::{EndpointInfo, NodeInfo, ServiceInfo, SliceInfo};
use super::layout::Layout;
use super::plan::{LocalNode, Plan, Planned};
use crate::Avoided;
use crate::desired::{DesiredState, Owner};
use crate::events::Warning;
use crate::policies::info::namespace_of;
use crate::watch::Update;

/// The Service of the API servers.
const API: &str = "default/kubernetes";

/// A change to the cache.
#[derive(Debug)]
pub(crate) enum Change {
    Service(Update<ServiceInfo>),
    Slice(Update<SliceInfo>),
    Node(Update<NodeInfo>),
    Reserved(Arc<Reserved>),
    Avoided(Arc<Avoided>),
    /// See [`crate::Proxy::set_local_api`].
    LocalApi(Option<SocketAddr>),
}

/// The state of a Service's `healthCheckNodePort`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Health {
    pub port: u16,
    /// Number of ready endpoints on this node.
    pub endpoints: usize,
}

/// All Services of the cluster, in the form that this node's proxy needs.
#[derive(Debug)]
pub(crate) struct Services {
    layout: Layout,
    /// True if the base chains and sets are claimed.
    laid_out: bool,
    local_node: LocalNode,
    services: BTreeMap<Owner, ServiceInfo>,
    /// Pairs of a cluster IP and its Service.
    cluster_ips: BTreeSet<(IpAddr, Owner)>,
    /// Cluster IPs that were assigned or released since the last [`Services::claim`].
    reassigned: BTreeSet<IpAddr>,
    slices: BTreeMap<Owner, SliceInfo>,
    /// Pairs of a Service and one of its EndpointSlices.
    slices_of: BTreeSet<(Owner, Owner)>,
    nodes: BTreeMap<Owner, NodeInfo>,
    /// Completion of the initial lists of Services, EndpointSlices and Nodes. Until then, an earlier run's rules stay.
    seen: [bool; 3],
    changed: BTreeSet<Owner>,
    reserved: Arc<Reserved>,
    /// The replacement of the API servers' EndpointSlice.
    local_api: Option<SliceInfo>,
    budget: Budget,
    /// The current problem of each Service that has one.
    problems: BTreeMap<Owner, Warning>,
    /// Problems that are not reported yet.
    warnings: Vec<Warning>,
    udp_ports: BTreeMap<Owner, Vec<UdpPort>>,
    /// UDP frontends whose endpoints have changed.
    moved: BTreeSet<Frontend>,
    /// True if an endpoint's rank has changed since [`Services::take_avoided`].
    is_reranked: bool,
    /// The endpoints that have stopped serving since [`Services::take_withdrawn`].
    withdrawn: BTreeSet<IpAddr>,
    health: BTreeMap<Owner, Health>,
}

fn serving(slice: &SliceInfo) -> BTreeSet<IpAddr> {
    let serving = slice.endpoints.iter().filter(|it| it.ready || it.serving);
    serving.map(|endpoint| endpoint.address).collect()
}

impl Services {
    /// Creates an empty cache.
    pub(crate) fn new(layout: Layout, local_node: LocalNode) -> Self {
        Self {
            layout,
            laid_out: false,
            local_node,
            services: BTreeMap::new(),
            cluster_ips: BTreeSet::new(),
            reassigned: BTreeSet::new(),
            slices: BTreeMap::new(),
            slices_of: BTreeSet::new(),
            nodes: BTreeMap::new(),
            seen: [false; 3],
            changed: BTreeSet::new(),
            reserved: Arc::default(),
            local_api: None,
            budget: Budget::default(),
            problems: BTreeMap::new(),
            warnings: Vec::new(),
            udp_ports: BTreeMap::new(),
            moved: BTreeSet::new(),
            is_reranked: false,
            withdrawn: BTreeSet::new(),
            health: BTreeMap::new(),
        }
    }

    /// Applies a change.
    pub(crate) fn apply(&mut self, change: Change) {
        let changed = &mut self.changed;
        match change {
            Change::Service(update) => {
                self.seen[0] |= update.is_list();
                let (cluster_ips, reassigned) = (&mut self.cluster_ips, &mut self.reassigned);
                update.apply(&mut self.services, |name, before, now| {
                    changed.insert(name.clone());
                    let [before, now] = [before, now].map(|service| service.map_or(&[][..], |it| &it.cluster_ips));
                    if before != now {
                        for address in before {
                            cluster_ips.remove(&(*address, name.clone()));
                        }
                        cluster_ips.extend(now.iter().map(|address| (*address, name.clone())));
                        reassigned.extend(before.iter().chain(now));
                    }
                });
            }
            Change::Slice(update) => {
                self.seen[1] |= update.is_list();
                let slices_of = &mut self.slices_of;
                let withdrawn = &mut self.withdrawn;
                update.apply(&mut self.slices, |name, before, now| {
                    if let Some(slice) = before {
                        withdrawn.extend(serving(slice).difference(&now.map(serving).unwrap_or_default()));
                        slices_of.remove(&(slice.service.clone(), name.clone()));
                        changed.insert(slice.service.clone());
                    }
                    if let Some(slice) = now {
                        slices_of.insert((slice.service.clone(), name.clone()));
                        changed.insert(slice.service.clone());
                    }
                });
            }
            Change::Node(update) => {
                self.seen[2] |= update.is_list();
                update.apply(&mut self.nodes, |_, _, _| {});
                self.update_local_node();
            }
            Change::Reserved(reserved) => self.update_reserved(reserved),
            Change::Avoided(avoided) => self.update_avoided(avoided),
            Change::LocalApi(address) => {
                self.local_api = address.map(api_slice);
                changed.insert(API.into());
            }
        }
    }

    fn update_avoided(&mut self, now: Arc<Avoided>) {
        let before = std::mem::replace(&mut self.local_node.avoided, now.clone());
        let differs = |endpoint: &EndpointInfo| before.rank(endpoint.address) != now.rank(endpoint.address);
        for slice in self.slices.values().chain(&self.local_api) {
            if slice.endpoints.iter().any(differs) {
                self.changed.insert(slice.service.clone());
                self.is_reranked = true;
            }
        }
    }

    /// Returns the avoided endpoints, if an endpoint's rank has changed since the last call.
    pub(crate) fn take_avoided(&mut self) -> Option<Arc<Avoided>> {
        take(&mut self.is_reranked).then(|| self.local_node.avoided.clone())
    }

    /// Returns the endpoints that have left a slice or stopped serving since the last call.
    pub(crate) fn take_withdrawn(&mut self) -> BTreeSet<IpAddr> {
        take(&mut self.withdrawn)
    }

    /// Returns whether conntrack may have entries of endpoints that were removed or are avoided.
    pub(crate) fn has_stale_flows(&self) -> bool {
        self.is_reranked || !self.withdrawn.is_empty() || !self.moved.is_empty()
    }

    /// Returns whether any Service has a port of this protocol.
    pub(crate) fn has_port(&self, protocol: Protocol) -> bool {
        let mut ports = self.services.values().flat_map(|service| &service.ports);
        ports.any(|port| port.protocol == protocol)
    }

    fn update_reserved(&mut self, now: Arc<Reserved>) {
        let before = std::mem::replace(&mut self.reserved, now.clone());
        let (mut ports, mut addresses) = (BTreeSet::new(), BTreeSet::new());
        for (held, _) in before.iter().chain(now.iter()) {
            let local = |reserved: &Reserved| reserved.local_holder(held.protocol, held.port);
            if before.holder(&held) != now.holder(&held)
                || (!ports.contains(&held.port) && local(&before) != local(&now))
            {
                ports.insert(held.port);
                addresses.insert(held.address);
            }
        }
        let is_affected = |service: &&ServiceInfo| {
            let mut used = service.ports.iter().flat_map(|port| [Some(port.port), port.node_port]);
            used.any(|port| port.is_some_and(|port| ports.contains(&port)))
                || service.cluster_ips.iter().any(|address| addresses.contains(address))
        };
        let affected = self.services.values().filter(is_affected);
        self.changed.extend(affected.map(|service| service.name.clone()));
    }

    /// Updates the local node's zone and addresses from its Node. Until the Node is registered, the options apply.
    fn update_local_node(&mut self) {
        let Some(node) = self.nodes.values().next() else { return };
        let mut local_node = self.local_node.clone();
        local_node.zone.clone_from(&node.zone);
        if !node.addresses.is_empty() {
            local_node.addresses.clone_from(&node.addresses);
        }
        if local_node != self.local_node {
            self.local_node = local_node;
            self.changed.extend(self.services.keys().cloned());
        }
    }

    /// Returns whether all initial lists have completed. Rules generated earlier would be wrong.
    pub(crate) fn is_complete(&self) -> bool {
        self.seen == [true; 3]
    }

    /// Regenerates the claims of the Services that have changed.
    pub(crate) fn claim(&mut self, desired: &mut DesiredState) {
        if !self.laid_out {
            desired.claim(&Owner::default(), i64::MIN, self.layout.nft_objects());
            self.laid_out = true;
        }
        let (mut changed, reassigned) = (take(&mut self.changed), take(&mut self.reassigned));
        if !reassigned.is_empty() {
            let is_affected = |service: &&ServiceInfo| service.external_ips.iter().any(|ip| reassigned.contains(ip));
            let affected = self.services.values().filter(is_affected);
            changed.extend(affected.map(|service| service.name.clone()));
        }
        let changed = self.oldest_first(changed);
        for name in &changed {
            self.claim_service(name, desired);
        }
        let namespaces: BTreeSet<&str> = changed.iter().map(|name| namespace_of(name)).collect();
        for namespace in namespaces {
            for name in self.oldest_first(self.budget.waiting(namespace)) {
                if self.budget.has_room_for(&name) {
                    self.claim_service(&name, desired);
                }
            }
        }
    }

    /// Sorts Services by age, with deleted ones first.
    fn oldest_first(&self, names: impl IntoIterator<Item = Owner>) -> Vec<Owner> {
        let mut names = Vec::from_iter(names);
        names.sort_by_cached_key(|name| self.services.get(name).map(|service| service.since));
        names
    }

    fn claim_service(&mut self, name: &Owner, desired: &mut DesiredState) {
        self.budget.release(name);
        self.health.remove(name);
        let Some(service) = self.services.get(name) else {
            desired.claim(name, 0, []);
            self.problems.remove(name);
            return self.update_udp_ports(name, Vec::new());
        };
        let mut budget = take(&mut self.budget);
        let slices = self.slices_of(name);
        // The older of two claims wins, so an external IP would capture the cluster IP of any newer Service.
        let is_foreign = |address: &IpAddr| self.is_cluster_ip(*address) && !service.cluster_ips.contains(address);
        let foreign = service.external_ips.iter().copied().find(is_foreign);
        let trimmed = foreign.map(|_| {
            let mut trimmed = service.clone();
            trimmed.external_ips.retain(|address| !is_foreign(address));
            trimmed
        });
        let service = trimmed.as_ref().unwrap_or(service);
        let plan = Plan::new(&self.layout, &self.local_node, &self.reserved, service, &slices);
        let (planned, problem) = match admit(&plan, name, &mut budget) {
            Ok(planned) => {
                let problem = planned.skipped.as_ref().map(|(frontend, holder)| {
                    let message = format!("{frontend} is not forwarded, because {holder} uses it; choose another port");
                    ("PortReserved", message)
                });
                let foreign = foreign.map(|address| {
                    let message = format!(
                        "{address} is not forwarded, because it is another Service's cluster IP; remove that external IP"
                    );
                    ("ExternalIPInUse", message)
                });
                (planned, problem.or(foreign))
            }
            Err(excess) => {
                let message = format!("the Service is not forwarded, because {excess}");
                (plan.refuse(), Some(("LimitExceeded", message)))
            }
        };
        let health = service.health_port.map(|port| Health {
            port,
            endpoints: plan.local_ready(),
        });
        desired.claim(name, service.since, planned.nft_objects);
        let problem = problem.map(|(reason, message)| Warning {
            kind: ("v1", "Service"),
            name: name.clone(),
            uid: service.uid.clone(),
            reason,
            message,
        });
        self.budget = budget;
        self.health.extend(health.map(|health| (name.clone(), health)));
        self.update_udp_ports(name, planned.udp_ports);
        if self.problems.remove(name) != problem {
            self.warnings.extend(problem.clone());
        }
        self.problems.extend(problem.map(|problem| (name.clone(), problem)));
    }

    fn is_cluster_ip(&self, address: IpAddr) -> bool {
        let next = self.cluster_ips.range((address, Owner::default())..).next();
        next.is_some_and(|(found, _)| *found == address)
    }

    /// Returns the problems that are new since the last call.
    pub(crate) fn take_warnings(&mut self) -> Vec<Warning> {
        take(&mut self.warnings)
    }

    fn slices_of(&self, service: &Owner) -> Vec<&SliceInfo> {
        if let Some(local) = self.local_api.as_ref().filter(|local| local.service == *service) {
            return vec![local];
        }
        let from = (service.clone(), Owner::default());
        let pairs = self.slices_of.range(from..).take_while(|(of, _)| of == service);
        pairs.filter_map(|(_, slice)| self.slices.get(slice)).collect()
    }

    fn update_udp_ports(&mut self, service: &Owner, ports: Vec<UdpPort>) {
        let before = self.udp_ports.remove(service).unwrap_or_default();
        if before != ports {
            let both = before.iter().chain(&ports);
            self.moved.extend(both.flat_map(|port| &port.frontends));
        }
        if !ports.is_empty() {
            self.udp_ports.insert(service.clone(), ports);
        }
    }

    /// Returns the UDP frontends that changed since the last call, with their current endpoints.
    pub(crate) fn take_moved(&mut self) -> Frontends {
        let mut moved: Frontends = take(&mut self.moved)
            .into_iter()
            .map(|frontend| (frontend, Vec::new()))
            .collect();
        if !moved.is_empty() {
            for port in self.udp_ports.values().flatten() {
                for frontend in &port.frontends {
                    if let Some(moved) = moved.get_mut(frontend) {
                        moved.push(port.serving.clone());
                    }
                }
            }
        }
        moved
    }

    /// Returns whether a conntrack entry points to an endpoint that no longer serves.
    pub(crate) fn is_stale(&self, moved: &Frontends, flow: &Flow) -> bool {
        conntrack::is_stale(moved, &self.local_node.addresses, flow.original, flow.reply)
    }

    /// Returns the Services that have a `healthCheckNodePort`.
    pub(crate) fn health(&self) -> &BTreeMap<Owner, Health> {
        &self.health
    }

    /// Returns whether load balancers should send traffic to this node.
    pub(crate) fn is_node_eligible(&self) -> bool {
        self.nodes.values().any(|node| node.is_eligible)
    }

    /// Returns the number of Services with a cluster IP.
    pub(crate) fn len(&self) -> usize {
        self.services.len()
    }
}

fn api_slice(address: SocketAddr) -> SliceInfo {
    SliceInfo {
        name: API.into(),
        service: API.into(),
        ports: vec![("https".to_owned(), Protocol::Tcp, address.port())],
        endpoints: vec![EndpointInfo {
            address: address.ip(),
            // As in the real slice, which names no nodes.
            local: false,
            ready: true,
            serving: true,
            terminating: false,
            zones: Vec::new(),
            hinted: None,
        }],
    }
}

/// Builds a Service's rules if they fit into the limits.
fn admit(plan: &Plan<'_>, name: &Owner, budget: &mut Budget) -> Result<Planned, Excess> {
    let size = plan.size();
    budget.check(name, size)?;
    let planned = plan.build();
    budget.admit(name, planned.cost(size))?;
    Ok(planned)
}
