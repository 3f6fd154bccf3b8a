//! ReplicaSet validation.

use engenho_apimachinery::json::same;
use engenho_features::Features;
use serde_json::Value;

use super::selected_template;
use crate::core::pod::template_options;
use crate::errors::Errors;
use crate::{FieldError, Path};

fn spec(set: &Value, old: Option<&Value>, errors: &mut Errors) {
    let path = Path::Root.child("spec");
    errors.none_negative(&set["spec"], &["replicas", "minReadySeconds"], &path);
    let options = template_options(old.map(|old| &old["spec"]["template"]));
    selected_template(&set["spec"], options, &path, errors);
}

/// Validates a ReplicaSet on create.
pub(crate) fn create(set: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| spec(set, None, errors))
}

/// Validates a ReplicaSet update. The selector is immutable.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        spec(new, Some(old), errors);
        selector_unchanged(new, old, errors);
    })
}

/// Checks that a workload's selector is unchanged.
pub(super) fn selector_unchanged(new: &Value, old: &Value, errors: &mut Errors) {
    let (new, old) = (&new["spec"]["selector"], &old["spec"]["selector"]);
    if !same(new, old) {
        errors.invalid_selector("spec.selector", new, "field is immutable");
    }
}
