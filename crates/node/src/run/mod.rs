//! A running member. `startup` opens the data directory and founds or joins the cluster; `serve` composes the components.

pub mod announce;
mod bootstrap;
mod calls;
pub(crate) mod components;
mod consensus_threads;
mod copy_guard;
pub mod etcd;
mod exit;
mod fixed_settings;
mod halt;
mod host;
pub(crate) mod ip_family;
mod metrics;
mod older_data;
pub mod reload;
pub(crate) mod rendezvous;
mod serve;
mod startup;

pub use engenho_host::VERSION;

pub(crate) use self::exit::Removed;
pub use self::startup::run;

/// The commit that this binary was built from, or `unknown`.
pub const COMMIT: &str = env!("ENGENHO_COMMIT");

/// The reason that a member exited without an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExitReason {
    /// The member received a stop signal.
    Stopped,
    /// The member left the cluster.
    Left,
    /// The member must restart with this binary.
    Upgrade(std::path::PathBuf),
}
