//! The replicas of volumes of the provisioner `engenho.io/volume`, and an operator's requests about them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Reach, Route, call};

/// Lists the volumes, by a linearizable read.
#[derive(Serialize, Deserialize)]
pub struct ListVolumes;

call!(ListVolumes => Vec<VolumeRow>, Route::get("/v1/volumes", Reach::Cluster));

/// The state of one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeRow {
    /// Name of the Volume.
    pub name: String,
    /// The last bound claim, as `namespace/name`.
    pub claim: Option<String>,
    /// The Volume's `status.state`.
    pub state: String,
    /// Cause of a state other than `Healthy`.
    pub message: String,
    /// Desired size.
    pub size_bytes: u64,
    /// Desired number of copies.
    pub replicas: u8,
    /// The node whose pods use the volume.
    pub attached_node: Option<String>,
    /// The record's epoch.
    pub epoch: u64,
    /// All nodes that take part, including those with only a snapshot.
    pub nodes: Vec<String>,
    /// The replicas.
    pub copies: Vec<CopyRow>,
    /// Number of snapshots.
    pub snapshots: usize,
    /// True while a scrub is requested or running.
    pub scrubbing: bool,
    /// Time at which the last finished scrub was requested, in milliseconds since the Unix epoch.
    pub scrub_ms: Option<u64>,
    /// Regions for which that scrub found no good copy.
    pub unrepaired_regions: u64,
    /// Regions of snapshots that the last scrub repaired, by node.
    pub repaired_snapshot_regions: BTreeMap<String, u64>,
    /// IDs of the snapshots in which the last scrub left a bad block.
    pub damaged_snapshots: BTreeSet<String>,
}

impl VolumeRow {
    /// Returns the claim, or else the volume's name.
    pub fn title(&self) -> &str {
        self.claim.as_deref().unwrap_or(&self.name)
    }

    /// Returns whether this is data that its claim no longer has, because that was deleted or reverted.
    pub fn is_former(&self) -> bool {
        self.is_deleted() || self.state == "Kept"
    }

    /// Returns whether at most snapshots will remain.
    pub fn is_deleted(&self) -> bool {
        matches!(self.state.as_str(), "Deleting" | "SnapshotsOnly")
    }
}

/// One node's copy of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CopyRow {
    /// Name of the node.
    pub node: String,
    /// `Seeding`, `InSync`, `Syncing`, `Away` or `Removing`; `Undecided` after a restore of the cluster.
    pub state: String,
    /// True if the member is alive and has reported in the current epoch.
    pub reporting: bool,
    /// True if the image is a state that the volume once had. False during a resync.
    pub complete: bool,
    /// The last epoch in which the copy had all data. The highest marks the newest copy.
    pub data_epoch: u64,
    /// Regions that the last scrub found wrong here, and repaired.
    pub repaired_regions: u64,
}

/// A request about replicas. `volume` is a Volume's name. The reply has the volumes that it changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum VolumeRequest {
    /// Verify all copies.
    Scrub { volume: String },
    /// Continue from the copy on `node`, if the volume is still in the `epoch` that the operator saw.
    Recover { volume: String, node: String, epoch: u64 },
    /// Move the replicas away from a member, or stop doing so.
    Evacuate { member: String, cancel: bool },
}

call!(VolumeRequest => Vec<VolumeRow>, Route::post("/v1/volumes", Reach::Cluster));

/// An operation that takes a member's copies out of service. The text is a member's name, ID or ID prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal<'a> {
    /// `engenho drain`, which precedes maintenance.
    Drain(&'a str),
    /// `engenho expel`.
    Expel(&'a str),
    /// `engenho leave`.
    Leave,
}
