//! ObjectMeta coercion: decodes the metadata of custom resources and embedded resources as Go's typed decoder does.

use std::sync::LazyLock;

use engenho_catalog::Catalog;
use engenho_features::KubernetesVersion;
use engenho_patch::{IndexedSchema, prune, round_trip, typecheck};
use engenho_validation::Path;
use serde_json::{Map, Value};

use super::{Additional, Schema};
use crate::go;

/// Returns the built-in ObjectMeta schema. A test of the catalog checks that all Kubernetes versions have the same.
fn object_meta() -> Option<IndexedSchema<'static>> {
    static SCHEMA: LazyLock<Option<IndexedSchema<'static>>> = LazyLock::new(|| {
        let pod = Catalog::for_version(KubernetesVersion::DEFAULT).schema("", "v1", "Pod")?;
        pod.property("metadata").map(IndexedSchema::builtin)
    });
    *SCHEMA
}

/// Decodes metadata, pruning unknown fields and returning their paths under `prefix`. Malformed fields fail with the
/// message of Go's decoder, or are dropped if `lenient`.
pub(crate) fn decode(metadata: &mut Value, prefix: &str, lenient: bool) -> Result<Vec<String>, String> {
    let Some(schema) = object_meta() else {
        return Ok(Vec::new());
    };
    if metadata.is_object() && typecheck::check_declared(metadata, &schema) == Ok(true) {
        round_trip::decoded(metadata, &schema);
        return Ok(Vec::new());
    }
    let map = match metadata {
        Value::Object(map) => map,
        Value::Null => {
            *metadata = Value::Object(Map::new());
            return Ok(Vec::new());
        }
        other if lenient => {
            *other = Value::Object(Map::new());
            return Ok(Vec::new());
        }
        other => {
            return Err(format!(
                "json: cannot unmarshal {} into Go value of type v1.ObjectMeta",
                engenho_patch::meta::json_type(other)
            ));
        }
    };
    if lenient {
        map.retain(|name, value| fault(name, value, &schema).is_none());
    } else if let Some(fault) = map.iter().find_map(|(name, value)| fault(name, value, &schema)) {
        return Err(fault);
    }
    let found = prune::prune(metadata, &schema);
    let quoted = |text: &str| {
        let path = text.strip_prefix("unknown field \"")?.strip_suffix('"')?;
        Some(format!("{prefix}.{path}"))
    };
    let unknown = found.iter().filter_map(|text| quoted(text)).collect();
    round_trip::decoded(metadata, &schema);
    Ok(unknown)
}

/// Returns the decoding error of one metadata field, if it is malformed.
fn fault(name: &str, value: &Value, schema: &IndexedSchema<'static>) -> Option<String> {
    let field = Value::Object(Map::from_iter([
        // Supplies the struct name for the error message.
        ("kind".to_owned(), "ObjectMeta".into()),
        (name.to_owned(), value.clone()),
    ]));
    match name {
        "kind" => None,
        _ => typecheck::check(&field, schema).err().map(|fault| fault.to_string()),
    }
}

/// Decodes `apiVersion`, `kind` and `metadata` of embedded resources. Returns the sorted paths of unknown fields.
pub(crate) fn coerce(value: &mut Value, schema: &Schema, lenient: bool) -> Result<Vec<String>, String> {
    let mut unknown = Vec::new();
    walk(value, schema, &Path::Root, lenient, &mut unknown)?;
    unknown.sort();
    Ok(unknown)
}

fn walk(
    value: &mut Value,
    schema: &Schema,
    path: &Path<'_>,
    lenient: bool,
    unknown: &mut Vec<String>,
) -> Result<(), String> {
    match value {
        Value::Object(map) => {
            if schema.embedded {
                for name in ["apiVersion", "kind"] {
                    match map.get(name) {
                        None | Some(Value::String(_)) => {}
                        Some(_) if lenient => drop(map.remove(name)),
                        Some(other) => {
                            let at = String::from(path.child(name));
                            let fault = go::invalid(&at, other, "must be a string");
                            return Err(format!("{at}: {}", fault.message));
                        }
                    }
                }
                if let Some(metadata) = map.get_mut("metadata") {
                    let at = String::from(path.child("metadata"));
                    let shown = metadata.clone();
                    match decode(metadata, &at, lenient) {
                        Ok(found) => unknown.extend(found),
                        Err(fault) => {
                            let fault = go::invalid(&at, &shown, &fault);
                            return Err(format!("{at}: {}", fault.message));
                        }
                    }
                }
            }
            for (name, inner) in map.iter_mut() {
                if let Some(property) = schema.properties.get(name) {
                    walk(inner, property, &path.child(name), lenient, unknown)?;
                } else if let Additional::Schema(values) = &schema.additional {
                    walk(inner, values, &path.key(name), lenient, unknown)?;
                }
            }
        }
        Value::Array(items) => {
            if let Some(schema) = &schema.items {
                for (index, item) in items.iter_mut().enumerate() {
                    walk(item, schema, &path.index(index), lenient, unknown)?;
                }
            }
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn metadata_is_coerced_to_object_meta() {
        let mut metadata =
            json!({"name": "x", "labels": {"a": "b"}, "foo": 1, "annotations": {}, "creationTimestamp": null});
        assert_eq!(
            decode(&mut metadata, "metadata", false),
            Ok(vec!["metadata.foo".to_owned()])
        );
        assert_eq!(metadata, json!({"name": "x", "labels": {"a": "b"}}));
        let mut metadata = json!({"name": "x", "labels": {"a": 1}});
        let fault = decode(&mut metadata.clone(), "metadata", false).unwrap_err();
        assert_eq!(
            fault,
            "json: cannot unmarshal number into Go struct field ObjectMeta.labels of type string"
        );
        assert_eq!(decode(&mut metadata, "metadata", true), Ok(Vec::new()));
        assert_eq!(metadata, json!({"name": "x"}));
    }

    #[test]
    fn embedded_resource_metadata_is_coerced() {
        let schema = Schema::compile(
            &json!({"type": "object", "properties": {
                "e": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true},
            }}),
            KubernetesVersion::V1_34,
        );
        let mut object = json!({"e": {"apiVersion": "v1", "kind": "P", "metadata": {"name": "n", "zz": 1}, "x": 1}});
        assert_eq!(
            coerce(&mut object, &schema, false),
            Ok(vec!["e.metadata.zz".to_owned()])
        );
        assert_eq!(object["e"]["metadata"], json!({"name": "n"}));
        let mut object = json!({"e": {"apiVersion": 1}});
        assert_eq!(
            coerce(&mut object, &schema, false),
            Err("e.apiVersion: Invalid value: 1: must be a string".to_owned())
        );
    }
}
