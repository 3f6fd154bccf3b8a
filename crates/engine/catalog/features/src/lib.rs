//! Kubernetes versions and their feature gates.
//!
//! Code that differs between versions takes a [`Features`] value. There is no global, because one process can run
//! several clusters.
//!
//! The table has upstream's defaults. `verdicts.toml`, next to this crate's manifest, records which gates engenho
//! implements. Only the tests read it.

pub mod declared;
mod gate;
mod overrides;
mod table;
mod version;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use gate::{FeatureSpec, Features, Stage};
pub use overrides::{GateError, GateOverrides};
pub use table::Feature;
pub use version::{KubernetesVersion, UnknownVersion};
