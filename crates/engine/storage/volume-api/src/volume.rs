//! The cluster-scoped kind Volume.

use std::collections::{BTreeMap, BTreeSet};

use engenho_replication::{Decision, Record, Report};
use k8s_openapi::api::core::v1::TopologySelectorTerm;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, ListableResource, Metadata, Resource};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use crate::{FINALIZER, GROUP, SnapshotRequest};

/// A volume with its replicas and snapshots.
///
/// Deleting the object deletes the replicas, once no PersistentVolume refers to it. The object stays until its last
/// snapshot is deleted too, and the nodes have confirmed both.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub struct Volume {
    /// Standard metadata.
    pub metadata: ObjectMeta,
    /// The desired state and the record.
    pub spec: VolumeSpec,
    /// The nodes' reports and a summary.
    #[serde(default)]
    pub status: VolumeStatus,
}

/// The desired state of a volume, and its record.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeSpec {
    /// Desired size, from [`Parameters::size_for`](crate::Parameters::size_for). It can only grow.
    pub size_bytes: u64,
    /// Desired number of copies.
    pub replicas: u8,
    /// File system; `None` for a raw block volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fs_type: Option<String>,
    /// Set until a node has created the file system. See [`Volume::may_format`].
    pub blank: bool,
    /// Name of the PersistentVolume, which need not exist.
    pub persistent_volume: String,
    /// The claim that was last bound.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<ClaimRef>,
    /// Set until the provisioner has created the PersistentVolume. Meanwhile the volume is deleted with its claim.
    /// A restore of the cluster clears it.
    pub provisioning: bool,
    /// The node of the first replica. A volume with one replica stays there.
    pub first_node: String,
    /// The StorageClass's restriction of the nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowed_topologies: Vec<TopologySelectorTerm>,
    /// Initial content.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
    /// The node whose pods may use the volume. It changes when that node has no such pod any more, and has either
    /// cleared [`NodeStatus::in_use`] or died.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attached_node: Option<String>,
    /// Desired snapshots by ID. Removing an entry deletes the snapshot, once no new volume is copying it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub snapshots: BTreeMap<String, SnapshotRequest>,
    /// Nodes whose replicas should move elsewhere.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub evict: BTreeSet<String>,
    /// Time of the last request for a scrub, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scrub_ms: Option<u64>,
    /// The operator's choice of the copy to continue from. The volume controller applies or discards it at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decision: Option<Decision>,
    /// The record that the data paths follow; `None` until the first replica is placed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub record: Option<Record>,
}

/// A PersistentVolumeClaim.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClaimRef {
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// UID.
    pub uid: String,
}

/// The snapshot that a new volume starts from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// The Volume that has the snapshot; `None` for an image that was imported on [`VolumeSpec::first_node`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// ID of the snapshot.
    pub snapshot: String,
}

/// The observed state of a volume.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeStatus {
    /// `Creating`, `Healthy`, `Degraded`, `Unavailable`, `Kept`, `Deleting` or `SnapshotsOnly`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub state: String,
    /// Cause of a state other than `Healthy`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Reachable in-sync replicas out of the desired ones, such as `1/2`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub in_sync: String,
    /// Size as a quantity.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub size: String,
    /// Reports by node name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<String, NodeStatus>,
}

/// One node's part of the status.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeStatus {
    /// Set before the node opens the device, and cleared after it has flushed and closed it. Admission lets only the
    /// attached node set it, so a successful write holds the attachment.
    pub in_use: bool,
    /// Set after the file system is created and flushed, and before it is first mounted.
    pub formatted: bool,
    /// Changes whenever the attached node renews its [lease](engenho_replication::Lease) through the quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_renewal: Option<u64>,
    /// The data path's report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<Report>,
}

impl Volume {
    /// Builds a new Volume with its finalizer.
    pub fn new(name: &str, spec: VolumeSpec) -> Self {
        let metadata = ObjectMeta {
            name: Some(name.to_owned()),
            finalizers: Some(vec![FINALIZER.to_owned()]),
            ..ObjectMeta::default()
        };
        Self {
            metadata,
            spec,
            status: VolumeStatus::default(),
        }
    }

    /// Returns the name, which is also the CSI volume handle.
    pub fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    /// Returns whether no file system is known to have been created. A restore of the cluster can rewind this, so a
    /// node must also find the device empty before it runs mkfs.
    pub fn may_format(&self) -> bool {
        self.spec.blank && !self.status.nodes.values().any(|node| node.formatted)
    }
}

impl Serialize for Volume {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct(Self::KIND, 5)?;
        object.serialize_field("apiVersion", Self::API_VERSION)?;
        object.serialize_field("kind", Self::KIND)?;
        object.serialize_field("metadata", &self.metadata)?;
        object.serialize_field("spec", &self.spec)?;
        object.serialize_field("status", &self.status)?;
        object.end()
    }
}

impl Resource for Volume {
    const API_VERSION: &'static str = "storage.engenho.io/v1alpha1";
    const GROUP: &'static str = GROUP;
    const KIND: &'static str = "Volume";
    const VERSION: &'static str = "v1alpha1";
    const URL_PATH_SEGMENT: &'static str = "volumes";
    type Scope = ClusterResourceScope;
}

impl ListableResource for Volume {
    const LIST_KIND: &'static str = "VolumeList";
}

impl Metadata for Volume {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
