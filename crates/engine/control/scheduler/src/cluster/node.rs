//! `NodeInfo`: a node's allocatable resources, labels and taints, and the totals of its pods.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::selector::Labels;
use k8s_openapi::api::core::v1::{Node, Taint as Written};

use crate::class::{Class, Disk, Port};
use crate::resources::{self, Resources};

/// Index of a node in the snapshot's table.
pub(crate) type NodeId = u32;

/// A node taint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taint {
    /// Taint key.
    pub key: String,
    /// Taint value, often empty.
    pub value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: String,
}

impl Taint {
    /// Converts an API taint.
    pub fn new(taint: &Written) -> Self {
        Self {
            key: taint.key.clone(),
            value: taint.value.clone().unwrap_or_default(),
            effect: taint.effect.clone(),
        }
    }
}

/// The latest distinct lists of taints. The nodes of a pool share one list, which then stays in the CPU's cache.
#[derive(Debug, Clone, Default)]
pub(super) struct TaintLists(Vec<Arc<[Taint]>>);

impl TaintLists {
    const LISTS_MAX: usize = 32;

    /// Replaces `taints` with an equal list that another node has.
    pub(crate) fn share(&mut self, taints: &mut Arc<[Taint]>) {
        if let Some(at) = self.0.iter().position(|known| known == taints) {
            *taints = self.0.remove(at);
        }
        self.0.insert(0, Arc::clone(taints));
        self.0.truncate(Self::LISTS_MAX);
    }
}

/// A node with the totals of its pods. Cheap to clone, for preemption dry runs.
#[derive(Debug, Clone)]
pub struct NodeInfo {
    /// Index in the node table.
    pub id: NodeId,
    /// Node name.
    pub name: Arc<str>,
    /// False for a missing node that still has pods.
    pub present: bool,
    /// Set if the node is cordoned.
    pub unschedulable: bool,
    /// Allocatable number of pods.
    pub pods_max: i64,
    /// Allocatable resources.
    pub allocatable: Resources,
    /// Total requests of the node's pods.
    pub requested: Resources,
    /// Total millicores for scoring, with a default for containers without a request.
    pub cpu_scored: i64,
    /// Total memory bytes for scoring, with a default for containers without a request.
    pub memory_scored: i64,
    /// Taints.
    pub taints: Arc<[Taint]>,
    /// Labels.
    pub labels: Arc<Labels>,
    /// Host ports in use.
    pub ports: Vec<Port>,
    /// Disks in use that have sharing restrictions.
    pub disks: Vec<Disk>,
    /// Indexes of the node's pods in the pod table.
    pub pods: Vec<u32>,
    /// Number of pods included in the totals.
    pub pod_count: i64,
}

impl NodeInfo {
    /// Creates a placeholder for a node whose object has not been seen.
    pub fn unknown(id: NodeId, name: Arc<str>) -> Self {
        Self {
            id,
            name,
            present: false,
            unschedulable: false,
            pods_max: 0,
            allocatable: Resources::default(),
            requested: Resources::default(),
            cpu_scored: 0,
            memory_scored: 0,
            taints: Arc::new([]),
            labels: Arc::default(),
            ports: Vec::new(),
            disks: Vec::new(),
            pods: Vec::new(),
            pod_count: 0,
        }
    }

    /// Updates the fields from a Node object. Returns whether any of them changed.
    pub fn describe(&mut self, node: &Node) -> bool {
        let spec = node.spec.as_ref();
        let status = node.status.as_ref();
        let has = resources::read(status.and_then(|status| status.allocatable.as_ref()));
        let unschedulable = spec.and_then(|spec| spec.unschedulable).unwrap_or(false);
        let pods_max = has.get("pods").map_or(0, |pods| pods.value());
        let allocatable = Resources::new(&has);
        let taints: Vec<_> = spec
            .and_then(|spec| spec.taints.as_ref())
            .into_iter()
            .flatten()
            .map(Taint::new)
            .collect();
        let empty = Labels::new();
        let labels = node.metadata.labels.as_ref().unwrap_or(&empty);
        let same = self.present
            && self.unschedulable == unschedulable
            && self.pods_max == pods_max
            && self.allocatable == allocatable
            && *self.taints == *taints
            && *self.labels == *labels;
        if same {
            return false;
        }
        (self.present, self.unschedulable) = (true, unschedulable);
        (self.pods_max, self.allocatable) = (pods_max, allocatable);
        self.taints = taints.into();
        self.labels = Arc::new(labels.clone());
        true
    }

    /// Adds a pod's requests, ports and disks.
    pub fn add(&mut self, class: &Class) {
        self.count(class, 1);
        self.ports.extend(class.ports.iter().cloned());
        self.disks.extend(class.disks.iter().cloned());
    }

    /// Subtracts a pod's requests, ports and disks.
    pub fn remove(&mut self, class: &Class) {
        self.count(class, -1);
        forget(&mut self.ports, &class.ports);
        forget(&mut self.disks, &class.disks);
    }

    fn count(&mut self, class: &Class, by: i64) {
        self.pod_count += by;
        self.requested.change(&class.needs.requests, by);
        self.cpu_scored = self
            .cpu_scored
            .saturating_add(class.needs.cpu_scored.saturating_mul(by));
        self.memory_scored = self
            .memory_scored
            .saturating_add(class.needs.memory_scored.saturating_mul(by));
    }

    /// Returns the value of a label.
    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels.get(key).map(String::as_str)
    }
}

/// Removes one occurrence of each item of `gone` from a list.
fn forget<T: PartialEq>(list: &mut Vec<T>, gone: &[T]) {
    for one in gone {
        if let Some(at) = list.iter().position(|other| other == one) {
            list.swap_remove(at);
        }
    }
}

/// Returns a Node's `status.declaredFeatures`.
pub(crate) fn declared_features(node: &Node) -> &[String] {
    let declared = node
        .status
        .as_ref()
        .and_then(|status| status.declared_features.as_deref());
    declared.unwrap_or_default()
}

/// Returns the images in a Node's status, as size in bytes by name.
pub(crate) fn images_of(node: &Node) -> BTreeMap<String, i64> {
    let images = node
        .status
        .as_ref()
        .and_then(|status| status.images.as_ref())
        .into_iter()
        .flatten();
    images
        .flat_map(|image| {
            let bytes = image.size_bytes.unwrap_or(0);
            image.names.iter().flatten().map(move |name| (name.clone(), bytes))
        })
        .collect()
}
