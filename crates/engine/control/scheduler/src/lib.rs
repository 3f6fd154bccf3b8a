//! Which node a pod runs on, and why: upstream's scheduling framework as pure functions.
//!
//! A caller keeps a [`Cluster`] up to date, asks [`schedule`] for each pod that the [`Queue`] hands out, and carries out
//! the [`Decision`]. Nothing here reads a clock, a socket or a random number: time and seeds are arguments, so every
//! decision can be made again, and [`explain`] tells what became of each node.

mod class;
mod cluster;
mod config;
mod decide;
mod dra;
mod explain;
mod framework;
mod hints;
mod message;
mod plugins;
mod preempt;
mod profile;
mod queue;
mod resources;
mod search;

pub use cluster::devices::Devices;
pub use cluster::storage::{ClaimRow, ClassRow as StorageClassRow, SELECTED_NODE, Storage, VolumeRow};
pub use cluster::{Cluster, NodeRow, OwnerKind, Owners, key_of};
pub use config::{Config, ConfigError};
pub use decide::{Decision, Nominated, Nomination, Placement, Refusal, Victim, Volumes, schedule};
pub use dra::claims as resource_claims;
pub use engenho_apimachinery::selector::{Labels, Selector};
pub use explain::{NodeVerdict, PluginScore, Verdict, explain};
pub use framework::{Plugin, Point};
pub use hints::Event;
pub use plugins::awaits_claims;
pub use profile::{Args, DEFAULT_SCHEDULER, Profile};
pub use queue::{Figures, Queue};
