//! Validation of labels, annotations and label selectors inside an object's spec.

use engenho_apimachinery::json::{entries, items, text};
use serde_json::Value;

use crate::names::{label_value, qualified};
use crate::{FieldError, Path};

/// Maximum total size of all annotations, in bytes.
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

/// Runs `check` on a string and converts its messages to field errors.
pub fn check(check: fn(&str) -> Vec<String>, value: &str, field: &Path) -> Vec<FieldError> {
    check(value)
        .iter()
        .map(|wrong| FieldError::invalid(field, value, wrong))
        .collect()
}

/// Validates a map of labels.
pub fn labels(labels: &Value, field: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (key, value) in entries(labels) {
        errors.extend(check(qualified, key, field));
        errors.extend(check(label_value, text(value), field));
    }
    errors
}

/// Validates a map of annotations.
pub fn annotations(annotations: &Value, field: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (key, _) in entries(annotations) {
        let wrong = qualified(&key.to_lowercase());
        errors.extend(wrong.iter().map(|w| FieldError::invalid(field, key, w)));
    }
    errors.extend(annotations_size(annotations, field));
    errors
}

/// Checks the total size of a map of annotations.
pub(crate) fn annotations_size(annotations: &Value, field: &Path) -> Option<FieldError> {
    let sizes = entries(annotations)
        .into_iter()
        .map(|(key, value)| key.len() + text(value).len());
    (sizes.sum::<usize>() > ANNOTATIONS_BYTES_MAX).then(|| FieldError::too_long(field, ANNOTATIONS_BYTES_MAX))
}

/// Validates a label selector (upstream `ValidateLabelSelector`). `lenient` allows invalid label values, for objects
/// that already had them.
pub fn selector(selector: &Value, lenient: bool, field: &Path) -> Vec<FieldError> {
    let mut errors = labels(&selector["matchLabels"], &field.child("matchLabels"));
    let expressions = field.child("matchExpressions");
    for (i, expression) in items(&selector["matchExpressions"]).iter().enumerate() {
        errors.extend(requirement(expression, lenient, &expressions.index(i)));
    }
    errors
}

fn requirement(expression: &Value, lenient: bool, field: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let values = items(&expression["values"]);
    match text(&expression["operator"]) {
        "In" | "NotIn" if values.is_empty() => errors.push(FieldError::required(
            field.child("values"),
            "must be specified when `operator` is 'In' or 'NotIn'",
        )),
        "Exists" | "DoesNotExist" if !values.is_empty() => errors.push(FieldError::forbidden(
            field.child("values"),
            "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
        )),
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        other => errors.push(FieldError::invalid(
            field.child("operator"),
            other,
            "not a valid selector operator",
        )),
    }
    errors.extend(check(qualified, text(&expression["key"]), &field.child("key")));
    if !lenient {
        for (i, value) in values.iter().enumerate() {
            errors.extend(check(label_value, text(value), &field.child("values").index(i)));
        }
    }
    errors
}

/// Returns true if a selector contains an invalid label value.
pub fn has_invalid_value(selector: &Value) -> bool {
    items(&selector["matchExpressions"])
        .iter()
        .flat_map(|e| items(&e["values"]))
        .any(|v| !label_value(text(v)).is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_apimachinery::json_selector::matches;
    use serde_json::json;

    #[test]
    fn label_selector_is_validated_and_matched() {
        let field = Path::Root.child("selector");
        let good = json!({"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "c", "operator": "NotIn", "values": ["d"]}]});
        assert!(selector(&good, false, &field).is_empty());
        assert!(matches(&good, &json!({"a": "b"})) && !matches(&good, &json!({"a": "b", "c": "d"})));
        let bad = json!({"matchExpressions": [{"key": "", "operator": "In"}, {"key": "a", "operator": "X"}]});
        let fields: Vec<String> = selector(&bad, false, &field).into_iter().map(|e| e.field).collect();
        assert_eq!(fields[0], "selector.matchExpressions[0].values");
        assert_eq!(fields.last().unwrap(), "selector.matchExpressions[1].operator");
    }
}
