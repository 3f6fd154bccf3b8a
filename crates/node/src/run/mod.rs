//! A running member. `startup` opens the data directory and founds or joins the cluster; `serve` composes the components.

pub mod announce;
mod begin;
mod calls;
mod components;
pub mod config;
pub mod etcd;
mod exit;
mod host;
mod metrics;
pub mod reload;
mod serve;
mod startup;

pub use engenho_host::VERSION;

pub use self::startup::run;

#[allow(deprecated)]
pub use crate::compat::{addresses, agent, content, data_dir, identity, kubeconfig};

/// The commit that this binary was built from, or `unknown`.
pub const COMMIT: &str = env!("ENGENHO_COMMIT");

/// Why a member ended without an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ended {
    /// It was told to stop.
    Stopped,
    /// It left the cluster.
    Left,
    /// It is to restart into this binary.
    Upgrade(std::path::PathBuf),
}
