//! What the scheduler knows of the cluster, kept up to date change by change.
//!
//! The tables hold what decisions ask for and nothing else: sums a node, classes of pods, a small record a pod. A
//! decision reads them; [`Cluster::assume`] and [`Cluster::forget`] write down what was decided until the API says so.

mod budgets;
mod classes;
pub mod devices;
mod images;
mod node;
mod owners;
mod pods;
pub mod storage;
mod topology;

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::selector::Labels;
use k8s_openapi::api::core::v1::Node;

pub use budgets::Budget;
pub use classes::Classes;
pub use images::Images;
pub use node::{NodeId, NodeRow, Taint};
pub use owners::{OwnerKind, Owners};
pub use pods::{Nominee, Resident, key_of};
pub use storage::Storage;
pub use topology::{Topologies, Topology};

/// A snapshot that decisions are made on.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    nodes: Vec<Option<NodeRow>>,
    free_nodes: Vec<NodeId>,
    by_name: BTreeMap<Arc<str>, NodeId>,
    /// Nodes in the order they are looked at: one of each zone in turn.
    order: Vec<NodeId>,
    order_is_old: bool,
    /// Where the next search begins.
    pub(crate) next_start: usize,
    pub(crate) classes: Classes,
    pub(crate) topologies: Topologies,
    pub(crate) images: Images,
    /// What gossip says of images: by name, the names of nodes and the bytes on each.
    announced: BTreeMap<String, BTreeMap<String, i64>>,
    pub(crate) owners: Owners,
    pub(crate) budgets: BTreeMap<String, Budget>,
    /// Claims, volumes, storage classes.
    pub storage: Storage,
    /// ResourceClaims, ResourceSlices, DeviceClasses.
    pub devices: devices::Devices,
    namespaces: BTreeMap<String, Labels>,
    pods: pods::Pods,
}

impl Cluster {
    /// Takes over a node.
    pub fn upsert_node(&mut self, node: &Node) {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let id = self.node_id(name);
        self.images.set(id, node::images_of(node));
        let Some(row) = self.nodes.get_mut(id as usize).and_then(Option::as_mut) else {
            return;
        };
        let (was_there, labels) = (row.present, Arc::clone(&row.labels));
        if !row.describe(node) {
            return;
        }
        if !was_there || labels != row.labels {
            self.topologies.update(id, Some(row));
            self.order_is_old = true;
        }
    }

    /// Takes over all that members say of their images: node, image and bytes. That is known before a Node's status has it,
    /// and includes what its runtime has yet to take from the member's store.
    pub fn announce_images<'a>(&mut self, all: impl IntoIterator<Item = (&'a str, &'a str, u64)>) {
        self.announced.clear();
        for (node, image, bytes) in all {
            let holders = self.announced.entry(images::familiar(image).to_owned()).or_default();
            holders.insert(node.to_owned(), i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }

    /// The nodes that have an image, by their status or by gossip, with its bytes.
    pub(crate) fn image_holders(&self, image: &str) -> BTreeMap<NodeId, i64> {
        let mut holders = self.images.holders(image).cloned().unwrap_or_default();
        let announced = self.announced.get(images::familiar(image)).into_iter().flatten();
        holders.extend(announced.filter_map(|(node, bytes)| Some((*self.by_name.get(node.as_str())?, *bytes))));
        holders
    }

    /// Forgets a node. Its pods stay until they are removed.
    pub fn remove_node(&mut self, name: &str) {
        let Some(id) = self.by_name.get(name).copied() else {
            return;
        };
        self.images.set(id, BTreeMap::new());
        self.topologies.update(id, None);
        self.order_is_old = true;
        if let Some(row) = self.nodes.get_mut(id as usize).and_then(Option::as_mut) {
            let gone = NodeRow::unknown(id, Arc::clone(&row.name));
            row.present = false;
            (row.labels, row.taints) = (gone.labels, gone.taints);
        }
        self.drop_if_empty(id);
    }

    /// Takes over a namespace's labels.
    pub fn upsert_namespace(&mut self, name: &str, labels: Labels) {
        self.namespaces.insert(name.to_owned(), labels);
    }

    /// Forgets a namespace.
    pub fn remove_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
    }

    /// Selectors of services and workloads, to be kept up to date.
    pub fn owners_mut(&mut self) -> &mut Owners {
        &mut self.owners
    }

    /// A namespace's labels.
    pub(crate) fn namespace(&self, name: &str) -> &Labels {
        static NONE: Labels = Labels::new();
        self.namespaces.get(name).unwrap_or(&NONE)
    }

    /// The place of a node's row, which is made if there is none.
    fn node_id(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.by_name.get(name) {
            return *id;
        }
        let name: Arc<str> = name.into();
        let id = self.free_nodes.pop().unwrap_or(self.nodes.len() as NodeId);
        let row = Some(NodeRow::unknown(id, Arc::clone(&name)));
        if id as usize == self.nodes.len() {
            self.nodes.push(row);
        } else {
            self.nodes[id as usize] = row;
        }
        self.by_name.insert(name, id);
        id
    }

    /// Frees the row of a node that is gone and has no pods left.
    fn drop_if_empty(&mut self, id: NodeId) {
        let empty = |row: &&NodeRow| !row.present && row.pods.is_empty();
        if let Some(row) = self.nodes.get(id as usize).and_then(Option::as_ref).filter(empty) {
            self.by_name.remove(&row.name);
            self.nodes[id as usize] = None;
            self.free_nodes.push(id);
        }
    }

    /// A node by its place.
    pub(crate) fn node(&self, id: NodeId) -> Option<&NodeRow> {
        self.nodes.get(id as usize)?.as_ref()
    }

    /// A node by name, if it is there.
    pub fn node_named(&self, name: &str) -> Option<&NodeRow> {
        self.node(*self.by_name.get(name)?).filter(|node| node.present)
    }

    /// One more than the largest place of a node.
    pub(crate) fn nodes_end(&self) -> usize {
        self.nodes.len()
    }

    /// How many nodes there are.
    pub fn node_count(&self) -> usize {
        if self.order_is_old {
            return self.nodes.iter().flatten().filter(|node| node.present).count();
        }
        self.order.len()
    }

    /// Nodes in the order they are looked at. [`Cluster::make_ready`] brings it up to date.
    pub(crate) fn order(&self) -> &[NodeId] {
        &self.order
    }

    /// All nodes that are there.
    pub(crate) fn present(&self) -> impl Iterator<Item = &NodeRow> {
        self.order.iter().filter_map(|id| self.node(*id))
    }

    /// Brings up to date what is only made when asked for: the order of nodes, and the places of these labels and of
    /// those that rules of running pods speak of.
    pub(crate) fn make_ready(&mut self, topologies: &[&str]) {
        if self.order_is_old {
            self.order = self.in_turn();
            self.order_is_old = false;
            self.next_start = if self.order.is_empty() {
                0
            } else {
                self.next_start % self.order.len()
            };
        }
        let keys = self.classes.topologies().chain(topologies.iter().copied());
        self.topologies.ensure(keys, &self.nodes);
    }

    /// One node of each zone in turn, zones and nodes by name.
    fn in_turn(&self) -> Vec<NodeId> {
        let mut zones: BTreeMap<(&str, &str), Vec<NodeId>> = BTreeMap::new();
        for id in self.by_name.values() {
            let Some(node) = self.node(*id).filter(|node| node.present) else {
                continue;
            };
            let label = |new: &str, old: &str| node.label(new).or_else(|| node.label(old)).unwrap_or_default();
            let [old_zone, old_region, zone, region] = storage::ZONE_LABELS;
            let zone = (label(region, old_region), label(zone, old_zone));
            zones.entry(zone).or_default().push(*id);
        }
        let longest = zones.values().map(Vec::len).max().unwrap_or(0);
        let round = |at: usize| zones.values().filter_map(move |zone| zone.get(at).copied());
        (0..longest).flat_map(round).collect()
    }
}
