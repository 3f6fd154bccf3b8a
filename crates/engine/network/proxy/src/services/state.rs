//! What is known of Services, and which of them have to be looked at again.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use engenho_nft::Flow;

use super::facts::{NodeFacts, ServiceFacts, SliceFacts};
use super::flows::{self, Front, Fronts};
use super::layout::Layout;
use super::plan::{Here, Plan};
use crate::ledger::{Ledger, Owner};
use crate::watch::Update;

/// What has changed.
#[derive(Debug)]
pub enum Change {
    Service(Update<ServiceFacts>),
    Slice(Update<SliceFacts>),
    Node(Update<NodeFacts>),
}

/// What a load balancer hears that asks whether to send traffic of a Service here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Health {
    pub port: u16,
    /// Ready endpoints on this node.
    pub endpoints: usize,
}

/// All Services of the cluster, as this node needs them.
#[derive(Debug)]
pub struct Services {
    layout: Layout,
    /// What is there without any Service is claimed.
    laid_out: bool,
    here: Here,
    services: BTreeMap<Owner, ServiceFacts>,
    slices: BTreeMap<Owner, SliceFacts>,
    /// Pairs of a Service and a slice of it.
    slices_of: BTreeSet<(Owner, Owner)>,
    nodes: BTreeMap<Owner, NodeFacts>,
    /// Kinds whose objects were all seen: rules of a former run stay until then.
    seen: [bool; 3],
    changed: BTreeSet<Owner>,
    fronts: BTreeMap<Owner, Fronts>,
    /// Fronts behind which something has changed.
    moved: BTreeSet<Front>,
    health: BTreeMap<Owner, Health>,
}

impl Services {
    /// Nothing is known but what the options say.
    pub fn new(layout: Layout, here: Here) -> Self {
        Self {
            layout,
            laid_out: false,
            here,
            services: BTreeMap::new(),
            slices: BTreeMap::new(),
            slices_of: BTreeSet::new(),
            nodes: BTreeMap::new(),
            seen: [false; 3],
            changed: BTreeSet::new(),
            fronts: BTreeMap::new(),
            moved: BTreeSet::new(),
            health: BTreeMap::new(),
        }
    }

    /// Takes in what has changed.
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
                self.look_around();
            }
        }
    }

    /// Takes in what the node says of itself. One that isn't registered yet leaves it at what the options say.
    fn look_around(&mut self) {
        let Some(node) = self.nodes.values().next() else { return };
        let mut here = self.here.clone();
        here.zone.clone_from(&node.zone);
        if !node.addresses.is_empty() {
            here.addresses.clone_from(&node.addresses);
        }
        if here != self.here {
            self.here = here;
            self.changed.extend(self.services.keys().cloned());
        }
    }

    /// Whether all that there is was seen. Before, rules would come out wrong.
    pub fn is_complete(&self) -> bool {
        self.seen == [true; 3]
    }

    /// Lets the Services that have changed claim what they need.
    pub fn claim(&mut self, ledger: &mut Ledger) {
        if !self.laid_out {
            ledger.claim(&Owner::default(), i64::MIN, self.layout.pieces());
            self.laid_out = true;
        }
        for name in take(&mut self.changed) {
            let slices = self.slices_of(&name);
            let (fronts, health) = match self.services.get(&name) {
                Some(service) => {
                    let plan = Plan {
                        layout: &self.layout,
                        here: &self.here,
                        service,
                        slices: &slices,
                    };
                    ledger.claim(&name, service.since, plan.pieces());
                    let health = service.health_port.map(|port| Health {
                        port,
                        endpoints: plan.local_ready(),
                    });
                    (flows::fronts(service, &slices), health)
                }
                None => {
                    ledger.claim(&name, 0, []);
                    (Fronts::new(), None)
                }
            };
            self.move_fronts(&name, fronts);
            match health {
                Some(health) => self.health.insert(name, health),
                None => self.health.remove(&name),
            };
        }
    }

    fn slices_of(&self, service: &Owner) -> Vec<&SliceFacts> {
        let from = (service.clone(), Owner::default());
        let pairs = self.slices_of.range(from..).take_while(|(of, _)| of == service);
        pairs.filter_map(|(_, slice)| self.slices.get(slice)).collect()
    }

    fn move_fronts(&mut self, service: &Owner, fronts: Fronts) {
        let before = self.fronts.remove(service).unwrap_or_default();
        if before != fronts {
            self.moved.extend(before.keys().chain(fronts.keys()));
        }
        if !fronts.is_empty() {
            self.fronts.insert(service.clone(), fronts);
        }
    }

    /// The fronts behind which something has changed since the last call, with the endpoints that are there now.
    pub fn take_moved(&mut self) -> Fronts {
        let mut moved: Fronts = take(&mut self.moved)
            .into_iter()
            .map(|front| (front, BTreeSet::new()))
            .collect();
        if !moved.is_empty() {
            for (front, serving) in self.fronts.values().flatten() {
                if let Some(moved) = moved.get_mut(front) {
                    moved.extend(serving);
                }
            }
        }
        moved
    }

    /// Whether a flow goes to an endpoint that doesn't serve any more.
    pub fn is_stale(&self, moved: &Fronts, flow: &Flow) -> bool {
        flows::is_stale(moved, &self.here.addresses, flow.original, flow.reply)
    }

    /// Services whose load balancers ask this node for their health.
    pub fn health(&self) -> &BTreeMap<Owner, Health> {
        &self.health
    }

    /// Returns whether load balancers should send traffic to this node.
    pub fn is_node_eligible(&self) -> bool {
        self.nodes.values().any(|node| node.is_eligible)
    }

    /// How many Services have an address.
    pub fn len(&self) -> usize {
        self.services.len()
    }
}
