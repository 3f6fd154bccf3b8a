//! The scheduler's cluster snapshot (upstream's scheduler cache), updated incrementally.
//!
//! It holds only the data that plugins read: per-node totals, pod equivalence classes, and a small record per pod.
//! [`Cluster::assume`] records a decision until the API confirms it, and [`Cluster::forget`] reverts it.

mod budgets;
mod classes;
pub(crate) mod devices;
mod holds;
mod images;
mod node;
mod owners;
mod pods;
pub(crate) mod storage;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_apimachinery::selector::Labels;
use engenho_features::{Feature, Features};
use k8s_openapi::api::core::v1::Node;

pub(crate) use budgets::Budget;
pub(crate) use classes::Classes;
pub(crate) use images::Images;
pub use node::NodeInfo;
pub(crate) use node::{NodeId, Taint, declared_features};
pub use owners::{OwnerKind, Owners};
pub use pods::key_of;
pub(crate) use pods::{NominatedPod, PodInfo};
pub(crate) use storage::Storage;
pub(crate) use topology::{Topologies, Topology};

/// The snapshot on which scheduling cycles run.
#[derive(Debug, Clone)]
pub struct Cluster {
    nodes: Vec<Option<NodeInfo>>,
    free_nodes: Vec<NodeId>,
    by_name: BTreeMap<Arc<str>, NodeId>,
    /// Node evaluation order: round-robin across zones.
    order: Vec<NodeId>,
    order_is_old: bool,
    taint_lists: node::TaintLists,
    /// Index in `order` at which the next cycle starts.
    pub(crate) next_start: usize,
    pub(crate) classes: Classes,
    pub(crate) topologies: Topologies,
    pub(crate) images: Images,
    /// Images reported through gossip: size in bytes by image name and node name.
    announced: BTreeMap<String, BTreeMap<String, i64>>,
    pub(crate) owners: Owners,
    pub(crate) budgets: BTreeMap<String, Budget>,
    /// PersistentVolumeClaims, PersistentVolumes, StorageClasses and CSI objects.
    pub storage: Storage,
    /// ResourceClaims, ResourceSlices, DeviceClasses.
    pub devices: devices::Devices,
    namespaces: BTreeMap<String, Labels>,
    pods: pods::Pods,
    /// `status.declaredFeatures` by node.
    declared: BTreeMap<NodeId, Vec<String>>,
    /// The nodes that can attach the built-in driver's volumes.
    volume_nodes: BTreeSet<NodeId>,
    features: Features,
    pub(crate) now_unix_ms: u64,
}

impl Cluster {
    /// Creates an empty snapshot. Pods are scheduled by this Kubernetes version and its feature gates.
    pub fn new(features: Features) -> Self {
        Self {
            nodes: Vec::new(),
            free_nodes: Vec::new(),
            by_name: BTreeMap::new(),
            order: Vec::new(),
            order_is_old: false,
            taint_lists: node::TaintLists::default(),
            next_start: 0,
            classes: Classes::default(),
            topologies: Topologies::default(),
            images: Images::default(),
            announced: BTreeMap::new(),
            owners: Owners::default(),
            budgets: BTreeMap::new(),
            storage: Storage::default(),
            devices: devices::Devices::default(),
            namespaces: BTreeMap::new(),
            pods: pods::Pods::default(),
            declared: BTreeMap::new(),
            volume_nodes: BTreeSet::new(),
            features,
            now_unix_ms: 0,
        }
    }

    /// Sets the Kubernetes version and feature gates by which pods are scheduled.
    #[must_use]
    pub fn with_features(mut self, features: Features) -> Self {
        self.features = features;
        self
    }

    pub(crate) fn features(&self) -> Features {
        self.features
    }

    /// Sets the time against which the next cycles check the binding timeouts of devices.
    pub fn set_time(&mut self, now_unix_ms: u64) {
        self.now_unix_ms = now_unix_ms;
    }

    /// Returns whether a node declares a feature.
    pub(crate) fn declares(&self, node: NodeId, feature: &str) -> bool {
        self.declared
            .get(&node)
            .into_iter()
            .flatten()
            .any(|name| name == feature)
    }

    /// Returns whether a node exists and can attach the built-in driver's volumes.
    pub(crate) fn runs_volumes(&self, node: NodeId) -> bool {
        self.volume_nodes.contains(&node)
    }

    /// Returns the name of the DeviceClass that provides an extended resource.
    pub(crate) fn device_class_of(&self, resource: &str) -> Option<&str> {
        if !self.features.enabled(Feature::DRAExtendedResource) {
            return None;
        }
        self.devices.class_of_resource(resource)
    }

    /// Adds or updates a node.
    pub fn upsert_node(&mut self, node: &Node) {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let id = self.node_id(name);
        self.images.set(id, node::images_of(node));
        declared_features(node).clone_into(self.declared.entry(id).or_default());
        if storage::runs_volumes(node) {
            self.volume_nodes.insert(id);
        } else {
            self.volume_nodes.remove(&id);
        }
        let Some(row) = self.nodes.get_mut(id as usize).and_then(Option::as_mut) else {
            return;
        };
        let (was_there, labels) = (row.present, Arc::clone(&row.labels));
        if !row.describe(node) {
            return;
        }
        self.taint_lists.share(&mut row.taints);
        if !was_there || labels != row.labels {
            self.topologies.update(id, Some(row));
            self.order_is_old = true;
        }
    }

    /// Replaces the images reported through gossip, as (node, image, bytes). They are known before a Node's status
    /// lists them, and include images that the runtime has not yet imported from the member's store.
    pub fn announce_images<'a>(&mut self, all: impl IntoIterator<Item = (&'a str, &'a str, u64)>) {
        self.announced.clear();
        for (node, image, bytes) in all {
            let holders = self.announced.entry(images::familiar(image).to_owned()).or_default();
            holders.insert(node.to_owned(), i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }

    /// Returns the nodes that have an image, according to their status or gossip, with its size in bytes.
    pub(crate) fn image_holders(&self, image: &str) -> BTreeMap<NodeId, i64> {
        let mut holders = self.images.holders(image).cloned().unwrap_or_default();
        let announced = self.announced.get(images::familiar(image)).into_iter().flatten();
        holders.extend(announced.filter_map(|(node, bytes)| Some((*self.by_name.get(node.as_str())?, *bytes))));
        holders
    }

    /// Removes a node. Its pods stay until they are removed individually.
    pub fn remove_node(&mut self, name: &str) {
        let Some(id) = self.by_name.get(name).copied() else {
            return;
        };
        self.images.set(id, BTreeMap::new());
        self.declared.remove(&id);
        self.volume_nodes.remove(&id);
        self.topologies.update(id, None);
        self.order_is_old = true;
        if let Some(row) = self.nodes.get_mut(id as usize).and_then(Option::as_mut) {
            let gone = NodeInfo::unknown(id, Arc::clone(&row.name));
            row.present = false;
            (row.labels, row.taints) = (gone.labels, gone.taints);
        }
        self.drop_if_empty(id);
    }

    /// Sets a namespace's labels.
    pub fn upsert_namespace(&mut self, name: &str, labels: Labels) {
        self.namespaces.insert(name.to_owned(), labels);
    }

    /// Removes a namespace.
    pub fn remove_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
    }

    /// Returns the selectors of Services and workloads, for updating.
    pub fn owners_mut(&mut self) -> &mut Owners {
        &mut self.owners
    }

    /// Returns a namespace's labels.
    pub(crate) fn namespace(&self, name: &str) -> &Labels {
        static NONE: Labels = Labels::new();
        self.namespaces.get(name).unwrap_or(&NONE)
    }

    /// Returns a node's ID, creating a placeholder entry if necessary.
    fn node_id(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.by_name.get(name) {
            return *id;
        }
        let name: Arc<str> = name.into();
        let id = self.free_nodes.pop().unwrap_or(self.nodes.len() as NodeId);
        let row = Some(NodeInfo::unknown(id, Arc::clone(&name)));
        if id as usize == self.nodes.len() {
            self.nodes.push(row);
        } else {
            self.nodes[id as usize] = row;
        }
        self.by_name.insert(name, id);
        id
    }

    /// Frees the entry of a deleted node that has no pods left.
    fn drop_if_empty(&mut self, id: NodeId) {
        let empty = |row: &&NodeInfo| !row.present && row.pods.is_empty();
        if let Some(row) = self.nodes.get(id as usize).and_then(Option::as_ref).filter(empty) {
            self.by_name.remove(&row.name);
            self.nodes[id as usize] = None;
            self.free_nodes.push(id);
        }
    }

    /// Returns a node by ID.
    pub(crate) fn node(&self, id: NodeId) -> Option<&NodeInfo> {
        self.nodes.get(id as usize)?.as_ref()
    }

    /// Returns an existing node by name.
    pub fn node_named(&self, name: &str) -> Option<&NodeInfo> {
        self.node(*self.by_name.get(name)?).filter(|node| node.present)
    }

    /// Returns a node by name, to change its totals.
    pub(crate) fn node_named_mut(&mut self, name: &str) -> Option<&mut NodeInfo> {
        self.nodes.get_mut(*self.by_name.get(name)? as usize)?.as_mut()
    }

    /// Returns the exclusive upper bound of node IDs.
    pub(crate) fn nodes_end(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the number of existing nodes.
    pub fn node_count(&self) -> usize {
        if self.order_is_old {
            return self.nodes.iter().flatten().filter(|node| node.present).count();
        }
        self.order.len()
    }

    /// Returns the nodes in evaluation order, as of the last [`Cluster::refresh_indexes`].
    pub(crate) fn order(&self) -> &[NodeId] {
        &self.order
    }

    /// Iterates over the existing nodes.
    pub(crate) fn present(&self) -> impl Iterator<Item = &NodeInfo> {
        self.order.iter().filter_map(|id| self.node(*id))
    }

    /// Refreshes the lazily built indexes: the node order, and the topology domains of `topologies` and of the keys
    /// that existing pods' affinity terms use.
    pub(crate) fn refresh_indexes(&mut self, topologies: &[&str]) {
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

    /// Orders the nodes round-robin across zones, with zones and nodes sorted by name.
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
