//! The resource metrics API, `metrics.k8s.io/v1beta1`: what nodes and pods use of CPU and memory right now.
//!
//! [`Usage`] is read from what a node's agent tells of its machine and pods. [`node`] and [`pod`] make objects of it, and
//! [`cells`] rows of tables. [`resources`] is what the API server says of all that.

mod objects;
mod resources;
mod usage;

pub use objects::{cells, columns, node, pod};
pub use resources::{GROUP, VERSION, resources};
pub use usage::{PodUsage, Reading, Usage, UsageError};
