//! Cache of Services and EndpointSlices, with tracking of the Services whose rules are out of date.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use engenho_nft::Flow;

use super::conntrack::{self, Frontend, Frontends};
use super::info::{NodeInfo, ServiceInfo, SliceInfo};
use super::layout::Layout;
use super::plan::{LocalNode, Plan};
use crate::desired::{DesiredState, Owner};
use crate::watch::Update;

/// A change to the cache.
#[derive(Debug)]
pub enum Change {
    Service(Update<ServiceInfo>),
    Slice(Update<SliceInfo>),
    Node(Update<NodeInfo>),
}

/// The state of a Service's `healthCheckNodePort`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Health {
    pub port: u16,
    /// Number of ready endpoints on this node.
    pub endpoints: usize,
}

/// All Services of the cluster, in the form that this node's proxy needs.
#[derive(Debug)]
pub struct Services {
    layout: Layout,
    /// True if the base chains and sets are claimed.
    laid_out: bool,
    local_node: LocalNode,
    services: BTreeMap<Owner, ServiceInfo>,
    slices: BTreeMap<Owner, SliceInfo>,
    /// Pairs of a Service and one of its EndpointSlices.
    slices_of: BTreeSet<(Owner, Owner)>,
    nodes: BTreeMap<Owner, NodeInfo>,
    /// Completion of the initial lists of Services, EndpointSlices and Nodes. Until then, an earlier run's rules stay.
    seen: [bool; 3],
    changed: BTreeSet<Owner>,
    frontends: BTreeMap<Owner, Frontends>,
    /// UDP frontends whose endpoints have changed.
    moved: BTreeSet<Frontend>,
    health: BTreeMap<Owner, Health>,
}

impl Services {
    /// Creates an empty cache.
    pub fn new(layout: Layout, local_node: LocalNode) -> Self {
        Self {
            layout,
            laid_out: false,
            local_node,
            services: BTreeMap::new(),
            slices: BTreeMap::new(),
            slices_of: BTreeSet::new(),
            nodes: BTreeMap::new(),
            seen: [false; 3],
            changed: BTreeSet::new(),
            frontends: BTreeMap::new(),
            moved: BTreeSet::new(),
            health: BTreeMap::new(),
        }
    }

    /// Applies a change.
    pub fn apply(&mut self, change: Change) {
        let changed = &mut self.changed;
        match change {
            Change::Service(update) => {
                self.seen[0] |= matches!(update, Update::All(_));
                update.apply(&mut self.services, |name, _, _| {
                    changed.insert(name.clone());
                });
            }
            Change::Slice(update) => {
                self.seen[1] |= matches!(update, Update::All(_));
                let slices_of = &mut self.slices_of;
                update.apply(&mut self.slices, |name, before, now| {
                    if let Some(slice) = before {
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
                self.seen[2] |= matches!(update, Update::All(_));
                update.apply(&mut self.nodes, |_, _, _| {});
                self.update_local_node();
            }
        }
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
    pub fn is_complete(&self) -> bool {
        self.seen == [true; 3]
    }

    /// Regenerates the claims of the Services that have changed.
    pub fn claim(&mut self, desired: &mut DesiredState) {
        if !self.laid_out {
            desired.claim(&Owner::default(), i64::MIN, self.layout.nft_objects());
            self.laid_out = true;
        }
        for name in take(&mut self.changed) {
            let slices = self.slices_of(&name);
            let (frontends, health) = match self.services.get(&name) {
                Some(service) => {
                    let plan = Plan {
                        layout: &self.layout,
                        local_node: &self.local_node,
                        service,
                        slices: &slices,
                    };
                    desired.claim(&name, service.since, plan.nft_objects());
                    let health = service.health_port.map(|port| Health {
                        port,
                        endpoints: plan.local_ready(),
                    });
                    (conntrack::frontends(service, &slices), health)
                }
                None => {
                    desired.claim(&name, 0, []);
                    (Frontends::new(), None)
                }
            };
            self.update_frontends(&name, frontends);
            match health {
                Some(health) => self.health.insert(name, health),
                None => self.health.remove(&name),
            };
        }
    }

    fn slices_of(&self, service: &Owner) -> Vec<&SliceInfo> {
        let from = (service.clone(), Owner::default());
        let pairs = self.slices_of.range(from..).take_while(|(of, _)| of == service);
        pairs.filter_map(|(_, slice)| self.slices.get(slice)).collect()
    }

    fn update_frontends(&mut self, service: &Owner, frontends: Frontends) {
        let before = self.frontends.remove(service).unwrap_or_default();
        if before != frontends {
            self.moved.extend(before.keys().chain(frontends.keys()));
        }
        if !frontends.is_empty() {
            self.frontends.insert(service.clone(), frontends);
        }
    }

    /// Returns the UDP frontends that changed since the last call, with their current endpoints.
    pub fn take_moved(&mut self) -> Frontends {
        let mut moved: Frontends = take(&mut self.moved)
            .into_iter()
            .map(|frontend| (frontend, BTreeSet::new()))
            .collect();
        if !moved.is_empty() {
            for (frontend, serving) in self.frontends.values().flatten() {
                if let Some(moved) = moved.get_mut(frontend) {
                    moved.extend(serving);
                }
            }
        }
        moved
    }

    /// Returns whether a conntrack entry points to an endpoint that no longer serves.
    pub fn is_stale(&self, moved: &Frontends, flow: &Flow) -> bool {
        conntrack::is_stale(moved, &self.local_node.addresses, flow.original, flow.reply)
    }

    /// Returns the Services that have a `healthCheckNodePort`.
    pub fn health(&self) -> &BTreeMap<Owner, Health> {
        &self.health
    }

    /// Returns whether load balancers should send traffic to this node.
    pub fn is_node_eligible(&self) -> bool {
        self.nodes.values().any(|node| node.is_eligible)
    }

    /// Returns the number of Services with a cluster IP.
    pub fn len(&self) -> usize {
        self.services.len()
    }
}
