//! The record of a volume, which only the planner writes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::SnapshotVerdict;

/// The authoritative state of a volume. The default is the record of a volume that was never planned.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    /// The first revision. It tells this volume from an earlier one with the same name.
    pub origin: u64,
    /// Increases with every change.
    pub revision: u64,
    /// The revision at which the primary, the write set or the size last changed, or the epoch was renewed.
    pub epoch: u64,
    /// The [incarnation](crate::Cluster::incarnation) of the cluster that wrote the record.
    pub incarnation: String,
    /// The epoch of the last recovery or decision. Older bitmaps and devices are void.
    pub floor: u64,
    /// The epoch of the operator's last decision, which gave up the earlier writes of the copies that reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided: Option<u64>,
    /// An epoch in which every in-sync replica was active. One that knows only earlier epochs was rolled back.
    pub served: u64,
    pub phase: Phase,
    pub size_bytes: u64,
    /// The size that the whole write set has reached. Zero until the volume is first usable.
    pub ready_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary: Option<String>,
    /// Whether the primary may create a device.
    pub attached: bool,
    /// Whether the nodes hold [leases](crate::Lease) and report reboots. See [`crate::Cluster::guarded`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub guarded: bool,
    /// The last attached node, while its pods may still run. No other node is attached meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fencing: Option<Fencing>,
    /// Since when an idle volume has waited for an unreachable replica instead of dropping it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled_since_ms: Option<u64>,
    /// The replicas by node name.
    pub replicas: BTreeMap<String, Placement>,
    /// Every node that must receive this record and report on it.
    pub nodes: BTreeMap<String, Peer>,
    /// The first content, while the volume is created from a snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seed: Option<Seed>,
    pub snapshots: BTreeMap<String, Snapshot>,
    /// The number of the latest scrub request.
    pub scrub: u64,
    /// The result of the last finished scrub.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scrubbed: Option<Verdict>,
    /// The latest scrub of the snapshots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_scrub: Option<SnapshotScrub>,
}

/// A node that has lost the attachment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Fencing {
    pub node: String,
    /// The revision that took the attachment away.
    pub since: u64,
}

/// The stage in a volume's life.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Creating,
    Active,
    /// The record was rewound. Nothing is served, copied or deleted until the newest replica is known.
    Recovering,
    /// The replicas are being deleted, or are gone. Snapshots may remain.
    Deleting,
}

/// A replica's entry in the record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Placement {
    pub state: ReplicaState,
    /// The random identity of the image, which tells it from one created after a wipe. Zero until it is reported.
    pub instance: u64,
    /// The revision at which the state began.
    pub since: u64,
    /// The time at which the state began. In sync, that of the last renewal of the epoch, if that is later.
    pub since_ms: u64,
    /// The number of times that the replica was dropped since it was last in sync.
    pub failures: u32,
}

/// The role of a replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaState {
    /// The node creates the volume's first content.
    Seeding,
    /// Has every flushed write.
    InSync,
    /// The target of a resync. Writes wait for it, but it cannot be promoted.
    Syncing,
    /// Stale or new. It receives no writes.
    #[default]
    Away,
    /// The node must delete the image.
    Removing,
    /// Has writes that the in-sync replicas lost in a rollback. It stays untouched until the operator decides.
    Diverged,
}

impl ReplicaState {
    /// Returns true for the write set: the replicas that every acknowledgement waits for.
    pub fn is_written(self) -> bool {
        matches!(self, Self::InSync | Self::Syncing)
    }
}

/// The public key and the address of a node's data path. Each is empty until the node publishes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Peer {
    pub key: String,
    pub address: String,
}

/// A finished snapshot that a new volume starts from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Seed {
    pub volume: String,
    pub snapshot: String,
}

/// A snapshot's entry in the record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Snapshot {
    pub state: SnapshotState,
    /// The revision at which the state began.
    pub since: u64,
    /// The time of the request.
    pub created_ms: u64,
    /// The identity of the barrier. Copies with the same cut have the same content.
    pub cut: u64,
    pub size_bytes: u64,
    /// The nodes with a finished copy. A ready snapshot without holders is lost.
    pub holders: BTreeSet<String>,
}

/// The stage in a snapshot's life.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SnapshotState {
    #[default]
    Pending,
    Ready,
    Deleting,
}

/// The damage that a scrub, a resync or a read found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Verdict {
    /// The number of the last finished scrub.
    pub scrub: u64,
    /// For each node whose copy was wrong, the number of regions that were repaired from a good copy.
    pub repaired: BTreeMap<String, u64>,
    /// The number of regions without a copy that is known to be right. They are left untouched.
    pub unrepaired: u64,
}

/// A scrub of the snapshots. Each holder scrubs its own copies, so it needs neither a primary nor a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotScrub {
    /// The number of the request.
    pub scrub: u64,
    /// The holders that have yet to finish it.
    pub pending: BTreeSet<String>,
    /// Each holder's last result.
    pub verdicts: BTreeMap<String, SnapshotVerdict>,
}

impl Record {
    /// Returns true if a node that holds `held` may act on this record. It must store the record durably first.
    pub fn supersedes(&self, held: &Record) -> bool {
        self.revision > held.revision
    }

    /// Returns true if the node must receive this record and report on it.
    pub fn mentions(&self, node: &str) -> bool {
        self.nodes.contains_key(node)
    }

    /// Returns true if the node is the primary.
    pub fn is_primary(&self, node: &str) -> bool {
        self.primary.as_deref() == Some(node)
    }

    /// Returns true if the node may create a device and renew its lease.
    pub fn is_attached_to(&self, node: &str) -> bool {
        self.attached && self.is_primary(node)
    }

    /// Returns the node whose pods may run.
    pub fn lease_holder(&self) -> Option<&str> {
        let fenced = self.fencing.as_ref().map(|fencing| fencing.node.as_str());
        fenced.or(self.primary.as_deref().filter(|_| self.attached))
    }

    /// Returns the state of the node's replica.
    pub fn state_of(&self, node: &str) -> Option<ReplicaState> {
        self.replicas.get(node).map(|replica| replica.state)
    }

    /// Returns the nodes whose replica is in the given state.
    pub fn nodes_in(&self, state: ReplicaState) -> impl Iterator<Item = &str> {
        let matching = self.replicas.iter().filter(move |(_, replica)| replica.state == state);
        matching.map(|(node, _)| node.as_str())
    }

    /// Returns the nodes that have every flushed write.
    pub fn in_sync(&self) -> impl Iterator<Item = &str> {
        self.nodes_in(ReplicaState::InSync)
    }

    /// Returns the nodes that the primary connects to.
    pub fn write_set(&self) -> impl Iterator<Item = &str> {
        let written = self.replicas.iter().filter(|(_, replica)| replica.state.is_written());
        written.map(|(node, _)| node.as_str())
    }

    /// Returns true if the node may have the only good copy. During a recovery, that holds for every replica.
    pub fn is_last_copy(&self, node: &str) -> bool {
        match self.phase {
            Phase::Recovering => self.replicas.contains_key(node),
            _ => self.in_sync().eq([node]),
        }
    }

    /// Returns true once the nodes have confirmed the deletion of every replica and snapshot.
    pub fn is_deleted(&self) -> bool {
        self.phase == Phase::Deleting && self.replicas.is_empty() && self.snapshots.is_empty()
    }

    /// Returns true if no node reports a copy of some finished snapshot.
    pub fn has_lost_snapshot(&self) -> bool {
        let mut snapshots = self.snapshots.values();
        snapshots.any(|snapshot| snapshot.state == SnapshotState::Ready && snapshot.holders.is_empty())
    }

    /// Returns the number of the scrub that the node has yet to carry out on its snapshots.
    pub fn pending_snapshot_scrub(&self, node: &str) -> Option<u64> {
        let scrub = self.snapshot_scrub.as_ref()?;
        scrub.pending.contains(node).then_some(scrub.scrub)
    }

    pub(crate) fn awaits_snapshot(&self, id: &str) -> bool {
        self.snapshots
            .get(id)
            .is_some_and(|snapshot| snapshot.state == SnapshotState::Pending)
    }
}

/// Turns a random number into one that is not zero, and that every JSON parser keeps exact.
pub(crate) fn identity(random: u64) -> u64 {
    random % (1 << 52) + 1
}
