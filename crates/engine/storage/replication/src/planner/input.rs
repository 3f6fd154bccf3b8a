//! Inputs and outputs of the planner.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Obstacle, Record, Seed};

/// The desired state of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Wish {
    /// A multiple of 4096, at most [`crate::VOLUME_BYTES_MAX`]. A volume never shrinks.
    pub size_bytes: u64,
    pub replicas: usize,
    /// The node that needs the device. A change ends the writes of the previous node at once, and then waits until its
    /// pods have stopped.
    pub attached: Option<String>,
    /// The time until the [lease holder's](Record::lease_holder) last renewal through the quorum has run out.
    pub renewal_left_ms: u64,
    /// The best node for a replica. A volume with one replica is created there, or moved there from its seed.
    pub preferred: Option<String>,
    pub seed: Option<Seed>,
    /// The nodes that hold the seed. Keep that snapshot while the phase is `Creating`.
    pub seed_holders: BTreeSet<String>,
    /// The snapshots to take or keep. Any other in the record is deleted. An id is never used twice.
    pub snapshots: BTreeSet<String>,
    /// Deletes the replicas for good, once no snapshot is pending. Wanted snapshots stay.
    pub deleted: bool,
    /// A higher number, such as the current time, starts a scrub.
    pub scrub: u64,
    /// The same for the snapshots. It must stay zero while a node of an earlier release could get the record.
    pub snapshot_scrub: u64,
    pub decision: Option<Decision>,
}

/// The operator's choice of the copy to continue from. The other copies that report are overwritten.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Decision {
    /// A node that reports a complete replica.
    pub node: String,
    /// The record's current epoch. The decision is void in any other, so it applies at most once.
    pub epoch: u64,
}

/// The state of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// A text that changes whenever committed records may have been rewound, as by a restore, and never recurs.
    pub incarnation: String,
    /// Whether every node knows leases and reports of reboots, as from format level 7.
    pub guarded: bool,
    /// Unix time.
    pub now_ms: u64,
    /// The time for which a replica may be away before it is rebuilt elsewhere.
    pub rebuild_after_ms: u64,
    /// Every node that exists. Any other has left the cluster.
    pub nodes: BTreeMap<String, NodeFacts>,
}

/// The state of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeFacts {
    pub alive: bool,
    /// Whether a new replica may be placed here: the node is capable, not cordoned, and in the allowed topology.
    pub eligible: bool,
    /// Whether replicas must move away. Each is deleted only after its replacement is in sync.
    pub evacuate: bool,
    pub zone: String,
    pub free_bytes: u64,
    pub peer: crate::Peer,
}

/// The planner's result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The next record. If it differs, write it by compare-and-swap on the object that the inputs came from.
    pub record: Record,
    pub obstacle: Option<Obstacle>,
    /// The delay before the next plan if no input changes.
    pub requeue_after_ms: Option<u64>,
}
