//! Storage state of the snapshot: PVCs, PVs, StorageClasses, CSI attach limits and CSI storage capacity.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_apimachinery::selector::{Labels, NodeTerm, Selector};
use engenho_apimachinery::{label_selector, node_terms};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, TopologySelectorTerm};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};

use crate::resources;

/// Legacy annotation for the storage class of a PV or PVC.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// PVC annotation that names the node to provision a volume for.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Prefix of the PV labels that name the nodes with an in-sync replica.
pub const REPLICA_LABEL_PREFIX: &str = "replica.storage.engenho.io/";
/// The built-in provisioner and its CSI driver, whose name cannot have a slash.
const BUILT_IN_PROVISIONER: &str = "engenho.io/volume";
const BUILT_IN_DRIVER: &str = "volume.engenho.io";
/// Node annotation with the node's offer of storage to the built-in driver, as JSON.
const BUILT_IN_OFFER: &str = "storage.engenho.io/node";
/// Zone and region labels of volumes and nodes.
pub(crate) const ZONE_LABELS: [&str; 4] = [
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
];

/// The scheduling-relevant fields of a PersistentVolumeClaim.
#[derive(Debug, Clone, PartialEq)]
pub struct PvcInfo {
    /// UID of the claim.
    pub uid: String,
    /// `spec.volumeName`; empty if unset.
    pub volume: String,
    /// Set once the binding is complete on both the PV and the PVC.
    pub bound: bool,
    /// Set if the phase is `Lost`.
    pub lost: bool,
    /// Set if the object is terminating.
    pub leaving: bool,
    /// Storage class name; `None` if unset, empty if the claim requests no class.
    pub class: Option<String>,
    /// Size in bytes.
    pub requested: i64,
    /// Access modes.
    pub modes: BTreeSet<String>,
    /// `Filesystem` or `Block`.
    pub volume_mode: String,
    /// VolumeAttributesClass name.
    pub attributes: String,
    /// Label selector for volumes; `None` accepts any.
    pub selector: Option<Selector>,
    /// The selected-node annotation; empty if unset.
    pub selected_node: String,
    /// UID of the controlling owner.
    pub owner: Option<String>,
}

/// The scheduling-relevant fields of a PersistentVolume.
#[derive(Debug, Clone, PartialEq)]
pub struct PvInfo {
    /// Storage class name; empty if unset.
    pub class: String,
    /// Size in bytes.
    pub capacity: i64,
    /// Access modes.
    pub modes: BTreeSet<String>,
    /// `Filesystem` or `Block`.
    pub volume_mode: String,
    /// VolumeAttributesClass name.
    pub attributes: String,
    /// Set if the phase is `Available`.
    pub available: bool,
    /// Set if the object is terminating.
    pub leaving: bool,
    /// `spec.claimRef` as `namespace/name` and UID. The UID is empty for a pre-bound volume.
    pub claim: Option<(String, String)>,
    /// Required node affinity; `None` allows all nodes.
    pub nodes: Option<Vec<NodeTerm>>,
    /// Labels.
    pub labels: Labels,
    /// CSI driver and volume handle, for a CSI volume.
    pub csi: Option<(String, String)>,
}

/// The scheduling-relevant fields of a StorageClass.
#[derive(Debug, Clone, PartialEq)]
pub struct ClassInfo {
    /// Name of the provisioner.
    pub provisioner: String,
    /// Set if the binding mode is `WaitForFirstConsumer`.
    pub waits: bool,
    /// `allowedTopologies`: alternatives of label keys with their allowed values. Empty allows all nodes.
    pub topologies: Vec<BTreeMap<String, BTreeSet<String>>>,
}

/// The scheduling-relevant fields of a CSIStorageCapacity.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct CapacityInfo {
    class: String,
    nodes: Selector,
    /// Maximum size in bytes of a new volume; `None` if none can be provisioned.
    largest: Option<i64>,
    /// Free space in bytes, if the driver reports it.
    free: Option<i64>,
}

/// All storage objects of the snapshot.
#[derive(Debug, Clone, Default)]
pub struct Storage {
    /// Claims by `namespace/name`.
    pub claims: BTreeMap<String, PvcInfo>,
    /// Volumes by name.
    pub volumes: BTreeMap<String, PvInfo>,
    /// Storage classes by name.
    pub classes: BTreeMap<String, ClassInfo>,
    /// The installed CSI drivers by node, with their attach limits.
    pub(crate) drivers: BTreeMap<String, BTreeMap<String, Option<i64>>>,
    /// CSI drivers with `preventPodSchedulingIfMissing: true`.
    pub(crate) required: BTreeSet<String>,
    /// CSI drivers with `storageCapacity: true`.
    pub measured: BTreeSet<String>,
    capacities: BTreeMap<String, CapacityInfo>,
}

/// Returns whether a Node can attach the built-in driver's volumes: it offers storage, and reports no problem.
pub(crate) fn runs_volumes(node: &Node) -> bool {
    let offer = node
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(BUILT_IN_OFFER));
    let offer = offer.and_then(|text| serde_json::from_str::<Offer>(text).ok());
    offer.is_some_and(|offer| offer.problem.is_none())
}

#[derive(serde::Deserialize)]
struct Offer {
    problem: Option<String>,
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

impl PvcInfo {
    /// Extracts the fields of a PersistentVolumeClaim.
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

impl PvInfo {
    /// Extracts the fields of a PersistentVolume.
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

    /// Returns whether a node matches the volume's node affinity.
    pub fn reached_from(&self, node: &str, labels: &Labels) -> bool {
        self.nodes
            .as_ref()
            .is_none_or(|terms| terms.iter().any(|term| term.matches(node, labels)))
    }
}

impl ClassInfo {
    /// Extracts the fields of a StorageClass.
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

    /// Returns whether a node with these labels is within `allowedTopologies`.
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
    /// Sets a node's CSI drivers from its CSINode.
    pub fn upsert_csi_node(&mut self, node: &CSINode) {
        let drivers = node.spec.drivers.iter().map(|driver| {
            let count = driver.allocatable.as_ref().and_then(|allocatable| allocatable.count);
            (driver.name.clone(), count.map(i64::from))
        });
        let name = node.metadata.name.clone().unwrap_or_default();
        self.drivers.insert(name, drivers.collect());
    }

    /// Removes a CSINode.
    pub fn remove_csi_node(&mut self, name: &str) {
        self.drivers.remove(name);
    }

    /// Records whether a CSI driver publishes its storage capacity, and whether its pods need it on their node.
    pub fn upsert_csi_driver(&mut self, driver: &CSIDriver) {
        let name = driver.metadata.name.clone().unwrap_or_default();
        self.remove_csi_driver(&name);
        if driver.spec.prevent_pod_scheduling_if_missing == Some(true) {
            self.required.insert(name.clone());
        }
        if driver.spec.storage_capacity == Some(true) {
            self.measured.insert(name);
        }
    }

    /// Removes a CSIDriver.
    pub fn remove_csi_driver(&mut self, name: &str) {
        self.measured.remove(name);
        self.required.remove(name);
    }

    /// Adds or updates a CSIStorageCapacity. `key` is `namespace/name`.
    pub fn upsert_capacity(&mut self, key: String, capacity: &CSIStorageCapacity) {
        let [size_max, free] = [&capacity.maximum_volume_size, &capacity.capacity]
            .map(|amount| Quantity::parse(&amount.as_ref()?.0).ok().map(Quantity::value));
        let row = CapacityInfo {
            class: capacity.storage_class_name.clone(),
            nodes: label_selector!(capacity.node_topology.as_ref()),
            largest: size_max.or(free),
            free,
        };
        self.capacities.insert(key, row);
    }

    /// Removes a CSIStorageCapacity.
    pub fn remove_capacity(&mut self, key: &str) {
        self.capacities.remove(key);
    }

    /// Returns whether the built-in driver has or will provision a claim's volume. `claim` is `namespace/name`.
    pub(crate) fn is_built_in(&self, claim: &str) -> bool {
        let Some(claim) = self.claims.get(claim) else {
            return false;
        };
        if let Some(volume) = self.volumes.get(&claim.volume) {
            return volume.csi.as_ref().is_some_and(|(driver, _)| driver == BUILT_IN_DRIVER);
        }
        let class = claim.class.as_ref().and_then(|name| self.classes.get(name));
        class.is_some_and(|class| matches!(class.provisioner.as_str(), BUILT_IN_PROVISIONER | BUILT_IN_DRIVER))
    }

    /// Returns the nodes that hold an in-sync replica of a claim's volume. `claim` is `namespace/name`.
    pub(crate) fn replica_nodes(&self, claim: &str) -> Vec<String> {
        let volume = self.claims.get(claim).and_then(|claim| self.volumes.get(&claim.volume));
        let labels = volume.into_iter().flat_map(|volume| volume.labels.keys());
        let nodes = labels.filter_map(|key| key.strip_prefix(REPLICA_LABEL_PREFIX));
        nodes.map(str::to_owned).collect()
    }

    /// Returns whether a volume of this size can be provisioned for a node with these labels. Always true for a driver
    /// that does not publish its capacity.
    pub fn has_room(&self, class: &str, provisioner: &str, bytes: i64, labels: &Labels) -> bool {
        !self.is_measured(provisioner) || self.capacity_for(class, bytes, labels).is_some()
    }

    /// Returns the free bytes of the pool in which a claim's volume would be provisioned, if its driver reports them.
    pub(crate) fn free_for(&self, claim: &PvcInfo, labels: &Labels) -> Option<i64> {
        let name = claim.class.as_deref()?;
        self.classes
            .get(name)
            .filter(|class| self.is_measured(&class.provisioner))?;
        self.capacity_for(name, claim.requested, labels)?.free
    }

    fn is_measured(&self, provisioner: &str) -> bool {
        self.measured.contains(match provisioner {
            BUILT_IN_PROVISIONER => BUILT_IN_DRIVER,
            other => other,
        })
    }

    fn capacity_for(&self, class: &str, bytes: i64, labels: &Labels) -> Option<&CapacityInfo> {
        self.capacities.values().find(|row| {
            row.class == class && row.largest.is_some_and(|largest| largest >= bytes) && row.nodes.matches(labels)
        })
    }
}
