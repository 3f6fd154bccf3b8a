//! Reading of parts of an encoded object, without decoding the rest.

use std::borrow::Cow;

use engenho_apimachinery::json_cursor::locate;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::Error;

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// Decodes only the metadata of an object of any kind, without its `managedFields`.
///
/// # Errors
/// Fails if the bytes are not a JSON object with `metadata`.
pub fn metadata(json: &[u8]) -> serde_json::Result<ObjectMeta> {
    decode_metadata(&with_null_at(metadata_text(json)?, &["managedFields"]))
}

/// Like [`metadata`], but keeps `managedFields`.
///
/// # Errors
/// Fails if the bytes are not a JSON object with `metadata`.
pub fn metadata_with_managed_fields(json: &[u8]) -> serde_json::Result<ObjectMeta> {
    decode_metadata(metadata_text(json)?)
}

fn metadata_text(json: &[u8]) -> serde_json::Result<&[u8]> {
    let text = locate(json, &["metadata"]).map(|range| &json[range]);
    text.ok_or_else(|| Error::missing_field("metadata"))
}

fn decode_metadata(json: &[u8]) -> serde_json::Result<ObjectMeta> {
    serde_json::from_slice(&crate::typed::readable(
        json,
        crate::typed::struct_schemas().get(OBJECT_META),
    ))
}

/// Returns an encoded object with null for its `managedFields`.
pub fn without_managed_fields(json: &[u8]) -> Cow<'_, [u8]> {
    with_null_at(json, &["metadata", "managedFields"])
}

fn with_null_at<'a>(json: &'a [u8], path: &[&str]) -> Cow<'a, [u8]> {
    match locate(json, path).filter(|value| json[value.clone()] != *b"null") {
        Some(value) => [&json[..value.start], b"null", &json[value.end..]].concat().into(),
        None => json.into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn values_are_located_in_compact_and_indented_json() {
        let object = json!({"a": {"b": "\"b\":}"}, "n": 1, "z": {"a": [{"b": 0}], "b": 7, "c": null}});
        for text in [format!("{object}"), format!("{object:#}")] {
            let at = |path: &[&str]| locate(text.as_bytes(), path).map(|range| &text[range]);
            assert_eq!(at(&["z", "b"]), Some("7"));
            assert_eq!(at(&["z", "c"]), Some("null"));
            assert_eq!(at(&["b"]), None);
            assert_eq!(at(&["n", "b"]), None);
            for end in 0..text.len() {
                assert!(locate(&text.as_bytes()[..end], &["z", "c"]).is_none_or(|range| range.end <= end));
            }
        }
    }

    #[test]
    fn metadata_is_repaired_and_has_no_managed_fields() {
        let object = json!({"metadata": {"name": "a", "labels": 1, "managedFields": [{"manager": "m"}]}, "spec": 1});
        let json = object.to_string().into_bytes();
        let expected = ObjectMeta {
            name: Some("a".into()),
            ..ObjectMeta::default()
        };
        assert_eq!(metadata(&json).unwrap(), expected);
        assert!(metadata(b"{}").is_err());
        let rest: Value = serde_json::from_slice(&without_managed_fields(&json)).unwrap();
        assert_eq!(
            rest["metadata"],
            json!({"name": "a", "labels": 1, "managedFields": null})
        );
    }
}
