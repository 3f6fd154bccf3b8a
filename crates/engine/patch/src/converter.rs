//! Structural checks of apimachinery's `DefaultUnstructuredConverter`. They produce the `cannot restore ...` errors for
//! a strategic merge patch whose result has the wrong structure.

use serde_json::Value;

use crate::schema::{Additional, SchemaNode, SchemaType};

/// Checks that each value is an object or a list where its field requires one. The content of strings (times,
/// quantities, base64) is not checked.
///
/// # Errors
/// Returns the converter's message for the first mismatch.
pub fn check<S: SchemaNode>(value: &Value, schema: &S) -> Result<(), String> {
    if value.is_null() || has_custom_unmarshaler(schema) {
        return Ok(());
    }
    match (schema.schema_type(), value) {
        (SchemaType::Object, Value::Object(object)) => {
            let additional = schema.additional_properties();
            object
                .iter()
                .try_for_each(|(name, child)| match (schema.property(name), &additional) {
                    (Some(property), _) => check(child, &property),
                    (None, Additional::Schema(values)) => check(child, values),
                    _ => Ok(()),
                })
        }
        (SchemaType::Object, _) if schema.has_properties() => {
            Err(format!("cannot restore struct from: {}", kind(value)))
        }
        (SchemaType::Object, _) => Err(format!("cannot restore map from {}", kind(value))),
        (SchemaType::Array, Value::Array(list)) => match schema.items() {
            Some(items) => list.iter().try_for_each(|child| check(child, &items)),
            None => Ok(()),
        },
        (SchemaType::Array, _) => Err(format!("cannot restore slice from {}", kind(value))),
        _ => Ok(()),
    }
}

/// Returns whether the Go type has a custom JSON unmarshaler.
fn has_custom_unmarshaler<S: SchemaNode>(schema: &S) -> bool {
    let definition = schema.definition_name();
    let definition = definition.as_deref().unwrap_or_default();
    [
        ".Quantity",
        ".Time",
        ".MicroTime",
        ".IntOrString",
        ".RawExtension",
        ".FieldsV1",
        ".JSON",
    ]
    .iter()
    .any(|name| definition.ends_with(name))
}

/// Returns the Go `reflect.Kind` of a decoded value.
fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "invalid",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "slice",
        Value::Object(_) => "map",
    }
}
