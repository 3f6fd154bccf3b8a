//! Upstream's scheduling framework and default plugins, as pure functions.
//!
//! The caller keeps a [`Cluster`] snapshot up to date, calls [`schedule`] for each pod that it pops from the
//! [`SchedulingQueue`], and carries out the [`Decision`]. This crate reads no clock, socket or random number: times and
//! seeds are arguments, so every decision is reproducible. [`explain`] reports the filter and score results of each
//! node.

mod class;
mod cluster;
mod config;
mod cycle_state;
mod dra;
mod explain;
mod fit;
mod framework;
mod message;
mod plugins;
mod preemption;
mod profile;
mod queue;
mod queueing_hints;
mod resources;
mod schedule_one;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use cluster::devices::Devices;
pub use cluster::storage::{
    ClassInfo as StorageClassInfo, PvInfo, PvcInfo, REPLICA_LABEL_PREFIX, SELECTED_NODE, Storage,
};
pub use cluster::{Cluster, NodeInfo, OwnerKind, Owners, key_of};
pub use config::{Config, ConfigError};
pub use dra::binding_conditions;
pub use dra::claims as resource_claims;
pub use dra::extended::ExtendedClaim;
pub use engenho_apimachinery::selector::{Labels, Selector};
pub use explain::{NodeVerdict, PluginScore, Verdict, explain};
pub use fit::{Fit, Misfits};
pub use framework::{ExtensionPoint, Plugin};
pub use plugins::awaits_claims;
pub use plugins::replica_spread::spreads_replicas;
pub use profile::{Args, DEFAULT_SCHEDULER, Profile};
pub use queue::{QueueStats, SchedulingQueue};
pub use queueing_hints::Event;
pub use schedule_one::{Decision, FitError, Nominated, Nomination, Placement, Victim, Volumes, schedule};
