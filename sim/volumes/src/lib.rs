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
mod fallback;
mod faults;
mod history;
#[cfg(feature = "mutations")]
pub mod mutations;
mod network;
mod node;
mod scenario;
#[cfg(test)]
mod tests;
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
    /// A returning replica is kept for the operator exactly if it has writes that the others lost in a rollback or
    /// by a choice in its absence.
    Divergence,
    /// A snapshot has the writes flushed before its request, and all its holders have the same content.
    Snapshot,
    /// The target of a resync keeps its last whole state, and has exactly that once the operator chooses it.
    Fallback,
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
