//! Traversal of all nodes of a schema.

use engenho_apimachinery::json::{entries, items};
use serde_json::Value;

/// Maximum depth to which schemas are traversed. The API cannot decode deeper ones.
pub(super) const DEPTH_MAX: usize = 400;

/// Returns true if `has` is true for the schema or any of its descendants.
pub(super) fn any(schema: &Value, has: fn(&Value) -> bool) -> bool {
    let mut left = vec![(schema, 0)];
    while let Some((schema, depth)) = left.pop() {
        if !schema.is_object() || depth > DEPTH_MAX {
            continue;
        }
        if has(schema) {
            return true;
        }
        left.extend(below(schema).into_iter().map(|inner| (inner, depth + 1)));
    }
    false
}

fn below(schema: &Value) -> Vec<&Value> {
    let mut inner: Vec<&Value> = ["items", "not", "additionalProperties", "additionalItems"]
        .iter()
        .map(|key| &schema[*key])
        .collect();
    for key in ["items", "allOf", "anyOf", "oneOf"] {
        inner.extend(items(&schema[key]));
    }
    for key in ["properties", "patternProperties", "definitions", "dependencies"] {
        inner.extend(entries(&schema[key]).into_iter().map(|(_, value)| value));
    }
    inner
}
