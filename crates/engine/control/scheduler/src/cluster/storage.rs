//! Claims, volumes and what provisions them, as far as decisions ask.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_apimachinery::selector::{Labels, NodeTerm, Selector};
use engenho_apimachinery::{label_selector, node_terms};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, TopologySelectorTerm};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};

use crate::resources;

/// Where the class of a volume or claim stood before it had a field.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// The node that a claim is to be provisioned for.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The labels that say where a volume is.
pub const ZONE_LABELS: [&str; 4] = [
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
];

/// A claim.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimRow {
    /// Its uid.
    pub uid: String,
    /// The volume that it names; empty if none yet.
    pub volume: String,
    /// Whether both sides of the binding are written.
    pub bound: bool,
    /// Whether its volume is gone.
    pub lost: bool,
    /// Whether it is being deleted.
    pub leaving: bool,
    /// Its storage class; none if it names none, empty if it wants no class.
    pub class: Option<String>,
    /// Bytes.
    pub requested: i64,
    /// Its access modes.
    pub modes: BTreeSet<String>,
    /// `Filesystem` or `Block`.
    pub volume_mode: String,
    /// Its attributes class.
    pub attributes: String,
    /// The volumes that it accepts; none asks for nothing.
    pub selector: Option<Selector>,
    /// The node that it is being provisioned for; empty if none.
    pub selected_node: String,
    /// The uid of the object that controls it.
    pub owner: Option<String>,
}

/// A volume.
#[derive(Debug, Clone, PartialEq)]
pub struct VolumeRow {
    /// Its storage class; empty if it has none.
    pub class: String,
    /// Bytes.
    pub capacity: i64,
    /// Its access modes.
    pub modes: BTreeSet<String>,
    /// `Filesystem` or `Block`.
    pub volume_mode: String,
    /// Its attributes class.
    pub attributes: String,
    /// Whether it can be bound.
    pub available: bool,
    /// Whether it is being deleted.
    pub leaving: bool,
    /// The claim it is for: `namespace/name` and uid, which is empty until the claim is known.
    pub claim: Option<(String, String)>,
    /// The nodes that reach it; none: all do.
    pub nodes: Option<Vec<NodeTerm>>,
    /// Its labels.
    pub labels: Labels,
    /// Its driver and handle, if it is one of CSI.
    pub csi: Option<(String, String)>,
}

/// A storage class.
#[derive(Debug, Clone, PartialEq)]
pub struct ClassRow {
    /// What makes its volumes.
    pub provisioner: String,
    /// Whether volumes are bound when a pod needs them.
    pub waits: bool,
    /// Where it makes volumes: alternatives of labels and their values; none: everywhere.
    pub topologies: Vec<BTreeMap<String, BTreeSet<String>>>,
}

/// How much a driver can still make, and for which nodes.
#[derive(Debug, Clone, PartialEq)]
pub struct CapacityRow {
    class: String,
    nodes: Selector,
    /// Bytes of the largest volume that can be made; none if nothing can.
    largest: Option<i64>,
}

/// Everything about storage.
#[derive(Debug, Clone, Default)]
pub struct Storage {
    /// Claims by `namespace/name`.
    pub claims: BTreeMap<String, ClaimRow>,
    /// Volumes by name.
    pub volumes: BTreeMap<String, VolumeRow>,
    /// Storage classes by name.
    pub classes: BTreeMap<String, ClassRow>,
    /// How many volumes each driver attaches, by node.
    pub limits: BTreeMap<String, BTreeMap<String, i64>>,
    /// Drivers that publish how much they can still make.
    pub measured: BTreeSet<String>,
    capacities: BTreeMap<String, CapacityRow>,
}

fn bytes(amounts: &Amounts) -> i64 {
    amounts.get("storage").map_or(0, |amount| amount.value())
}

fn modes(modes: Option<&Vec<String>>) -> BTreeSet<String> {
    modes.into_iter().flatten().cloned().collect()
}

fn mode(mode: Option<&String>) -> String {
    mode.cloned().unwrap_or_else(|| "Filesystem".to_owned())
}

impl ClaimRow {
    /// A claim as its object says.
    pub fn new(claim: &PersistentVolumeClaim) -> Self {
        let spec = claim.spec.as_ref();
        let annotation = |name: &str| claim.metadata.annotations.as_ref().and_then(|all| all.get(name));
        let volume = spec.and_then(|spec| spec.volume_name.clone()).unwrap_or_default();
        let requests = spec
            .and_then(|spec| spec.resources.as_ref())
            .and_then(|all| all.requests.as_ref());
        let status = claim.status.as_ref();
        let owners = claim.metadata.owner_references.iter().flatten();
        let attributes = status
            .and_then(|status| status.current_volume_attributes_class_name.clone())
            .or_else(|| spec.and_then(|spec| spec.volume_attributes_class_name.clone()));
        Self {
            uid: claim.metadata.uid.clone().unwrap_or_default(),
            bound: !volume.is_empty() && annotation("pv.kubernetes.io/bind-completed").is_some(),
            volume,
            lost: status.and_then(|status| status.phase.as_deref()) == Some("Lost"),
            leaving: claim.metadata.deletion_timestamp.is_some(),
            class: annotation(CLASS_ANNOTATION)
                .or_else(|| spec.and_then(|spec| spec.storage_class_name.as_ref()))
                .cloned(),
            requested: bytes(&resources::read(requests)),
            modes: modes(spec.and_then(|spec| spec.access_modes.as_ref())),
            volume_mode: mode(spec.and_then(|spec| spec.volume_mode.as_ref())),
            attributes: attributes.unwrap_or_default(),
            selector: spec
                .and_then(|spec| spec.selector.as_ref())
                .map(|selector| label_selector!(Some(selector))),
            selected_node: annotation(SELECTED_NODE).cloned().unwrap_or_default(),
            owner: owners
                .filter(|owner| owner.controller == Some(true))
                .map(|owner| owner.uid.clone())
                .next(),
        }
    }
}

impl VolumeRow {
    /// A volume as its object says.
    pub fn new(volume: &PersistentVolume) -> Self {
        let spec = volume.spec.as_ref();
        let annotation = |name: &str| volume.metadata.annotations.as_ref().and_then(|all| all.get(name));
        let claim = spec.and_then(|spec| spec.claim_ref.as_ref()).map(|claim| {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            (
                format!("{}/{}", text(&claim.namespace), text(&claim.name)),
                text(&claim.uid),
            )
        });
        let affinity = spec.and_then(|spec| spec.node_affinity.as_ref());
        Self {
            class: annotation(CLASS_ANNOTATION)
                .or_else(|| spec.and_then(|spec| spec.storage_class_name.as_ref()))
                .cloned()
                .unwrap_or_default(),
            capacity: bytes(&resources::read(spec.and_then(|spec| spec.capacity.as_ref()))),
            modes: modes(spec.and_then(|spec| spec.access_modes.as_ref())),
            volume_mode: mode(spec.and_then(|spec| spec.volume_mode.as_ref())),
            attributes: spec
                .and_then(|spec| spec.volume_attributes_class_name.clone())
                .unwrap_or_default(),
            available: volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Available"),
            leaving: volume.metadata.deletion_timestamp.is_some(),
            claim,
            nodes: affinity
                .and_then(|affinity| affinity.required.as_ref())
                .map(|selector| node_terms!(selector)),
            labels: volume.metadata.labels.clone().unwrap_or_default(),
            csi: spec
                .and_then(|spec| spec.csi.as_ref())
                .map(|csi| (csi.driver.clone(), csi.volume_handle.clone())),
        }
    }

    /// Whether a node reaches the volume.
    pub fn reached_from(&self, node: &str, labels: &Labels) -> bool {
        self.nodes
            .as_ref()
            .is_none_or(|terms| terms.iter().any(|term| term.matches(node, labels)))
    }
}

impl ClassRow {
    /// A storage class as its object says.
    pub fn new(class: &StorageClass) -> Self {
        let term = |term: &TopologySelectorTerm| {
            let asked = term.match_label_expressions.iter().flatten();
            asked
                .map(|asked| (asked.key.clone(), asked.values.iter().cloned().collect()))
                .collect()
        };
        Self {
            provisioner: class.provisioner.clone(),
            waits: class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"),
            topologies: class.allowed_topologies.iter().flatten().map(term).collect(),
        }
    }

    /// Whether volumes can be made for a node with these labels.
    pub fn serves(&self, labels: &Labels) -> bool {
        let serves = |term: &BTreeMap<String, BTreeSet<String>>| {
            !term.is_empty()
                && term
                    .iter()
                    .all(|(key, values)| labels.get(key).is_some_and(|value| values.contains(value)))
        };
        self.topologies.is_empty() || self.topologies.iter().any(serves)
    }
}

impl Storage {
    /// Takes over how many volumes a node attaches.
    pub fn upsert_csi_node(&mut self, node: &CSINode) {
        let drivers = node.spec.drivers.iter();
        let limits = drivers.filter_map(|driver| {
            let count = driver.allocatable.as_ref()?.count?;
            Some((driver.name.clone(), i64::from(count)))
        });
        let name = node.metadata.name.clone().unwrap_or_default();
        self.limits.insert(name, limits.collect());
    }

    /// Takes over whether a driver publishes its capacity.
    pub fn upsert_csi_driver(&mut self, driver: &CSIDriver) {
        let name = driver.metadata.name.clone().unwrap_or_default();
        if driver.spec.storage_capacity == Some(true) {
            self.measured.insert(name);
        } else {
            self.measured.remove(&name);
        }
    }

    /// Takes over how much a driver can still make. `key` is `namespace/name`.
    pub fn upsert_capacity(&mut self, key: String, capacity: &CSIStorageCapacity) {
        let amount = capacity.maximum_volume_size.as_ref().or(capacity.capacity.as_ref());
        let row = CapacityRow {
            class: capacity.storage_class_name.clone(),
            nodes: label_selector!(capacity.node_topology.as_ref()),
            largest: amount
                .and_then(|amount| Quantity::parse(&amount.0).ok())
                .map(Quantity::value),
        };
        self.capacities.insert(key, row);
    }

    /// Forgets how much a driver can make.
    pub fn remove_capacity(&mut self, key: &str) {
        self.capacities.remove(key);
    }

    /// Whether a volume of that many bytes can be made for a node with these labels. Drivers that do not publish their
    /// capacity are believed to have it.
    pub fn has_room(&self, class: &str, provisioner: &str, bytes: i64, labels: &Labels) -> bool {
        let fits = |row: &CapacityRow| {
            row.class == class && row.largest.is_some_and(|largest| largest >= bytes) && row.nodes.matches(labels)
        };
        !self.measured.contains(provisioner) || self.capacities.values().any(fits)
    }
}
