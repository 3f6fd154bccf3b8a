//! A node as the scheduler sees it: what it has, what its pods take.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::selector::Labels;
use k8s_openapi::api::core::v1::{Node, Taint as Written};

use crate::class::{Class, Disk, Port};
use crate::resources::{self, Resources};

/// Where a node is in the cluster's table.
pub type NodeId = u32;

/// Keeps pods off that do not tolerate it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taint {
    /// Its name.
    pub key: String,
    /// Its value, often empty.
    pub value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: String,
}

impl Taint {
    /// A taint as nodes hold it.
    pub fn new(taint: &Written) -> Self {
        Self {
            key: taint.key.clone(),
            value: taint.value.clone().unwrap_or_default(),
            effect: taint.effect.clone(),
        }
    }
}

/// A node and the sums over its pods. Cheap to copy, so that a decision can try what would be without some pods.
#[derive(Debug, Clone)]
pub struct NodeRow {
    /// Its place in the table.
    pub id: NodeId,
    /// Its name.
    pub name: Arc<str>,
    /// Whether the node is there; pods can outlive theirs.
    pub present: bool,
    /// Whether it was cordoned.
    pub unschedulable: bool,
    /// How many pods it takes.
    pub pods_max: i64,
    /// What it has for pods.
    pub allocatable: Resources,
    /// What its pods ask for.
    pub requested: Resources,
    /// Thousandths of a core, where containers that ask for none count for some.
    pub cpu_scored: i64,
    /// Bytes, where containers that ask for none count for some.
    pub memory_scored: i64,
    /// Its taints.
    pub taints: Arc<[Taint]>,
    /// Its labels.
    pub labels: Arc<Labels>,
    /// Ports taken by its pods.
    pub ports: Vec<Port>,
    /// Disks of its pods that are not shared freely.
    pub disks: Vec<Disk>,
    /// Its pods' places in the table of pods.
    pub pods: Vec<u32>,
    /// How many pods are counted in the sums.
    pub pod_count: i64,
}

impl NodeRow {
    /// A node of which nothing is known but that pods run there.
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

    /// Takes over what the node's object says. Says whether anything that is kept differs.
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

    /// Counts a pod's needs in.
    pub fn add(&mut self, class: &Class) {
        self.count(class, 1);
        self.ports.extend(class.ports.iter().cloned());
        self.disks.extend(class.disks.iter().cloned());
    }

    /// Counts a pod's needs out.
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

    /// The value of one of its labels.
    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels.get(key).map(String::as_str)
    }
}

/// Takes one of each of `gone` out of a list.
fn forget<T: PartialEq>(list: &mut Vec<T>, gone: &[T]) {
    for one in gone {
        if let Some(at) = list.iter().position(|other| other == one) {
            list.swap_remove(at);
        }
    }
}

/// The images that a node has: bytes by name.
pub fn images_of(node: &Node) -> BTreeMap<String, i64> {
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
