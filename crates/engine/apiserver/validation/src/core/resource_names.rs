//! Validation and classification of resource names: native, extended, huge pages, integer-valued and overcommittable.

use serde_json::Value;

use crate::Path;
use crate::errors::Errors;
use crate::names::qualified;
use crate::scalars::timing::NEGATIVE;
use engenho_apimachinery::quantity::Quantity;

const QUOTA: [&str; 19] = [
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "persistentvolumeclaims",
    "configmaps",
    "services.nodeports",
    "services.loadbalancers",
];
const INTEGER_RESOURCES: [&str; 9] = [
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];

/// Returns true for `hugepages-<size>`.
pub(crate) fn is_huge_page(name: &str) -> bool {
    name.starts_with("hugepages-")
}

fn is_huge_page_of_quota(name: &str) -> bool {
    is_huge_page(name) || name.starts_with("requests.hugepages-")
}

/// Returns true for a resource without a domain or in the `kubernetes.io` domain.
pub(crate) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

fn is_extended(name: &str) -> bool {
    !is_native(name) && !name.starts_with("requests.") && qualified(&format!("requests.{name}")).is_empty()
}

/// Returns true if the resource may be overcommitted, that is, its request may be below its limit.
pub(crate) fn is_overcommit_allowed(name: &str) -> bool {
    is_native(name) && !is_huge_page(name)
}

/// Returns true for a standard ResourceQuota resource.
pub(crate) fn is_quota(name: &str) -> bool {
    QUOTA.contains(&name) || is_huge_page_of_quota(name)
}

/// Returns true if the resource is allowed in pod-level resources.
pub(crate) fn supported_for_pods(name: &str) -> bool {
    name == "cpu" || name == "memory" || is_huge_page(name)
}

/// Validates a resource name.
pub(crate) fn resource_name(name: &str, path: &Path, errors: &mut Errors) {
    let before = errors.count();
    errors.check(qualified, name, path);
    if errors.count() == before && !name.contains('/') && !is_quota(name) && name != "storage" {
        errors.invalid(path, name, "must be a standard resource type or fully qualified");
    }
}

/// Validates the name of a container resource.
pub(crate) fn container_name(name: &str, path: &Path, errors: &mut Errors) {
    resource_name(name, path, errors);
    if name.split('/').count() == 1 {
        if !["cpu", "memory", "ephemeral-storage"].contains(&name) && !is_huge_page(name) {
            errors.invalid(path, name, "must be a standard resource for containers");
        }
    } else if !is_native(name) && !is_extended(name) {
        errors.invalid(path, name, "doesn't follow extended resource name standard");
    }
}

/// Validates a resource name in a ResourceQuota.
pub(crate) fn quota_name(name: &str, path: &Path, errors: &mut Errors) {
    resource_name(name, path, errors);
    if name.split('/').count() == 1 && !is_quota(name) {
        errors.invalid(path, name, "must be a standard resource for quota");
    }
}

/// Checks that a quantity is not negative, and is an integer for countable resources.
pub(crate) fn quantity(name: &str, value: &Value, path: &Path, errors: &mut Errors) {
    let amount = Quantity::of(value);
    if amount < Quantity::ZERO {
        errors.invalid(path, amount.to_string(), NEGATIVE);
    }
    if (INTEGER_RESOURCES.contains(&name) || is_extended(name)) && amount.milli_value() % 1000 != 0 {
        errors.invalid(path, amount.to_string(), "must be an integer");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_features::Features;
    use serde_json::json;

    #[test]
    fn resource_names_and_quantities_are_validated() {
        let path = Path::Root.child("r");
        assert_eq!(
            Errors::with(Features::V1_34, |e| container_name("gpus", &path, e)).len(),
            2
        );
        assert_eq!(
            Errors::with(Features::V1_34, |e| container_name("storage", &path, e)).len(),
            1
        );
        assert!(Errors::with(Features::V1_34, |e| container_name("example.com/g", &path, e)).is_empty());
        assert_eq!(
            Errors::with(Features::V1_34, |e| quantity("pods", &json!("1500m"), &path, e)).len(),
            1
        );
        assert_eq!(Errors::with(Features::V1_34, |e| quota_name("foo", &path, e)).len(), 2);
    }
}
