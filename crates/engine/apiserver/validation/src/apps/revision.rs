//! ControllerRevision validation.

use engenho_apimachinery::json::given;
use engenho_features::Features;
use serde_json::Value;

use crate::errors::Errors;
use crate::{FieldError, Path};

/// Validates a ControllerRevision on create.
pub(crate) fn create(revision: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        errors.non_negative(&revision["revision"], &Path::Root.child("revision"));
        if !given(&revision["data"]) {
            errors.required("data", "data is mandatory");
        } else if !revision["data"].is_object() {
            errors.required("data", "data must be a valid JSON object");
        }
    })
}

/// Validates a ControllerRevision update. Upstream compares the raw bytes of `data`, so that different white space
/// counts as a change. This compares the parsed JSON.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        errors.non_negative(&new["revision"], &Path::Root.child("revision"));
        if new["data"] != old["data"] {
            errors.invalid("data", new["data"].clone(), "field is immutable");
        }
    })
}
