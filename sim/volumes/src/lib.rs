//! Deterministic simulation of volume replication, reproducible by seed.
//!
//! It runs the product's planner and state machines on simulated disks, connections and clocks. A run alternates
//! between random faults and a calm in which the volume must recover, and ends with drills on the healthy volume.

/// Returns a [`Violation`] of the invariant unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $invariant:ident, $($detail:tt)+) => {
        if !$condition {
            return Err($crate::Violation { invariant: $crate::Invariant::$invariant, detail: format!($($detail)+) });
        }
    };
}

/// Prints a line of the trace, if it is enabled.
macro_rules! trace {
    ($world:expr, $($line:tt)+) => {
        if $world.tracing {
            println!("{:>7} {}", $world.now_ms, format_args!($($line)+));
        }
    };
}

mod control;
mod damage;
mod disk;
mod divergence;
mod faults;
mod history;
#[cfg(feature = "mutations")]
pub mod mutations;
mod network;
mod node;
mod scenario;
mod workload;
mod world;

use std::collections::BTreeMap;

/// A property that every run must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invariant {
    /// Every in-sync replica has every flushed write on its medium.
    Durability,
    /// A device reads its own acknowledged writes, and the flushed writes of earlier devices.
    Reads,
    /// No write is acknowledged that was submitted after a later device became ready.
    SingleWriter,
    /// At rest, the in-sync replicas are identical.
    Convergence,
    /// An in-sync replica always remains, and none is deleted before the others suffice.
    LastCopy,
    /// A returning replica is kept for the operator exactly if it has writes that the others lost in a rollback.
    Divergence,
    /// A snapshot has the writes flushed before its request, and all its holders have the same content.
    Snapshot,
    /// A scrub names the wrong copy and repairs it.
    Scrub,
    /// A short absence causes a small resync, copies keep to their rate, and an idle volume writes nothing.
    Economy,
    /// Once the faults end, the volume reaches its desired state and all I/O completes.
    Liveness,
}

/// The failure of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub invariant: Invariant,
    pub detail: String,
}

/// The count of each notable event in a run.
pub type Counts = BTreeMap<&'static str, u64>;

type Checked<T = ()> = Result<T, Violation>;

/// Runs one seed, and prints every step if `tracing` is set.
pub fn run(seed: u64, tracing: bool) -> Result<Counts, Violation> {
    let mut world = world::World::new(seed, tracing);
    world.play()?;
    Ok(world.counts)
}

#[cfg(test)]
mod tests {
    use engenho_replication::{Placement, Record, Replica, ReplicaState, Tuning};

    use super::run;
    use crate::disk::SimDisk;

    fn record(origin: u64, revision: u64, state: ReplicaState) -> Record {
        let replicas = [(
            "a".to_owned(),
            Placement {
                state,
                ..Placement::default()
            },
        )]
        .into();
        Record {
            origin,
            revision,
            size_bytes: 16,
            replicas,
            ..Record::default()
        }
    }

    #[test]
    fn image_of_an_earlier_volume_is_neither_used_nor_deleted() {
        let mut replica = Replica::new(SimDisk::default(), "a", "boot", 1, Tuning::default());
        replica.apply(&record(1, 1, ReplicaState::Seeding));
        assert!(replica.report().replica.is_some());
        replica.apply(&record(2, 2, ReplicaState::Seeding));
        assert!(replica.report().replica.is_none() && replica.report().problem.is_some());
        replica.apply(&record(2, 3, ReplicaState::Removing));
        assert!(replica.disk().medium().image.is_some());
    }

    #[test]
    fn missing_in_sync_image_is_not_created_again() {
        let mut replica = Replica::new(SimDisk::default(), "a", "boot", 1, Tuning::default());
        replica.apply(&record(1, 2, ReplicaState::InSync));
        replica.apply(&record(1, 1, ReplicaState::Seeding));
        assert!(replica.disk().medium().image.is_none());
    }

    #[test]
    fn first_seeds_keep_all_invariants() {
        for seed in 0..40 {
            assert_eq!(run(seed, false).err(), None, "seed {seed}");
        }
    }

    #[test]
    fn seed_determines_the_run() {
        assert_eq!(run(1, false), run(1, false));
        assert_ne!(run(1, false), run(2, false));
    }
}
