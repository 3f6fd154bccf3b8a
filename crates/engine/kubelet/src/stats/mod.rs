//! Resource usage of the node, pods and containers: the Summary API (`stats.k8s.io/v1alpha1`).

pub(crate) mod cgroup;
mod gather;
pub(crate) mod machine;
mod summary;

pub(crate) use gather::Gatherer;
pub use summary::*;
