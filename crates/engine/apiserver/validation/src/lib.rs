//! Validation of built-in kinds: pure functions over JSON, with one module per API group. Field paths, reasons,
//! messages and their order match Kubernetes 1.34, so that the Status bodies are identical. The API server validates
//! the object's own metadata.

mod admissionregistration;
mod apiextensions;
mod apiregistration;
mod apps;
mod authorization;
mod autoscaling;
mod batch;
mod certificates;
mod compat;
mod coordination;
mod core;
mod diff;
mod discovery;
pub mod errors;
mod events;
mod field;
mod flowcontrol;
mod gojson;
mod kinds;
pub mod labels;
pub mod names;
mod networking;
mod node;
pub mod pem;
mod policy;
mod rbac;
mod resource;
pub mod rules;
pub mod scalars;
mod scheduling;
pub mod shapes;
mod shared;
mod storage;

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

#[allow(deprecated)]
pub use compat::{get, go_quoted, html_safe};
pub use engenho_cel::pattern_states;
pub use field::{FieldError, Path};
use serde_json::Value;

/// Validates that a Service's `clusterIPs`, `ipFamilies` and `ipFamilyPolicy` are consistent with each other.
pub fn service_addresses(service: &Value) -> Vec<FieldError> {
    errors::Errors::of(|errors| core::service_ips::related(service, errors))
}

/// Validates an object on create. The object must already be defaulted.
pub fn create(group: &str, version: &str, plural: &str, object: &Value) -> Vec<FieldError> {
    let rules = kinds::of(group, version, plural).create;
    rules.map_or_else(Vec::new, |rules| rules(object))
}

/// Validates an update from `old` to `new`.
pub fn update(group: &str, version: &str, plural: &str, new: &Value, old: &Value) -> Vec<FieldError> {
    let rules = kinds::of(group, version, plural).update;
    rules.map_or_else(Vec::new, |rules| rules(new, old))
}

/// Validates an update through a subresource. If the subresource has its own kind (`binding`, `eviction`), `new` is the
/// request body.
pub fn update_subresource(
    group: &str,
    version: &str,
    plural: &str,
    subresource: &str,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    let mut subresources = kinds::of(group, version, plural).subresources.iter();
    let found = subresources.find(|(name, _)| *name == subresource);
    found.map_or_else(Vec::new, |(_, rules)| rules(new, old))
}
