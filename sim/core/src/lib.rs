//! Deterministic simulation of `revoada-core`: the real planner, transition machine and mesh state over an abstract
//! Raft model.
//!
//! The seed determines the cluster, its formation, the faults and their timing. No clock, thread, socket or disk is
//! involved. [`history::run`] runs one seed; the `sim` binary runs many and prints the replay command for the first
//! that violates an [invariant](invariants).

pub mod fault;
pub mod history;
pub mod invariants;

pub use history::{Failure, Report, Setup, run};
