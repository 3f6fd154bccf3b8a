//! Resource usage of the node, pods and containers: the Summary API (`stats.k8s.io/v1alpha1`).

pub(crate) mod block_io;
pub(crate) mod cgroup;
mod container;
mod node;
pub(crate) mod pressure;
mod provider;
mod summary;

pub(crate) use provider::StatsProvider;
pub use summary::*;
