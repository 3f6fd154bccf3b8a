//! What the node, its pods and their containers use: the `Summary` of upstream's `stats.k8s.io/v1alpha1`.

pub(crate) mod cgroup;
mod gather;
pub(crate) mod machine;
mod summary;

pub(crate) use gather::Gatherer;
pub use summary::*;
