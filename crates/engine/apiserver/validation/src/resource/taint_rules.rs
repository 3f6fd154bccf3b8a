//! DeviceTaintRule validation.

use engenho_apimachinery::json::{items, optional_text};
use engenho_features::Features;
use serde_json::Value;

use super::common::{pool_name, taint};
use crate::labels::check;
use crate::names::dns_label;
use crate::shared::{Errors, conditions, driver_name};
use crate::{FieldError, Path};

const CONDITIONS_MAX: usize = 8;

/// Validates a DeviceTaintRule on create.
pub(crate) fn create(object: &Value, features: Features) -> Errors {
    let spec = Path::Root.child("spec");
    let path = spec.child("deviceSelector");
    let selector = &object["spec"]["deviceSelector"];
    let mut errors = Errors::new();
    if let Some(driver) = optional_text(&selector["driver"]) {
        errors.extend(driver_name(driver, &path.child("driver"), features));
    }
    if let Some(pool) = optional_text(&selector["pool"]) {
        errors.extend(pool_name(pool, &path.child("pool")));
    }
    if let Some(device) = optional_text(&selector["device"]) {
        errors.extend(check(dns_label, device, &path.child("device")));
    }
    errors.extend(taint(&object["spec"]["taint"], &spec.child("taint"), features));
    errors
}

/// Validates a DeviceTaintRule update. An unchanged effect is accepted, because a later version may have stored it.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Errors {
    let mut errors = create(new, features);
    if new["spec"]["taint"]["effect"] == old["spec"]["taint"]["effect"] {
        errors.retain(|error| error.field != "spec.taint.effect");
    }
    errors
}

/// Validates a status update.
pub(crate) fn update_status(new: &Value, _old: &Value, _features: Features) -> Errors {
    let status = Path::Root.child("status");
    let path = status.child("conditions");
    let list = &new["status"]["conditions"];
    let mut errors = conditions(list, &path);
    if items(list).len() > CONDITIONS_MAX {
        errors.push(FieldError::too_many(path, items(list).len(), CONDITIONS_MAX));
    }
    errors
}

#[cfg(test)]
mod tests {
    use engenho_features::KubernetesVersion;
    use serde_json::json;

    use super::*;

    const FEATURES: Features = Features::for_version(KubernetesVersion::V1_37);

    fn fields(errors: Errors) -> Vec<String> {
        errors.into_iter().map(|error| error.field).collect()
    }

    #[test]
    fn selector_taint_and_conditions_are_validated() {
        let good = json!({"spec": {"deviceSelector": {"driver": "gpu.test"}, "taint": {"key": "k", "effect": "None"}}});
        assert_eq!(create(&good, FEATURES), []);
        let selector = json!({"driver": "", "pool": "a//b", "device": "A"});
        let bad = json!({"spec": {"deviceSelector": selector, "taint": {"key": "k", "effect": "Later"}}});
        let mut found = fields(update(&bad, &good, FEATURES));
        found.dedup();
        let expected = [
            "deviceSelector.driver",
            "deviceSelector.pool",
            "deviceSelector.device",
            "taint.effect",
        ];
        assert_eq!(found, expected.map(|field| format!("spec.{field}")));
        assert!(!fields(update(&bad, &bad, FEATURES)).contains(&found[3]));

        let condition = |at: usize| json!({"type": format!("T{at}"), "status": "True", "reason": "R", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let status = json!({"status": {"conditions": Vec::from_iter((0..9).map(condition))}});
        assert_eq!(fields(update_status(&status, &good, FEATURES)), ["status.conditions"]);
    }
}
