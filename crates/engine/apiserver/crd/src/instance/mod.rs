//! Validation of custom resources, with upstream's messages and error order. The API server validates the top-level
//! metadata beforehand.

mod correlate;
mod embedded;
mod lists;
mod rules;
mod validate;
mod violation;

use engenho_validation::{FieldError, Path};
use serde_json::Value;

use crate::definition::{Definition, Version};
use crate::schema::Schema;
use crate::{go, scale};

pub use engenho_validation::rules::RuleResults;

/// Error types that prevent CEL validation rules from running.
const BLOCKING: [&str; 5] = [
    "FieldValueNotSupported",
    "FieldValueRequired",
    "FieldValueTooLong",
    "FieldValueTooMany",
    "FieldValueTypeInvalid",
];
const UNCHECKED: &str = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
/// Upstream's string for the root field path.
const ROOT_PATH: &str = "<nil>";

/// Validates a new custom resource.
pub fn create(definition: &Definition, version: &Version, object: &Value) -> RuleResults {
    let mut errors = type_meta(definition, version, object);
    if !errors.is_empty() {
        return found(errors);
    }
    if let Some(schema) = version.schema() {
        errors.extend(validate::create(schema, object, ""));
    }
    errors.extend(scale::invalid_spec(version, object));
    errors.extend(scale::invalid_status(version, object));
    if let Some(schema) = version.schema() {
        errors.extend(embedded::validate(object, schema));
        errors.extend(lists::validate(object, schema));
        return with_cel_rules(schema, object, None, errors);
    }
    found(errors)
}

/// Validates an update. Validation ratcheting applies: unchanged values may stay invalid.
pub fn update(definition: &Definition, version: &Version, new: &Value, old: &Value) -> RuleResults {
    let mut errors = type_meta(definition, version, new);
    if !errors.is_empty() {
        return found(errors);
    }
    if let Some(schema) = version.schema() {
        errors.extend(validate::update(schema, new, old, ""));
    }
    errors.extend(scale::invalid_spec(version, new));
    errors.extend(scale::invalid_status(version, new));
    if let Some(schema) = version.schema() {
        errors.extend(embedded::validate(new, schema));
        if lists::validate(old, schema).is_empty() {
            errors.extend(lists::validate(new, schema));
        }
        return with_cel_rules(schema, new, Some(old), errors);
    }
    found(errors)
}

/// Validates an update of the status subresource.
pub fn update_status(definition: &Definition, version: &Version, new: &Value, old: &Value) -> RuleResults {
    let mut errors = type_meta(definition, version, new);
    if !errors.is_empty() {
        return found(errors);
    }
    let status_schema = version.schema().and_then(|schema| schema.properties.get("status"));
    if let (Some(schema), Some(status)) = (status_schema, new.get("status")) {
        let before = old.get("status").unwrap_or(&Value::Null);
        errors.extend(validate::update(schema, status, before, "status"));
    }
    errors.extend(scale::invalid_status(version, new));
    if let Some(schema) = version.schema() {
        let lists = lists::validate(new, schema);
        if !lists.is_empty() && lists::validate(old, schema).is_empty() {
            errors.extend(lists);
        }
        return with_cel_rules(schema, new, Some(old), errors);
    }
    found(errors)
}

fn found(errors: Vec<FieldError>) -> RuleResults {
    RuleResults {
        errors,
        warnings: Vec::new(),
    }
}

/// Adds the results of the CEL validation rules to `errors`. The rules are skipped after a blocking error, because they
/// rely on the object matching its schema.
fn with_cel_rules(schema: &Schema, new: &Value, old: Option<&Value>, errors: Vec<FieldError>) -> RuleResults {
    let mut found = found(errors);
    if !schema.has_rules {
        return found;
    }
    if found.errors.iter().any(|error| BLOCKING.contains(&error.reason)) {
        found
            .errors
            .push(FieldError::invalid(ROOT_PATH, Value::Null, UNCHECKED));
    } else {
        rules::run(schema, new, old, &mut found);
    }
    found
}

fn type_meta(definition: &Definition, version: &Version, object: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let api_version = format!("{}/{}", definition.group, version.name);
    for (field, wanted) in [
        ("kind", definition.accepted.kind.as_str()),
        ("apiVersion", &api_version),
    ] {
        let have = object[field].as_str().unwrap_or_default();
        if have != wanted {
            errors.push(FieldError::invalid(field, have, &format!("must be {wanted}")));
        }
    }
    errors
}

/// Formats a field path for an error.
fn shown(path: &Path<'_>) -> String {
    match path {
        Path::Root => ROOT_PATH.to_owned(),
        path => path.into(),
    }
}

/// Returns an `Invalid` field error at a path.
fn invalid(path: &Path<'_>, value: &Value, detail: &str) -> FieldError {
    go::invalid(&shown(path), value, detail)
}

#[cfg(test)]
mod tests;
