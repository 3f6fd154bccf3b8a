//! Validation of `apiVersion`, `kind` and `metadata` in embedded resources (`x-kubernetes-embedded-resource`).

use engenho_apimachinery::json::{items, texts};
use engenho_validation::{FieldError, Path, labels, names};
use serde_json::Value;

use super::{invalid, shown};
use crate::schema::{self, Additional, Schema};

/// Validates the resources embedded in a custom resource, excluding the custom resource itself.
pub(super) fn validate(object: &Value, schema: &Schema) -> Vec<FieldError> {
    let mut errors = Vec::new();
    walk(object, schema, &Path::Root, &mut errors);
    errors
}

fn walk(value: &Value, schema: &Schema, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    match value {
        Value::Object(map) => {
            if schema.embedded {
                resource(value, path, errors);
            }
            for (name, inner) in map {
                if let Some(property) = schema.properties.get(name) {
                    walk(inner, property, &path.child(name), errors);
                } else if let Additional::Schema(values) = &schema.additional {
                    walk(inner, values, &path.key(name), errors);
                }
            }
        }
        Value::Array(items) => {
            if let Some(schema) = &schema.items {
                for (index, item) in items.iter().enumerate() {
                    walk(item, schema, &path.index(index), errors);
                }
            }
        }
        _ => {}
    }
}

fn resource(object: &Value, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    for name in ["apiVersion", "kind"] {
        if object.get(name).is_none() {
            errors.push(FieldError::required(shown(&path.child(name)), ""));
        }
    }
    for name in ["apiVersion", "kind"] {
        let at = path.child(name);
        let Some(value) = object.get(name) else { continue };
        match value.as_str() {
            None => errors.push(invalid(&at, value, "must be a string")),
            Some("") => errors.push(invalid(&at, value, "must not be empty")),
            Some(version) if name == "apiVersion" => {
                if version.matches('/').count() > 1 {
                    let detail = format!("unexpected GroupVersion string: {version}");
                    errors.push(invalid(&at, value, &detail));
                }
            }
            Some(kind) => {
                let wrong = names::dns_1035_label(&kind.to_lowercase());
                if !wrong.is_empty() {
                    let detail = format!("may have mixed case, but should otherwise match: {}", wrong.join(","));
                    errors.push(invalid(&at, value, &detail));
                }
            }
        }
    }
    if let Some(given) = object.get("metadata") {
        let at = path.child("metadata");
        let mut read = given.clone();
        match schema::decode_metadata(&mut read, "metadata", false) {
            Err(fault) => errors.push(invalid(&at, given, &fault)),
            Ok(_) => metadata(&read, &at, errors),
        }
    }
}

fn metadata(metadata: &Value, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let text = |name: &str| metadata[name].as_str().unwrap_or_default();
    let mut named = |name: &str, value: &str, wrong: Vec<String>| {
        let at = shown(&path.child(name));
        errors.extend(wrong.iter().map(|wrong| FieldError::invalid(at.clone(), value, wrong)));
    };
    let generate = text("generateName");
    // As a prefix, `.` and `..` are fine.
    if !matches!(generate, "" | "." | "..") {
        named("generateName", generate, names::path_segment(generate));
    }
    let name = text("name");
    if !name.is_empty() {
        named("name", name, names::path_segment(name));
    }
    let namespace = text("namespace");
    if !namespace.is_empty() {
        named("namespace", namespace, names::dns_label(namespace));
    }
    if let Some(generation) = metadata["generation"].as_i64().filter(|generation| *generation < 0) {
        let at = shown(&path.child("generation"));
        errors.push(FieldError::invalid(
            at,
            generation,
            "must be greater than or equal to 0",
        ));
    }
    errors.extend(labels::labels(&metadata["labels"], &path.child("labels")));
    errors.extend(labels::annotations(
        &metadata["annotations"],
        &path.child("annotations"),
    ));
    owners(&metadata["ownerReferences"], &path.child("ownerReferences"), errors);
    let managed = path.child("managedFields");
    for (index, entry) in items(&metadata["managedFields"]).iter().enumerate() {
        let operation = entry["operation"].as_str().unwrap_or_default();
        if !matches!(operation, "Apply" | "Update") {
            let at = shown(&managed.index(index).child("operation"));
            errors.push(FieldError::invalid(at, operation, "must be `Apply` or `Update`"));
        }
    }
    let (at, finalizers) = (path.child("finalizers"), &metadata["finalizers"]);
    for name in texts(finalizers) {
        let wrong = names::qualified(name);
        errors.extend(wrong.iter().map(|wrong| FieldError::invalid(shown(&at), name, wrong)));
    }
    let has = |wanted: &str| texts(finalizers).any(|name| name == wanted);
    if has("orphan") && has("foregroundDeletion") {
        let detail = "finalizer orphan and foregroundDeletion cannot be both set";
        errors.push(invalid(&at, finalizers, detail));
    }
}

fn owners(references: &Value, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let text = |owner: &Value, name: &str| owner[name].as_str().unwrap_or_default().to_owned();
    for owner in items(references) {
        let version = text(owner, "apiVersion");
        if version.is_empty() || version.ends_with('/') || version.matches('/').count() > 1 {
            let at = shown(&path.child("apiVersion"));
            errors.push(FieldError::invalid(at, version, "version must not be empty"));
        }
        for name in ["kind", "name", "uid"] {
            if text(owner, name).is_empty() {
                errors.push(FieldError::invalid(shown(&path.child(name)), "", "must not be empty"));
            }
        }
    }
    let controllers = items(references).iter().filter(|owner| owner["controller"] == true);
    let mut controllers = controllers.map(|owner| format!("{}/{}", text(owner, "kind"), text(owner, "name")));
    if let (Some(first), Some(second)) = (controllers.next(), controllers.next()) {
        let detail = format!(
            "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {second}"
        );
        errors.push(invalid(path, references, &detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn owners_and_finalizers_of_embedded_objects_are_validated() {
        let fields = |given: Value| {
            let mut errors = Vec::new();
            metadata(&given, &Path::Root.child("metadata"), &mut errors);
            errors.into_iter().map(|error| error.field).collect::<Vec<_>>()
        };
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "a", "uid": "1", "controller": true});
        assert!(fields(json!({"ownerReferences": [owner], "finalizers": ["orphan"]})).is_empty());
        assert_eq!(fields(json!({"ownerReferences": [{}]})).len(), 4);
        assert_eq!(
            fields(json!({"managedFields": [{}]})),
            ["metadata.managedFields[0].operation"]
        );
        let both = json!({"ownerReferences": [owner, owner], "finalizers": ["orphan", "foregroundDeletion"]});
        assert_eq!(fields(both), ["metadata.ownerReferences", "metadata.finalizers"]);
    }
}
