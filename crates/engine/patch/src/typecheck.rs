//! Type checks of Go's typed JSON decoder: values must have their schema's JSON type, and times, quantities and base64
//! must parse.

use engenho_apimachinery::quantity::{self, Quantity, QuantityError};
use serde_json::Value;

use crate::go_text::{self, TimeLayout};
use crate::meta::json_type;
use crate::round_trip::is_schema_or_other;
use crate::scalar::{self, Codec};
use crate::schema::{Additional, SchemaNode, SchemaType};

/// Error of Go's typed decoder. Kubernetes responds with 400 and this message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// A field has the wrong JSON type.
    #[error("json: cannot unmarshal {found} into Go struct field {path} of type {wanted}")]
    Type {
        /// Name of the innermost struct, followed by the field path without indices and keys:
        /// `Container.spec.containers.name`.
        path: String,
        /// Actual JSON type, with the number itself if it does not fit an integer field.
        found: String,
        /// Expected Go type.
        wanted: String,
    },
    /// An invalid resource quantity.
    #[error(transparent)]
    Quantity(#[from] QuantityError),
    /// An invalid time, with the message of Go's parser.
    #[error("{0}")]
    Time(String),
    /// Invalid base64, with the offset of the offending byte.
    #[error("illegal base64 data at input byte {0}")]
    Base64(usize),
    /// `additionalProperties` or `additionalItems` is neither a boolean nor a schema.
    #[error("boolean or JSON schema expected")]
    SchemaOrBool,
}

/// Checks every field that the schema declares, skipping unknown fields and nulls.
///
/// # Errors
/// Returns the first mismatch.
pub fn check<S: SchemaNode>(value: &Value, schema: &S) -> Result<(), Mismatch> {
    check_declared(value, schema).map(drop)
}

/// Like [`check`], and returns whether the schema declares every field, so that there is nothing to prune.
///
/// # Errors
/// Returns the first mismatch.
pub fn check_declared<S: SchemaNode>(value: &Value, schema: &S) -> Result<bool, Mismatch> {
    let mut location = Location {
        root: value,
        owner: None,
        path: Vec::with_capacity(8),
        is_all_declared: true,
    };
    visit(value, schema, &mut location).map(|()| location.is_all_declared)
}

/// Position of a value in the object, for error messages.
struct Location<'v, S> {
    root: &'v Value,
    /// The innermost named struct. Without one, the kind of `root` is shown.
    owner: Option<S>,
    /// Field names from the root to the value.
    path: Vec<&'v str>,
    /// False once a field was skipped.
    is_all_declared: bool,
}

impl<S: SchemaNode> Location<'_, S> {
    #[cold]
    fn mismatch(&self, found: String, wanted: String) -> Mismatch {
        let definition = self.owner.as_ref().and_then(SchemaNode::definition_name);
        let path = [definition.as_deref().map_or(crate::meta::kind(self.root), short)]
            .into_iter()
            .filter(|owner| !owner.is_empty())
            .chain(self.path.iter().copied())
            .collect::<Vec<_>>()
            .join(".");
        Mismatch::Type { path, found, wanted }
    }
}

fn visit<'v, S: SchemaNode>(value: &'v Value, schema: &S, location: &mut Location<'v, S>) -> Result<(), Mismatch> {
    if value.is_null() {
        return Ok(());
    }
    let definition = schema.definition_name();
    let definition = definition.as_deref().unwrap_or_default();
    if definition.ends_with(".Quantity") {
        return match value.as_str() {
            Some(text) if quantity::is_simple(text) => Ok(()),
            _ => Ok(Quantity::read(value).map(drop)?),
        };
    }
    if definition.ends_with(".RawExtension") {
        return Ok(());
    }
    match (schema.schema_type(), value) {
        (SchemaType::String, Value::Array(bytes)) if Codec::of(schema) == Some(Codec::Bytes) => {
            match bytes.iter().find(|byte| scalar::byte(byte).is_none()) {
                Some(wrong) => Err(location.mismatch(found(wrong), "uint8".to_owned())),
                None => Ok(()),
            }
        }
        (SchemaType::String, Value::String(text)) => check_text(text, schema, definition),
        (SchemaType::Any | SchemaType::IntOrString, Value::String(_))
        | (SchemaType::Boolean, Value::Bool(_))
        | (SchemaType::Number, Value::Number(_))
        | (SchemaType::Any, Value::Bool(_) | Value::Number(_)) => Ok(()),
        (SchemaType::Integer | SchemaType::IntOrString, Value::Number(number)) => {
            let fits = number
                .as_i64()
                .is_some_and(|n| i32::try_from(n).is_ok() || go_type(schema) != "int32");
            if fits {
                Ok(())
            } else {
                Err(location.mismatch(found(value), go_type(schema)))
            }
        }
        (SchemaType::Object | SchemaType::Any, Value::Object(object)) => {
            let additional = schema.additional_properties();
            let is_struct = schema.has_properties() && !definition.is_empty();
            let outer = is_struct.then(|| location.owner.replace(schema.clone()));
            for (name, value) in object {
                match (schema.property(name), &additional) {
                    (Some(property), _) if value.is_string() && is_free_text(&property) => {}
                    (Some(property), _) => {
                        location.path.push(name);
                        if is_schema_or_other(&property) {
                            visit_nested_schema(value, schema, name == "items", location)?;
                        } else {
                            visit(value, &property, location)?;
                        }
                        location.path.pop();
                    }
                    (None, Additional::Schema(values)) => visit(value, values, location)?,
                    _ => location.is_all_declared = false,
                }
            }
            if let Some(outer) = outer {
                location.owner = outer;
            }
            Ok(())
        }
        (SchemaType::Array | SchemaType::Any, Value::Array(list)) => {
            let Some(items) = schema.items() else { return Ok(()) };
            list.iter().try_for_each(|value| visit(value, &items, location))
        }
        _ => Err(location.mismatch(json_type(value).to_owned(), go_type(schema))),
    }
}

/// Checks `items`, `additionalItems` or `additionalProperties` of a CRD's schema, which contain nested schemas.
fn visit_nested_schema<'v, S: SchemaNode>(
    value: &'v Value,
    schema: &S,
    is_items: bool,
    location: &mut Location<'v, S>,
) -> Result<(), Mismatch> {
    match value {
        Value::Object(_) => visit(value, schema, location),
        Value::Array(list) if is_items => list.iter().try_for_each(|item| visit(item, schema, location)),
        _ if is_items => Ok(()),
        Value::Null | Value::Bool(_) => Ok(()),
        _ => Err(Mismatch::SchemaOrBool),
    }
}

/// Returns whether a field accepts every string.
fn is_free_text<S: SchemaNode>(schema: &S) -> bool {
    schema.schema_type() == SchemaType::String && schema.codec().is_none()
}

/// Describes a value that does not fit an integer type.
fn found(value: &Value) -> String {
    match value {
        Value::Number(number) => format!("number {number}"),
        other => json_type(other).to_owned(),
    }
}

/// Checks that a string with the format `byte` or `date-time` parses.
fn check_text<S: SchemaNode>(text: &str, schema: &S, definition: &str) -> Result<(), Mismatch> {
    let format = schema.format();
    match format.as_deref() {
        Some("byte") => go_text::check_base64(text).map_err(Mismatch::Base64),
        Some("date-time") if definition.ends_with(".MicroTime") => {
            go_text::check_time(text, TimeLayout::Micro).map_err(Mismatch::Time)
        }
        Some("date-time") if definition.ends_with(".Time") => {
            go_text::check_time(text, TimeLayout::Seconds).map_err(Mismatch::Time)
        }
        _ => Ok(()),
    }
}

/// Returns the last component of a definition's name: `Container`.
fn short(definition: &str) -> &str {
    definition.rsplit('.').next().unwrap_or(definition)
}

/// Returns the name of a field's Go type.
fn go_type<S: SchemaNode>(schema: &S) -> String {
    let definition = schema.definition_name();
    match schema.schema_type() {
        SchemaType::String if schema.format().as_deref() == Some("byte") => "[]uint8".to_owned(),
        SchemaType::String => "string".to_owned(),
        SchemaType::Boolean => "bool".to_owned(),
        SchemaType::Integer if schema.format().as_deref() == Some("int32") => "int32".to_owned(),
        SchemaType::Integer => "int64".to_owned(),
        SchemaType::Number => "float64".to_owned(),
        // Any value that is not a string is decoded into the integer field.
        SchemaType::IntOrString => "int32".to_owned(),
        SchemaType::Array => format!("[]{}", schema.items().map(|items| go_type(&items)).unwrap_or_default()),
        SchemaType::Object | SchemaType::Any => match (definition.as_deref(), schema.additional_properties()) {
            (Some(name), _) => {
                let mut parts = name.rsplit('.');
                let (ty, package) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
                format!("{package}.{ty}")
            }
            (None, Additional::Schema(values)) => format!("map[string]{}", go_type(&values)),
            _ => "struct".to_owned(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::TreeSchema;
    use crate::testing::json_value;
    use proptest::prelude::*;
    use serde_json::json;

    fn schema() -> TreeSchema {
        TreeSchema::from_structural(&json!({"type": "object", "properties": {
            "a": {"type": "integer", "format": "int32"},
            "b": {"type": "array", "items": {"type": "string"}},
            "c": {"type": "object", "additionalProperties": {"type": "boolean"}},
            "d": {"x-kubernetes-int-or-string": true},
            "any": {},
            "n": {"type": "number"},
        }}))
        .unwrap()
    }

    #[test]
    fn mismatches_name_the_field() {
        let ok =
            json!({"a": 1, "b": ["x", null], "c": {"x": true}, "d": "25%", "any": {"x": []}, "n": 1.5, "unknown": 1});
        assert_eq!(check(&ok, &schema()), Ok(()));
        let cases = [
            (
                json!({"a": "1"}),
                "json: cannot unmarshal string into Go struct field a of type int32",
            ),
            (
                json!({"a": 1.5}),
                "json: cannot unmarshal number 1.5 into Go struct field a of type int32",
            ),
            (
                json!({"a": 3_000_000_000u64}),
                "json: cannot unmarshal number 3000000000 into Go struct field a of type int32",
            ),
            (
                json!({"b": ["x", 1]}),
                "json: cannot unmarshal number into Go struct field b of type string",
            ),
            (
                json!({"b": {}}),
                "json: cannot unmarshal object into Go struct field b of type []string",
            ),
            (
                json!({"c": {"x": 1}}),
                "json: cannot unmarshal number into Go struct field c of type bool",
            ),
            (
                json!({"d": true}),
                "json: cannot unmarshal bool into Go struct field d of type int32",
            ),
            (
                json!({"d": 3_000_000_000u64}),
                "json: cannot unmarshal number 3000000000 into Go struct field d of type int32",
            ),
        ];
        for (value, text) in cases {
            assert_eq!(check(&value, &schema()).unwrap_err().to_string(), text);
        }
    }

    #[test]
    fn nested_schemas_and_byte_lists_are_checked() {
        let catalog = engenho_catalog::Catalog::for_version(engenho_catalog::KubernetesVersion::V1_34);
        let crd = catalog
            .schema("apiextensions.k8s.io", "v1", "CustomResourceDefinition")
            .unwrap();
        let with = |schema: Value| {
            check(
                &json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}}),
                &crd,
            )
        };
        assert_eq!(with(json!({"items": {"additionalProperties": true}})), Ok(()));
        assert!(matches!(
            with(json!({"items": {"maxLength": "1"}})),
            Err(Mismatch::Type { .. })
        ));
        assert_eq!(with(json!({"additionalProperties": "no"})), Err(Mismatch::SchemaOrBool));

        let secret = catalog.schema("", "v1", "Secret").unwrap();
        assert_eq!(check(&json!({"data": {"k": [0, 255]}}), &secret), Ok(()));
        let error = check(&json!({"data": {"k": [256]}}), &secret).unwrap_err();
        assert!(error.to_string().ends_with("of type uint8"), "{error}");
    }

    proptest! {
        #[test]
        fn arbitrary_values_never_panic(value in json_value()) {
            let _ = check(&value, &schema());
        }
    }
}
