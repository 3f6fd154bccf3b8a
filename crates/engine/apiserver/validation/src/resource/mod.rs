//! Validation of the Dynamic Resource Allocation (DRA) kinds in `resource.k8s.io`.

mod capacity;
pub(crate) mod claims;
pub(crate) mod classes;
mod common;
mod shapes;
pub(crate) mod slices;
mod status;
pub(crate) mod taint_rules;
