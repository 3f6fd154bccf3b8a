//! The resource metrics API (`metrics.k8s.io`): current CPU and memory usage of nodes and pods.
//!
//! [`Usage`] is parsed from a kubelet's stats summary. [`node`] and [`pod`] convert it to API objects, and [`cells`] to
//! table rows. [`resources`] describes the API for discovery and OpenAPI.

mod objects;
mod resources;
#[cfg(test)]
mod tests;
mod usage;

pub(crate) use objects::{cells, columns, node, pod};
pub(crate) use resources::{GROUP, resources};
pub(crate) use usage::{Sample, Usage, UsageError};
