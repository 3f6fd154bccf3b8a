//! Validation of built-in kinds: pure functions over JSON, with one module per API group. Field paths, reasons,
//! messages and their order match upstream's, so that the Status bodies are identical. The API server validates
//! the object's own metadata.

mod admissionregistration;
mod apiextensions;
mod apiregistration;
mod apps;
mod authorization;
mod autoscaling;
mod batch;
mod certificates;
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
mod versions;

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod version_tests;

pub use self::core::pod::resize::has_pod_level_qos;
pub use engenho_cel::pattern_states;
use engenho_features::{Feature, Features};
pub use field::{FieldError, Path};
use serde_json::Value;

/// The end of the names of admission webhooks and policies that come from the operator's manifests.
pub const STATIC_SUFFIX: &str = ".static.k8s.io";

/// Returns the error for such a name in the API.
pub fn static_name_message() -> String {
    format!(
        "names ending with {STATIC_SUFFIX:?} are reserved for static manifest-based configurations and cannot be managed via the API"
    )
}

/// The validation of one Kubernetes version and its feature gates.
#[derive(Debug, Clone, Copy)]
pub struct Validator {
    features: Features,
}

#[cfg(test)]
const V1_34: Validator = Validator {
    features: Features::V1_34,
};

impl Validator {
    /// Returns the validation of a cluster with these feature gates.
    pub fn new(features: Features) -> Self {
        Self { features }
    }

    /// Returns the check for the names of a resource's objects.
    pub fn name_check(&self, group: &str, plural: &str) -> names::NameCheck {
        match (group, plural) {
            ("", "services") if self.features.enabled(Feature::RelaxedServiceNameValidation) => names::dns_label,
            _ => names::check_of(group, plural),
        }
    }

    /// Converts the messages of the checks in [`names`] and [`labels`] to this version's wording.
    pub fn reworded(&self, mut errors: Vec<FieldError>) -> Vec<FieldError> {
        if versions::since_1_36(self.features) {
            errors.iter_mut().for_each(versions::reword_label_error);
        }
        errors
    }

    /// Validates that a Service's `clusterIPs`, `ipFamilies` and `ipFamilyPolicy` are consistent with each other.
    pub fn service_addresses(&self, service: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let old = old.unwrap_or(&Value::Null);
        errors::Errors::with(self.features, |errors| core::service_ips::related(service, old, errors))
    }

    /// Validates an object on create. The object must already be defaulted.
    pub fn create(&self, group: &str, version: &str, plural: &str, object: &Value) -> Vec<FieldError> {
        let rules = kinds::of(group, version, plural).create;
        let mut errors = rules.map_or_else(Vec::new, |rules| self.reworded(rules(object, self.features)));
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        if group == "admissionregistration.k8s.io"
            && name.ends_with(STATIC_SUFFIX)
            && self.features.enabled(Feature::ManifestBasedAdmissionControlConfig)
        {
            errors.push(FieldError::invalid("metadata.name", name, &static_name_message()));
        }
        errors
    }

    /// Validates an update from `old` to `new`.
    pub fn update(&self, group: &str, version: &str, plural: &str, new: &Value, old: &Value) -> Vec<FieldError> {
        let rules = kinds::of(group, version, plural).update;
        rules.map_or_else(Vec::new, |rules| self.reworded(rules(new, old, self.features)))
    }

    /// Validates an update through a subresource. If the subresource has its own kind (`binding`, `eviction`), `new` is the
    /// request body.
    pub fn update_subresource(
        &self,
        group: &str,
        version: &str,
        plural: &str,
        subresource: &str,
        new: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut subresources = kinds::of(group, version, plural).subresources.iter();
        let found = subresources.find(|(name, _)| *name == subresource);
        found.map_or_else(Vec::new, |(_, rules)| self.reworded(rules(new, old, self.features)))
    }
}
