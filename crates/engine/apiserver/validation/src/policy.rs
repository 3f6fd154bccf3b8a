//! PodDisruptionBudget validation.

use engenho_apimachinery::json::given;
use engenho_features::Features;
use serde_json::Value;

use crate::Path;
use crate::gojson::{self, Shape};
use crate::labels::{has_invalid_value, selector};
use crate::scalars::timing::{non_negative_int_or_percent, not_more_than_hundred_percent};
use crate::shared::{Errors, conditions, not_negative, one_of};

const SPEC: Shape = Shape::Struct(&[
    ("MinAvailable", "minAvailable", Shape::Same),
    ("Selector", "selector", gojson::LABEL_SELECTOR),
    ("MaxUnavailable", "maxUnavailable", Shape::Same),
    ("UnhealthyPodEvictionPolicy", "unhealthyPodEvictionPolicy", Shape::Same),
]);

/// Validates a PodDisruptionBudget on create.
pub(crate) fn create(object: &Value, _features: Features) -> Errors {
    validate(&object["spec"], false)
}

/// Validates a PodDisruptionBudget update.
pub(crate) fn update(new: &Value, old: &Value, _features: Features) -> Errors {
    validate(&new["spec"], has_invalid_value(&old["spec"]["selector"]))
}

/// Validates a status update.
pub(crate) fn update_status(new: &Value, _old: &Value, _features: Features) -> Errors {
    let status = &new["status"];
    let path = Path::Root.child("status");
    let mut errors = conditions(&status["conditions"], &path.child("conditions"));
    for key in ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"] {
        errors.extend(not_negative(&status[key], &path.child(key)));
    }
    errors
}

fn validate(spec: &Value, lenient: bool) -> Errors {
    let path = Path::Root.child("spec");
    let mut errors = Errors::new();
    if given(&spec["minAvailable"]) && given(&spec["maxUnavailable"]) {
        let detail = "minAvailable and maxUnavailable cannot be both set";
        errors.push(gojson::invalid(path, &SPEC, spec, detail));
    }
    for key in ["minAvailable", "maxUnavailable"] {
        if given(&spec[key]) {
            errors.extend(non_negative_int_or_percent(&spec[key], &path.child(key)));
            errors.extend(not_more_than_hundred_percent(&spec[key], &path.child(key)));
        }
    }
    errors.extend(selector(&spec["selector"], lenient, &path.child("selector")));
    let policies = ["AlwaysAllow", "IfHealthyBudget"];
    let key = "unhealthyPodEvictionPolicy";
    errors.extend(one_of(&spec[key], &policies, &path.child(key)));
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn min_available_and_max_unavailable_are_mutually_exclusive() {
        let budget = json!({"spec": {"minAvailable": 1, "maxUnavailable": "200%"}});
        let errors = create(&budget, Features::V1_34);
        assert!(errors[0].message.starts_with(
            r#"Invalid value: {"MinAvailable":1,"Selector":null,"MaxUnavailable":"200%","UnhealthyPodEvictionPolicy":null}"#
        ));
        assert_eq!(errors[1].field, "spec.maxUnavailable");
        assert!(create(&json!({"spec": {"minAvailable": "50%"}}), Features::V1_34).is_empty());
    }

    #[test]
    fn negative_status_counts_are_rejected() {
        assert_eq!(
            update_status(&json!({"status": {"currentHealthy": -1}}), &json!({}), Features::V1_34).len(),
            1
        );
    }
}
