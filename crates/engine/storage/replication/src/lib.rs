//! The replication protocol of volumes, as pure state machines.
//!
//! [`plan`] computes a volume's [`Record`] from the nodes' [`Report`]s. On each node, a [`Replica`] applies the record
//! and the primary's [`Request`]s to a [`Disk`]. On one node, a [`Primary`] turns a device's [`Io`] into requests.
//! That node's pods run under a [`Lease`]. `docs/contributing/VOLUME-PROTOCOL.md` explains why this is safe.
//! `sim/volumes` drives the state machines with random faults, and `sim/model` explores a failover exhaustively.

/// Evaluates to true if the simulation has enabled the named bug.
macro_rules! mutated {
    ($name:literal) => {{
        #[cfg(feature = "mutations")]
        let enabled = $crate::mutation::is($name);
        #[cfg(not(feature = "mutations"))]
        let enabled = false;
        enabled
    }};
}

mod disk;
mod lease;
mod metadata;
#[cfg(feature = "mutations")]
pub mod mutation;
mod planner;
mod primary;
mod record;
mod regions;
mod repair;
mod replica;
mod report;
mod tuning;
mod wire;

pub use disk::{Disk, DiskError};
pub use lease::{Grants, LEASE_WAIT_MS, Lease, LeaseState};
pub use metadata::{Departure, describe};
pub use planner::input::{Cluster, Decision, NodeFacts, Plan, Wish};
pub use planner::obstacle::{Causes, Obstacle};
pub use planner::plan;
pub use primary::device::{DeviceFailure, DeviceState, IoError};
pub use primary::{Output, Primary};
pub use record::{
    Fencing, Peer, Phase, Placement, Record, ReplicaState, Seed, Snapshot, SnapshotScrub, SnapshotState, Verdict,
};
pub use regions::Regions;
pub use repair::{RegionCopy, RepairPart, RepairRequest, RepairResponse, Survey};
pub use replica::Replica;
pub use report::{Fault, PrimaryReport, ReplicaReport, Report, SnapshotReport, SnapshotVerdict};
pub use tuning::{BLOCK_BYTES, IO_BYTES_MAX, MESSAGE_BYTES_MAX, REGION_BYTES, Tuning, VOLUME_BYTES_MAX};
pub use wire::{Io, Request, Response, WireError};
