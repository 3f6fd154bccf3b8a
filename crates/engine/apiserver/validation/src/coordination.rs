//! Lease validation.

use engenho_apimachinery::json::{optional_int, optional_text, text};
use engenho_features::Features;
use serde_json::Value;

use crate::labels::check;
use crate::names::qualified;
use crate::shared::Errors;
use crate::{FieldError, Path};

/// Coordinated leader election strategies that upstream defines.
const STRATEGIES: [&str; 1] = ["OldestEmulationVersion"];

/// Validates a Lease on create.
pub(crate) fn create(object: &Value, _features: Features) -> Errors {
    let spec = &object["spec"];
    let path = Path::Root.child("spec");
    let mut errors = Errors::new();
    if let Some(seconds) = optional_int(&spec["leaseDurationSeconds"])
        && seconds <= 0
    {
        let field = path.child("leaseDurationSeconds");
        errors.push(FieldError::invalid(field, seconds, "must be greater than 0"));
    }
    if let Some(transitions) = optional_int(&spec["leaseTransitions"])
        && transitions < 0
    {
        let field = path.child("leaseTransitions");
        errors.push(FieldError::invalid(
            field,
            transitions,
            "must be greater than or equal to 0",
        ));
    }
    if let Some(strategy) = optional_text(&spec["strategy"]) {
        // Upstream also repeats the field name in the path.
        let above = path.child("strategy");
        let field = above.child("strategy");
        if strategy.contains('/') {
            errors.extend(check(qualified, strategy, &field));
        } else if !STRATEGIES.contains(&strategy) {
            errors.push(FieldError::not_supported(field, strategy, &STRATEGIES));
        }
    }
    if !text(&spec["preferredHolder"]).is_empty() && text(&spec["strategy"]).is_empty() {
        let detail = "may only be specified if `strategy` is defined";
        errors.push(FieldError::forbidden(path.child("preferredHolder"), detail));
    }
    errors
}

/// Validates a Lease update.
pub(crate) fn update(new: &Value, _old: &Value, features: Features) -> Errors {
    create(new, features)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn lease_spec_fields_are_validated() {
        assert!(
            create(
                &json!({"spec": {"leaseDurationSeconds": 1, "leaseTransitions": 0}}),
                Features::V1_34
            )
            .is_empty()
        );
        let bad = json!({"spec": {"leaseDurationSeconds": 0, "leaseTransitions": -1, "preferredHolder": "x"}});
        assert_eq!(update(&bad, &json!({}), Features::V1_34).len(), 3);
        assert_eq!(
            create(&json!({"spec": {"strategy": "X"}}), Features::V1_34)[0].field,
            "spec.strategy.strategy"
        );
    }
}
