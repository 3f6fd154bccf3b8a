//! Defaulting from a schema's OpenAPI `default` values.
//!
//! Defaults that depend on other fields (a Deployment's strategy, a Service's target ports) belong to the kind's
//! [`Defaulter`], which runs afterwards.

use crate::round_trip::is_stored_as_null;
use crate::schema::{Additional, SchemaNode, SchemaType};
use engenho_catalog::schema::Zero;
use serde_json::{Map, Value};

/// Kind-specific defaulting that a schema cannot express. Implementations are pure and idempotent.
pub trait Defaulter: Send + Sync {
    /// Sets the defaults of missing fields.
    fn default(&self, object: &mut Value);
}

impl<F: Fn(&mut Value) + Send + Sync> Defaulter for F {
    fn default(&self, object: &mut Value) {
        self(object);
    }
}

/// Applies schema defaults to missing fields at any depth, including within the defaults themselves.
pub fn apply<S: SchemaNode>(value: &mut Value, schema: &S) {
    match value {
        Value::Object(object) => {
            let additional = schema.additional_properties();
            for (name, value) in object
                .iter_mut()
                .filter(|(_, value)| value.is_null() || has_parts(value))
            {
                match (schema.property(name), &additional) {
                    (Some(property), _) => apply_to_item(value, &property),
                    (None, Additional::Schema(values)) => apply_to_item(value, values),
                    (None, _) => {}
                }
            }
            schema.each_implied_property(&mut |name, property| {
                let default = property.default_value();
                if let Some(default) = default.filter(|_| !object.contains_key(name)) {
                    let mut default = default.into_owned();
                    apply(&mut default, &property);
                    object.insert(name.to_owned(), default);
                }
            });
        }
        Value::Array(list) => {
            if let Some(items) = schema.items() {
                for value in list {
                    apply_to_item(value, &items);
                }
            }
        }
        _ => {}
    }
}

/// Returns whether a value is an object or array. Traversals skip the schema lookup for other values.
#[inline]
pub(crate) fn has_parts(value: &Value) -> bool {
    value.is_object() || value.is_array()
}

/// Defaults a field or item, replacing a null unless it is nullable.
fn apply_to_item<S: SchemaNode>(value: &mut Value, schema: &S) {
    if value.is_null()
        && !schema.nullable()
        && let Some(default) = schema.default_value()
    {
        *value = default.into_owned();
    }
    apply(value, schema);
}

/// Adds the fields that Go's encoder always writes for a built-in kind: empty structs, and zero values of fields
/// without `omitempty`.
pub fn fill_structure<S: SchemaNode>(value: &mut Value, schema: &S) {
    fill(value, schema, false);
}

/// Does the work of [`fill_structure`], and with `is_stored` also that of [`crate::round_trip::stored`].
pub(crate) fn fill<S: SchemaNode>(value: &mut Value, schema: &S, is_stored: bool) {
    match value {
        Value::Object(object) => {
            let additional = schema.additional_properties();
            for (name, value) in object.iter_mut().filter(|(_, value)| has_parts(value)) {
                match (schema.property(name), &additional) {
                    (Some(property), _) if is_stored && is_stored_as_null(value, &property) => *value = Value::Null,
                    (Some(property), _) => fill(value, &property, is_stored),
                    (None, Additional::Schema(values)) => fill(value, values, is_stored),
                    (None, _) => {}
                }
            }
            schema.each_implied_property(&mut |name, property| {
                if property.zero() != Zero::Omitted
                    && object.get(name).is_none_or(Value::is_null)
                    && let Some(zero) = zero_field(&property)
                {
                    object.insert(name.to_owned(), zero);
                }
            });
        }
        Value::Array(list) => {
            if let Some(items) = schema.items() {
                list.iter_mut().for_each(|value| fill(value, &items, is_stored));
            }
        }
        _ => {}
    }
}

/// Returns the encoded zero value of a field, or `None` if the encoder omits it.
fn zero_field<S: SchemaNode>(property: &S) -> Option<Value> {
    match property.zero() {
        Zero::Omitted => None,
        Zero::Null => Some(Value::Null),
        Zero::Written => match property.schema_type() {
            SchemaType::String => Some("".into()),
            SchemaType::Integer | SchemaType::Number | SchemaType::IntOrString => Some(0.into()),
            SchemaType::Boolean => Some(false.into()),
            // A quantity.
            SchemaType::Any => Some("0".into()),
            SchemaType::Object | SchemaType::Array => None,
        },
        Zero::Unset => {
            let default = property.default_value();
            let structure = property.schema_type() == SchemaType::Object
                && matches!(default.as_deref(), Some(Value::Object(default)) if default.is_empty());
            structure.then(|| zero_object(property))
        }
    }
}

/// Returns the encoded zero value of a built-in kind: nested structs are present and empty, fields without `omitempty`
/// have their zero value, and nothing else is set.
///
/// A new object's managedFields are computed against this value, so that a field manager does not own, say, all of
/// `spec` merely because it was the first to write into it.
#[must_use]
pub fn zero_object<S: SchemaNode>(schema: &S) -> Value {
    let mut object = Map::new();
    schema.each_implied_property(&mut |name, property| {
        if let Some(zero) = zero_field(&property) {
            object.insert(name.to_owned(), zero);
        }
    });
    Value::Object(object)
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
            "spec": {"type": "object", "default": {}, "required": ["selector", "a", "template", "items"], "properties": {
                "items": {"type": "array", "items": {"type": "string"}},
                "a": {"type": "string", "default": ""},
                "protocol": {"type": "string", "default": "TCP"},
                "selector": {"type": "object", "additionalProperties": {"type": "string"}},
                "template": {"type": "object", "default": {}, "properties": {"b": {"type": "integer", "default": 3}}},
                "nullable": {"type": "string", "default": "x", "nullable": true},
                "list": {"type": "array", "items": {"type": "object", "properties": {"p": {"type": "integer", "default": 7}}}},
                "map": {"type": "object", "additionalProperties": {"type": "object", "properties": {"q": {"type": "integer", "default": 8}}}},
            }},
            "d": {"type": "integer"},
        }}))
        .unwrap()
    }

    #[test]
    fn defaults_reach_every_depth() {
        let mut value = json!({});
        apply(&mut value, &schema());
        let spec = json!({"a": "", "protocol": "TCP", "template": {"b": 3}, "nullable": "x"});
        assert_eq!(value, json!({"spec": spec}));

        let mut value = json!({"spec": {"a": null, "nullable": null, "list": [{}, {"p": 1}], "map": {"k": {}}}});
        apply(&mut value, &schema());
        let spec = json!({"a": "", "protocol": "TCP", "template": {"b": 3}, "nullable": null,
            "list": [{"p": 7}, {"p": 1}], "map": {"k": {"q": 8}}});
        assert_eq!(value, json!({"spec": spec}));
    }

    #[test]
    fn empty_reference_name_is_not_defaulted() {
        let schema = engenho_catalog::Catalog::for_version(engenho_catalog::KubernetesVersion::V1_34)
            .schema("", "v1", "ServiceAccount")
            .unwrap();
        let mut account = json!({"imagePullSecrets": [{}]});
        apply(&mut account, &schema);
        assert_eq!(account["imagePullSecrets"], json!([{}]));
    }

    #[test]
    fn zero_object_has_only_always_encoded_fields() {
        let slice = engenho_catalog::Catalog::for_version(engenho_catalog::KubernetesVersion::V1_34).schema(
            "discovery.k8s.io",
            "v1",
            "EndpointSlice",
        );
        let zero = json!({"metadata": {}, "addressType": "", "endpoints": null, "ports": null});
        assert_eq!(slice.map(|schema| zero_object(&schema)), Some(zero));
    }

    proptest! {
        #[test]
        fn defaulting_is_idempotent(spec in json_value()) {
            let mut once = json!({"spec": spec});
            apply(&mut once, &schema());
            let mut twice = once.clone();
            apply(&mut twice, &schema());
            prop_assert_eq!(once, twice);
        }
    }
}
