//! Warnings for CRDs and custom resources.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{entries, items, text, texts};
use engenho_apimachinery::quote::go_quoted;
use engenho_features::{Features, KubernetesVersion};
use engenho_validation::names::qualified;
use serde_json::Value;

/// Maximum depth to which schemas are traversed. The API cannot decode deeper ones.
const DEPTH_MAX: usize = 400;
/// String formats that Kubernetes 1.34 recognises. A format counts from the release after the one that added it, so
/// that servers of both releases can run together.
const FORMATS: [&str; 24] = [
    "bsonobjectid",
    "byte",
    "cidr",
    "creditcard",
    "date",
    "datetime",
    "duration",
    "email",
    "hexcolor",
    "hostname",
    "ipv4",
    "ipv6",
    "isbn",
    "isbn10",
    "isbn13",
    "mac",
    "password",
    "rgbcolor",
    "ssn",
    "uri",
    "uuid",
    "uuid3",
    "uuid4",
    "uuid5",
];
/// Built-in finalizers, which need no domain.
const FINALIZERS: [&str; 3] = ["orphan", "foregroundDeletion", "kubernetes"];

/// Returns the warnings for a CRD on create.
pub(crate) fn create_definition(definition: &Value, features: Features) -> Vec<String> {
    update_definition(definition, &Value::Null, features)
}

/// Returns the warnings for a CRD update. Formats that the old CRD already used are not reported.
pub(crate) fn update_definition(new: &Value, old: &Value, features: Features) -> Vec<String> {
    let known: BTreeSet<&str> = unrecognized(old, features.version()).into_iter().collect();
    unrecognized(new, features.version())
        .into_iter()
        .filter(|format| !known.contains(format))
        .map(|format| format!("unrecognized format {}", go_quoted(format)))
        .collect()
}

fn unrecognized(definition: &Value, kubernetes: KubernetesVersion) -> Vec<&str> {
    let mut formats = Vec::new();
    for version in items(&definition["spec"]["versions"]) {
        schema(&version["schema"]["openAPIV3Schema"], kubernetes, 0, &mut formats);
    }
    formats
}

/// Returns whether a format fits a type. Kubernetes 1.34 checks only strings.
fn is_recognized(format: &str, kind: &str, kubernetes: KubernetesVersion) -> bool {
    let normal = format.replace('-', "");
    let is_listed = FORMATS.contains(&normal.as_str());
    if kubernetes < KubernetesVersion::V1_36 {
        return is_listed || kind != "string";
    }
    match kind {
        "" | "string" => is_listed || matches!(normal.as_str(), "k8sshortname" | "k8slongname"),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    }
}

fn schema<'a>(value: &'a Value, kubernetes: KubernetesVersion, depth: usize, formats: &mut Vec<&'a str>) {
    if !value.is_object() || depth > DEPTH_MAX {
        return;
    }
    let format = text(&value["format"]);
    if !format.is_empty() && !is_recognized(format, text(&value["type"]), kubernetes) {
        formats.push(format);
    }
    let mut below = |inner: &'a Value| schema(inner, kubernetes, depth + 1, formats);
    below(&value["items"]);
    for list in ["items", "allOf", "anyOf", "oneOf"] {
        items(&value[list]).iter().for_each(&mut below);
    }
    below(&value["not"]);
    let mut each = |map: &str| entries(&value[map]).into_iter().for_each(|(_, inner)| below(inner));
    each("properties");
    each("patternProperties");
    each("definitions");
    each("dependencies");
    below(&value["additionalProperties"]);
    below(&value["additionalItems"]);
}

/// Returns the warnings for newly added finalizers of a custom resource that are not domain-qualified.
pub(crate) fn resource(new: &Value, old: &Value) -> Vec<String> {
    let before: BTreeSet<&str> = texts(&old["metadata"]["finalizers"]).collect();
    let added: BTreeSet<&str> = texts(&new["metadata"]["finalizers"]).collect();
    let mut warnings = Vec::new();
    for finalizer in added.difference(&before) {
        let at = format!("metadata.finalizers: {}", go_quoted(finalizer));
        warnings.extend(qualified(finalizer).into_iter().map(|wrong| format!("{at}: {wrong}")));
        if finalizer.contains('/') || FINALIZERS.contains(finalizer) {
            continue;
        }
        let path = if finalizer.contains('.') {
            " including a path (/)"
        } else {
            ""
        };
        warnings.push(format!(
            "{at}: prefer a domain-qualified finalizer name{path} to avoid accidental conflicts with other finalizer writers"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn definition(properties: Value) -> Value {
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": {"type": "object", "properties": properties}}}});
        json!({"spec": {"versions": [{"name": "v1", "schema": schema}]}})
    }

    #[test]
    fn new_unrecognized_format_is_warned_about() {
        let plain = definition(json!({
            "a": {"type": "string", "format": "date-time"}, "b": {"type": "integer", "format": "int32"},
            "c": {"type": "string", "format": "ipv4"}, "d": {"format": "anything"}, "e": {"type": "string"},
        }));
        assert!(create_definition(&plain, Features::V1_34).is_empty());
        let odd = definition(json!({
            "a": {"type": "array", "items": {"type": "string", "format": "ip"}},
            "b": {"type": "string", "format": "k8s-short-name"},
        }));
        assert_eq!(
            create_definition(&odd, Features::V1_34),
            ["unrecognized format \"ip\"", "unrecognized format \"k8s-short-name\""]
        );
        assert!(update_definition(&odd, &odd, Features::V1_34).is_empty());
        assert_eq!(update_definition(&odd, &plain, Features::V1_34).len(), 2);
    }

    #[test]
    fn format_must_fit_its_type_from_1_36() {
        for (kind, format, expected) in [
            ("string", "k8s-short-name", [1, 0]),
            ("integer", "int32", [0, 0]),
            ("integer", "uint32", [0, 1]),
            ("number", "double", [0, 0]),
            ("array", "date", [0, 1]),
            ("", "anything", [0, 1]),
        ] {
            let object = definition(json!({"a": {"type": kind, "format": format}}));
            let counts = [KubernetesVersion::V1_34, KubernetesVersion::V1_36]
                .map(|version| create_definition(&object, Features::for_version(version)).len());
            assert_eq!(counts, expected, "{kind} {format}");
        }
    }

    #[test]
    fn new_unqualified_finalizer_is_warned_about() {
        let object = |finalizers: Value| json!({"metadata": {"finalizers": finalizers}});
        let none = Value::Null;
        assert!(resource(&object(json!(["example.com/clean", "orphan", "kubernetes"])), &none).is_empty());
        assert_eq!(
            resource(&object(json!(["b.example.com", "a", "c"])), &object(json!(["c"]))),
            [
                "metadata.finalizers: \"a\": prefer a domain-qualified finalizer name to avoid accidental conflicts with other finalizer writers",
                "metadata.finalizers: \"b.example.com\": prefer a domain-qualified finalizer name including a path (/) to avoid accidental conflicts with other finalizer writers",
            ]
        );
    }
}
