//! A node's report on a volume. While the volume is healthy, I/O changes it at most once in an epoch.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Departure, Verdict};

/// One node's state of a volume. A new report replaces the old one as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// The revision of the record that the node holds.
    pub revision: u64,
    /// The incarnation in that record.
    pub incarnation: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica: Option<ReplicaReport>,
    /// For a complete replica outside the write set, the last epoch and round that it knows all replicas to have stored.
    /// For an in-sync one, round 0 of the last epoch in which it may have been written since its host booted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<(u64, u64)>,
    pub snapshots: Vec<SnapshotReport>,
    /// The result of the node's last scrub of its snapshots. The driver sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_scrub: Option<SnapshotVerdict>,
    /// The reason why the node could not carry out the record. A missing replica or snapshot then proves nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Whether the image exists but can never be opened, or cannot be created because its seed has no good copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary: Option<PrimaryReport>,
    /// Whether a request from the primary arrived recently. The driver sets it, and the planner does not use it.
    pub hears_primary: bool,
    /// The [`since`](crate::Fencing::since) of a fencing whose lease has ended, as far as it came from this node. The
    /// driver sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fenced: Option<u64>,
}

/// The durable state of a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplicaReport {
    pub instance: u64,
    pub size_bytes: u64,
    /// Whether the node has a state that the volume once had. During a resync, that is the image's fallback, if any.
    pub complete: bool,
    /// The highest epoch that opened the replica. Lower ones are refused.
    pub fence: u64,
    /// The last epoch in which the replica had all data. The highest marks the newest copy.
    pub active: u64,
    /// The write set of that epoch, with each replica's instance.
    pub write_set: BTreeMap<String, u64>,
    /// The [`since`](crate::Placement::since) of the last finished resync.
    pub joined: u64,
    /// During a recovery, the last round and request. They order the copies of one epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<(u64, u64)>,
}

/// A node's copy of a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotReport {
    pub id: String,
    pub cut: u64,
    pub size_bytes: u64,
    /// Whether the copy is durable, and outlives the replica.
    pub finished: bool,
}

/// The damage that a scrub found in one node's snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotVerdict {
    /// The number of the scrub.
    pub scrub: u64,
    /// The number of regions that were repaired from another node.
    pub repaired: u64,
    /// The snapshots that still have a bad block.
    pub damaged: BTreeSet<String>,
}

/// The primary's view of the write set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PrimaryReport {
    pub epoch: u64,
    /// Whether the whole write set has stored the epoch, and I/O proceeds.
    pub serving: bool,
    /// The replicas that answered the latest attempt to open them, and have the data.
    pub answering: BTreeSet<String>,
    /// Those of them that have been in no session since their hosts booted. They may have been rolled back.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub rebooted: BTreeSet<String>,
    /// The replicas that the primary asks to drop.
    pub faults: BTreeMap<String, Fault>,
    /// The images that have left the write set. The list is current while the primary is serving.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub departures: Vec<Departure>,
    pub verdict: Verdict,
    /// The offset of the first region that a resync needs and no source can read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreadable_at: Option<u64>,
}

/// The reason to drop a replica, from the mildest to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Fault {
    DiskFull,
    DiskError,
    Unreachable,
    /// The node does not have the image that the record names.
    Missing,
    /// The image is older than it once was, as after the restore of a disk.
    RolledBack,
}
