//! Defaulting of custom resources from their structural schema.

use serde_json::{Value, json};

use super::{Additional, Schema, metadata, prune};

/// Applies defaults to missing fields, and to nulls that are not nullable.
pub fn apply(value: &mut Value, schema: &Schema) {
    match value {
        Value::Object(map) => {
            for (name, property) in &schema.properties {
                let Some(default) = &property.default else { continue };
                let missing = match map.get(name) {
                    None => true,
                    Some(have) => have.is_null() && !property.nullable,
                };
                if missing {
                    map.insert(name.clone(), default.clone());
                }
            }
            for (name, inner) in map.iter_mut() {
                if let Some(property) = schema.properties.get(name) {
                    apply(inner, property);
                } else if let Additional::Schema(values) = &schema.additional {
                    item(inner, values);
                }
            }
        }
        Value::Array(items) => {
            if let Some(schema) = &schema.items {
                items.iter_mut().for_each(|inner| item(inner, schema));
            }
        }
        _ => {}
    }
}

fn item(value: &mut Value, schema: &Schema) {
    if value.is_null()
        && !schema.nullable
        && let Some(default) = &schema.default
    {
        *value = default.clone();
    }
    apply(value, schema);
}

/// Prunes unknown fields from the schema's default values.
pub(super) fn prune_defaults(schema: &mut Schema) {
    if let Some(mut default) = schema.default.take() {
        prune::prune_value(&mut default, schema);
        // Lenient decoding drops malformed fields and cannot fail.
        let _ = metadata::coerce(&mut default, schema, true);
        schema.default = Some(default);
    }
    for (name, property) in &mut schema.properties {
        if schema.embedded && name == "metadata" {
            prune_metadata_defaults(property);
        } else {
            prune_defaults(property);
        }
    }
    if let Some(items) = &mut schema.items {
        prune_defaults(items);
    }
    if let Additional::Schema(values) = &mut schema.additional {
        prune_defaults(values);
    }
}

/// Prunes the defaults of an embedded resource's `metadata` by the fields of ObjectMeta, which need not be declared.
fn prune_metadata_defaults(schema: &mut Schema) {
    let decoded = |mut value: Value| metadata::decode(&mut value, "", true).ok().map(|_| value);
    schema.default = schema.default.take().and_then(decoded);
    for (name, property) in &mut schema.properties {
        let whole = property
            .default
            .take()
            .and_then(|default| decoded(json!({name.as_str(): default})));
        property.default = whole.and_then(|whole| whole.get(name).cloned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_features::KubernetesVersion;

    #[test]
    fn defaults_of_embedded_metadata_keep_the_fields_of_object_meta() {
        let meta = json!({"labels": {"a": "b"}, "unknown": "x"});
        let fields = json!({"labels": {"type": "object", "default": {"a": "b"}}, "unknown": {"default": "x"}});
        for (default, metadata) in [
            (json!({"metadata": meta}), json!({"type": "object"})),
            (json!({}), json!({"type": "object", "default": meta})),
            (
                json!({}),
                json!({"type": "object", "default": {}, "properties": fields}),
            ),
        ] {
            let schema = Schema::compile(
                &json!({"type": "object", "properties": {"pod": {
                    "type": "object", "x-kubernetes-embedded-resource": true,
                    "default": default, "properties": {"metadata": metadata},
                }}}),
                KubernetesVersion::V1_34,
            );
            let mut object = json!({});
            apply(&mut object, &schema);
            assert_eq!(object["pod"]["metadata"], json!({"labels": {"a": "b"}}));
        }
    }

    #[test]
    fn defaults_apply_to_missing_and_null_fields() {
        let schema = Schema::compile(
            &json!({"type": "object", "properties": {
                "spec": {"type": "object", "properties": {
                    "size": {"type": "integer", "default": 3},
                    "z": {"type": "string", "nullable": true, "default": "d"},
                    "deep": {"type": "object", "default": {"a": 1, "unknown": 2},
                        "properties": {"a": {"type": "integer"}, "b": {"type": "integer", "default": 2}}},
                    "list": {"type": "array", "items": {"type": "string", "default": "i"}},
                    "map": {"type": "object", "additionalProperties": {"type": "integer", "default": 5}},
                }},
            }}),
            KubernetesVersion::V1_34,
        );
        let mut object = json!({"spec": {"z": null, "list": [null, "x"], "map": {"k": null}}});
        apply(&mut object, &schema);
        assert_eq!(
            object["spec"],
            json!({"size": 3, "z": null, "deep": {"a": 1, "b": 2}, "list": ["i", "x"], "map": {"k": 5}})
        );
        let mut object = json!({});
        apply(&mut object, &schema);
        assert_eq!(object, json!({}));
        let mut object = json!({"spec": {"size": null, "z": "v", "deep": {}}});
        apply(&mut object, &schema);
        assert_eq!(object["spec"], json!({"size": 3, "z": "v", "deep": {"b": 2}}));
    }
}
