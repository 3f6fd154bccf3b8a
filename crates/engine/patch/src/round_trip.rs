//! Emulation of a round trip through the Go structs of built-in kinds: zero values of `omitempty` fields are dropped,
//! and other fields are always present.
//!
//! [`decoded`] applies to request bodies, [`encoded`] to responses, and [`stored`] erases the differences that
//! upstream's storage encoding cannot represent. All three are idempotent.

use engenho_catalog::schema::Zero;
use serde_json::Value;

use crate::defaults::{fill, fill_structure, has_parts};
use crate::prune::prune;
use crate::scalar::Codec;
use crate::schema::{Additional, SchemaNode, SchemaType};

/// Lists, as (definition, field), for which validation distinguishes empty from absent.
const EMPTY_MATTERS: [(&str, &str); 1] = [("io.k8s.api.autoscaling.v2.HPAScalingRules", "policies")];

/// Removes the values that a Go struct cannot distinguish from absent: nulls, and zero values of `omitempty` fields.
/// Nulls in maps and lists become zero values, and [scalars](crate::scalar) get their canonical form. Free-form JSON is
/// unchanged.
pub fn decoded<S: SchemaNode>(value: &mut Value, schema: &S) {
    if let Some(codec) = schema.codec() {
        return codec.normalize(value);
    }
    match value {
        Value::Object(object) if schema.has_properties() => {
            retain(object, |name, value| {
                let Some(property) = schema.property(name) else {
                    return true;
                };
                if is_schema_or_other(&property) {
                    decode_nested_schema(value, schema, name == "items");
                } else if has_parts(value) || property.codec().is_some() {
                    decoded(value, &property);
                }
                match value {
                    Value::Null => false,
                    value => property.zero() != Zero::Omitted || !is_zero(value) || empty_matters(schema, name),
                }
            });
        }
        Value::Object(object) => {
            if let Additional::Schema(values) = schema.additional_properties() {
                object.values_mut().for_each(|value| decode_element(value, &values));
            }
        }
        Value::Array(list) => {
            if let Some(items) = schema.items() {
                list.iter_mut().for_each(|value| decode_element(value, &items));
            }
        }
        _ => {}
    }
}

/// Like `Map::retain`, for a map from which usually nothing is removed.
fn retain(object: &mut serde_json::Map<String, Value>, mut keep: impl FnMut(&str, &mut Value) -> bool) {
    let mut removed = Vec::new();
    for (name, value) in object.iter_mut() {
        if !keep(name, value) {
            removed.push(name.clone());
        }
    }
    for name in removed {
        object.remove(&name);
    }
}

/// Decodes a value of a map or an item of a list.
fn decode_element<S: SchemaNode>(value: &mut Value, schema: &S) {
    if value.is_null() {
        *value = zero_value(schema);
    }
    decoded(value, schema);
}

/// Decodes `items`, `additionalItems` or `additionalProperties` of a CRD's schema. Upstream reads them with a decoder
/// that is never strict: unknown fields are dropped silently, and so is an `items` that holds no schema.
fn decode_nested_schema<S: SchemaNode>(value: &mut Value, schema: &S, is_items: bool) {
    match value {
        Value::Object(_) => {
            prune(value, schema);
            decoded(value, schema);
        }
        Value::Array(list) if !list.is_empty() => {
            for item in list {
                prune(item, schema);
                decode_element(item, schema);
            }
        }
        _ if is_items => *value = Value::Null,
        _ => {}
    }
}

/// Canonicalises the scalars and null list items of a stored object as [`decoded`] does, and changes nothing else.
/// Earlier releases stored them as sent; without this, an update would appear to change immutable fields.
pub fn normalized<S: SchemaNode>(value: &mut Value, schema: &S) {
    if let Some(codec) = schema.codec() {
        return codec.normalize(value);
    }
    match value {
        Value::Object(object) => {
            let additional = schema.additional_properties();
            retain(object, |name, value| match (schema.property(name), &additional) {
                (Some(property), _) if value.is_null() || (!has_parts(value) && property.codec().is_none()) => true,
                (Some(property), _) => {
                    normalized(value, &property);
                    !value.is_null() || property.zero() == Zero::Null
                }
                (None, Additional::Schema(values)) => {
                    normalized(value, values);
                    true
                }
                (None, _) => true,
            });
        }
        Value::Array(list) => {
            let Some(items) = schema.items() else { return };
            for item in list {
                if item.is_null() {
                    *item = zero_value(&items);
                }
                normalized(item, &items);
            }
        }
        _ => {}
    }
}

/// Adds the fields that Go always encodes: structs, and zero values and nulls of fields without `omitempty`.
pub fn encoded<S: SchemaNode>(value: &mut Value, schema: &S) {
    fill_structure(value, schema);
}

/// Replaces empty lists and maps with null in fields that encode as null when absent, because storage does not
/// distinguish the two.
pub fn stored<S: SchemaNode>(value: &mut Value, schema: &S) {
    match value {
        Value::Object(object) if schema.has_properties() => {
            for (name, value) in object.iter_mut().filter(|(_, value)| has_parts(value)) {
                if let Some(property) = schema.property(name) {
                    if is_stored_as_null(value, &property) {
                        *value = Value::Null;
                    }
                    stored(value, &property);
                }
            }
        }
        Value::Object(object) => {
            if let Additional::Schema(values) = schema.additional_properties() {
                object.values_mut().for_each(|value| stored(value, &values));
            }
        }
        Value::Array(list) => {
            if let Some(items) = schema.items() {
                list.iter_mut().for_each(|value| stored(value, &items));
            }
        }
        _ => {}
    }
}

/// Does the work of [`encoded`] and then that of [`stored`], in one traversal.
pub fn encoded_and_stored<S: SchemaNode>(value: &mut Value, schema: &S) {
    fill(value, schema, true);
}

pub(crate) fn is_stored_as_null<S: SchemaNode>(value: &Value, property: &S) -> bool {
    property.zero() == Zero::Null && is_empty_collection(value, property)
}

/// Returns whether a value is its type's zero value, or an empty list or map.
#[inline]
fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(set) => !set,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

/// Returns whether a value is an empty list or an empty map. An empty struct does not count.
fn is_empty_collection<S: SchemaNode>(value: &Value, schema: &S) -> bool {
    match value {
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty() && matches!(schema.additional_properties(), Additional::Schema(_)),
        _ => false,
    }
}

/// Returns whether a field of a CRD's schema is a `JSONSchemaPropsOrArray` or `JSONSchemaPropsOrBool`. OpenAPI does not
/// describe the content of these unions.
pub(crate) fn is_schema_or_other<S: SchemaNode>(schema: &S) -> bool {
    let suffixes = [".JSONSchemaPropsOrArray", ".JSONSchemaPropsOrBool"];
    let name = schema.definition_name();
    name.is_some_and(|name| suffixes.iter().any(|suffix| name.ends_with(suffix)))
}

fn empty_matters<S: SchemaNode>(schema: &S, field: &str) -> bool {
    EMPTY_MATTERS
        .iter()
        .any(|(definition, name)| *name == field && schema.definition_name().is_some_and(|have| have == *definition))
}

/// Returns the value that a null decodes to as a map value or a list item.
pub fn zero_value<S: SchemaNode>(schema: &S) -> Value {
    match schema.codec() {
        Some(Codec::Quantity) => return "0".into(),
        Some(Codec::Time | Codec::MicroTime) => return Value::Null,
        _ => {}
    }
    match schema.schema_type() {
        SchemaType::String => "".into(),
        SchemaType::Integer | SchemaType::Number | SchemaType::IntOrString => 0.into(),
        SchemaType::Boolean => false.into(),
        SchemaType::Object if schema.has_properties() => Value::Object(serde_json::Map::new()),
        SchemaType::Object | SchemaType::Array | SchemaType::Any => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_catalog::KubernetesVersion;
    use engenho_catalog::{Catalog, Schema};
    use proptest::prelude::*;
    use serde_json::json;

    fn schema(group: &str, version: &str, kind: &str) -> Schema<'static> {
        Catalog::for_version(KubernetesVersion::V1_34)
            .schema(group, version, kind)
            .unwrap()
    }

    fn read(group: &str, version: &str, kind: &str, mut value: Value) -> Value {
        decoded(&mut value, &schema(group, version, kind));
        value
    }

    #[test]
    fn zero_values_of_omitempty_fields_are_dropped() {
        let container = json!({
            "name": "", "image": "", "tty": false, "args": [], "env": [{"name": "E", "value": ""}],
            "ports": [{"containerPort": 0, "hostPort": 0, "name": "", "protocol": ""}],
            "livenessProbe": {"initialDelaySeconds": 0, "httpGet": {"port": 0, "path": ""}},
            "resources": {"limits": {}, "requests": {"cpu": "0"}}, "securityContext": {"privileged": false},
        });
        let pod = json!({
            "metadata": {"name": "", "labels": {}, "annotations": {"a": ""}},
            "spec": {"containers": [container], "automountServiceAccountToken": false, "hostNetwork": false,
                "volumes": [{"name": "v", "emptyDir": {}, "configMap": {"name": "", "optional": false}}]},
        });
        let expected = json!({
            "metadata": {"annotations": {"a": ""}},
            "spec": {
                "containers": [{
                    "name": "", "env": [{"name": "E"}], "ports": [{"containerPort": 0}],
                    "livenessProbe": {"httpGet": {"port": 0}}, "resources": {"requests": {"cpu": "0"}},
                    "securityContext": {"privileged": false},
                }],
                "automountServiceAccountToken": false,
                "volumes": [{"name": "v", "emptyDir": {}, "configMap": {"optional": false}}],
            },
        });
        assert_eq!(read("", "v1", "Pod", pod), expected);
    }

    #[test]
    fn nulls_are_absent_or_zero() {
        let object = json!({"data": {"a": null, "b": "x"}, "binaryData": null, "immutable": null});
        let expected = json!({"data": {"a": "", "b": "x"}});
        assert_eq!(read("", "v1", "ConfigMap", object), expected);
        let revision = json!({"data": {"a": null, "b": {}, "c": ""}, "revision": 0});
        assert_eq!(read("apps", "v1", "ControllerRevision", revision.clone()), revision);
    }

    #[test]
    fn null_items_become_zero_values() {
        let spec = |args: Value, env: Value, groups: Value| json!({"spec": {"containers": [{"args": args, "env": env}], "securityContext": {"supplementalGroups": groups}}});
        let sent = spec(json!(["a", null]), json!([null]), json!([null]));
        assert_eq!(
            read("", "v1", "Pod", sent),
            spec(json!(["a", ""]), json!([{}]), json!([0]))
        );
    }

    #[test]
    fn scalars_are_stored_in_canonical_form() {
        let secret = json!({"data": {"wrapped": "aGVsbG8gd29y\r\nbGQK\n", "bits": "YR==", "list": [104, 105]}});
        let expected = json!({"data": {"wrapped": "aGVsbG8gd29ybGQK", "bits": "YQ==", "list": "aGk="}});
        assert_eq!(read("", "v1", "Secret", secret), expected);

        let metric = |value: Value| json!({"spec": {"metrics": [{"pods": {"target": {"averageValue": value}}}]}});
        let read_metric = |value| read("autoscaling", "v2", "HorizontalPodAutoscaler", metric(value));
        assert_eq!(read_metric(json!(4)), metric(json!("4")));
        assert_eq!(read_metric(json!(0)), metric(json!("0")));
        assert_eq!(read_metric(json!("0.5Gi")), metric(json!("512Mi")));

        let event = json!({"eventTime": "2024-01-01T00:30:00.123456+01:00", "firstTimestamp": "2024-01-02T3:04:05,9-02:30",
            "lastTimestamp": "0001-01-01T00:00:00Z"});
        let expected = json!({"eventTime": "2023-12-31T23:30:00.123456Z", "firstTimestamp": "2024-01-02T05:34:05Z"});
        assert_eq!(read("", "v1", "Event", event), expected);
    }

    #[test]
    fn normalizing_a_stored_object_changes_only_its_scalars() {
        let pod = |size: Value, probed: Value| {
            json!({"spec": {"hostNetwork": false, "volumes": [{"emptyDir": {"sizeLimit": size}}]},
                "status": {"conditions": [{"lastProbeTime": probed, "lastTransitionTime": null}]}})
        };
        let mut old = pod(json!(2000), json!("0001-01-01T00:00:00Z"));
        old["status"]["startTime"] = json!("0001-01-01T00:00:00Z");
        normalized(&mut old, &schema("", "v1", "Pod"));
        assert_eq!(old, pod(json!("2k"), Value::Null));
    }

    #[test]
    fn nested_schemas_lose_unknown_fields() {
        let version = |schema: Value| json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}});
        let sent = json!({"items": {"maximum": 10.0, "x-unknown": 1, "items": true}});
        let read = read("apiextensions.k8s.io", "v1", "CustomResourceDefinition", version(sent));
        assert_eq!(read, version(json!({"items": {"maximum": 10}})));
    }

    #[test]
    fn schemas_of_items_are_read_as_schemas() {
        let nested = json!({"type": "object", "nullable": false, "default": null, "enum": [null], "properties": {}});
        let schema = json!({"type": "array", "items": nested, "additionalProperties": false});
        let version = |schema: Value| json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}});
        let expected =
            json!({"type": "array", "items": {"type": "object", "enum": [null]}, "additionalProperties": false});
        let kind = ("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
        assert_eq!(read(kind.0, kind.1, kind.2, version(schema)), version(expected));
    }

    #[test]
    fn empty_lists_that_are_always_written_stay_until_stored() {
        let schema = schema("rbac.authorization.k8s.io", "v1", "Role");
        let mut role = json!({"rules": []});
        decoded(&mut role, &schema);
        encoded(&mut role, &schema);
        assert_eq!(role, json!({"metadata": {}, "rules": []}));
        stored(&mut role, &schema);
        assert_eq!(role, json!({"metadata": {}, "rules": null}));
    }

    #[test]
    fn empty_hpa_policies_are_kept_for_validation() {
        let spec = |policies: Value| json!({"spec": {"behavior": {"scaleUp": {"policies": policies}}}});
        let kind = ("autoscaling", "v2", "HorizontalPodAutoscaler");
        assert_eq!(read(kind.0, kind.1, kind.2, spec(json!([]))), spec(json!([])));
    }

    #[test]
    fn encoding_adds_fields_without_omitempty() {
        let mut event = json!({"reportingInstance": "i"});
        encoded(&mut event, &schema("", "v1", "Event"));
        let expected = json!({
            "metadata": {}, "involvedObject": {}, "source": {}, "eventTime": null, "firstTimestamp": null,
            "lastTimestamp": null, "reportingComponent": "", "reportingInstance": "i",
        });
        assert_eq!(event, expected);
        let mut pod = json!({"metadata": {}, "spec": {"containers": [{"name": "c"}]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        encoded(&mut pod, &schema("", "v1", "Pod"));
        let condition = json!({"type": "Ready", "status": "True", "lastProbeTime": null, "lastTransitionTime": null});
        assert_eq!(pod["status"]["conditions"], json!([condition]));
        assert_eq!(pod["spec"], json!({"containers": [{"name": "c", "resources": {}}]}));
    }

    fn pod_like() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            (0_i64..2).prop_map(Value::from),
            prop::sample::select(&["", "x"][..]).prop_map(Value::from),
        ];
        const NAMES: [&str; 12] = [
            "metadata",
            "labels",
            "spec",
            "status",
            "conditions",
            "containers",
            "env",
            "name",
            "template",
            "limits",
            "resources",
            "hostNetwork",
        ];
        leaf.prop_recursive(6, 64, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                prop::collection::btree_map(prop::sample::select(&NAMES[..]), inner, 0..6)
                    .prop_map(|map| Value::Object(map.into_iter().map(|(name, of)| (name.to_owned(), of)).collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn one_traversal_equals_encoded_then_stored(mut apart in pod_like()) {
            let (schema, mut together) = (schema("", "v1", "Pod"), apart.clone());
            encoded_and_stored(&mut together, &crate::IndexedSchema::builtin(schema));
            encoded(&mut apart, &schema);
            stored(&mut apart, &schema);
            prop_assert_eq!(together, apart);
        }

        #[test]
        fn every_step_is_idempotent(value in pod_like()) {
            for (group, kind) in [("", "Pod"), ("apps", "Deployment")] {
                let schema = schema(group, "v1", kind);
                for step in [decoded, encoded, stored, normalized] {
                    let mut once = value.clone();
                    step(&mut once, &schema);
                    let mut twice = once.clone();
                    step(&mut twice, &schema);
                    prop_assert_eq!(&once, &twice);
                }
            }
        }
    }
}
