//! Objects as JSON values: metadata accessors, and the encoding in which objects are stored and served.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use engenho_apimachinery::json::fields;
use engenho_patch::encode::{close, member};
use serde_json::Value;

use super::projection::locate;

/// Fields of `metadata` that are encoded before `resourceVersion`, in order.
const BEFORE_REVISION: [&str; 4] = ["name", "generateName", "namespace", "uid"];
const AFTER_REVISION: [&str; 9] = [
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "labels",
    "annotations",
    "ownerReferences",
    "finalizers",
    MANAGED,
];
const MANAGED: &str = "managedFields";

pub use engenho_patch::meta::{
    annotation, annotations, creation_timestamp, finalizers, generate_name, generation, label, labels, metadata_mut,
    name, namespace, owner_references, resource_version, uid,
};

/// Returns a string field of `metadata`, or an empty string.
pub fn meta<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

/// Returns whether `metadata.deletionTimestamp` is set.
pub fn is_terminating(object: &Value) -> bool {
    !meta(object, "deletionTimestamp").is_empty()
}

/// Sets a field of `metadata`.
pub fn set_meta(object: &mut Value, field: &str, value: impl Into<Value>) {
    if let Some(meta) = metadata_mut(object) {
        meta.insert(field.into(), value.into());
    }
}

/// Removes a field of `metadata`.
pub fn remove_meta(object: &mut Value, field: &str) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.remove(field)
}

/// An object encoded for storage. The store inserts the resourceVersion at `splice` when the write commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encoded {
    /// JSON with an empty `metadata.resourceVersion`.
    pub bytes: Bytes,
    /// Byte offset of the resourceVersion's value.
    pub splice: u32,
}

impl Encoded {
    /// Returns the JSON with `revision` as its resourceVersion.
    pub fn at(&self, revision: u64) -> Bytes {
        splice(&self.bytes, self.splice, revision)
    }
}

/// Inserts the digits of `revision` at `offset`.
pub fn splice(bytes: &[u8], offset: u32, revision: u64) -> Bytes {
    let (head, tail) = bytes.split_at((offset as usize).min(bytes.len()));
    let digits = revision.to_string();
    let mut out = Vec::with_capacity(bytes.len() + digits.len());
    out.extend_from_slice(head);
    out.extend_from_slice(digits.as_bytes());
    out.extend_from_slice(tail);
    out.into()
}

/// Replaces `metadata.managedFields` with `null`. Managed fields are about half of an object's bytes and more than half
/// of its decoding time.
pub fn without_managed_fields(json: &[u8]) -> Cow<'_, [u8]> {
    match locate(json, &["metadata", "managedFields"]) {
        Some(managed) => [&json[..managed.start], b"null", &json[managed.end..]].concat().into(),
        None => json.into(),
    }
}

/// Returns the position of the value of `metadata` in an encoded object.
pub fn metadata_range(json: &[u8]) -> serde_json::Result<Range<usize>> {
    locate(json, &["metadata"]).ok_or_else(|| serde::de::Error::missing_field("metadata"))
}

/// Replaces the resourceVersion `from` of a stored object. Returns `None` if [`encode`] did not write the object.
pub fn with_revision(json: &[u8], from: u64, to: u64) -> Option<Bytes> {
    const NAME: &[u8] = br#""resourceVersion":""#;
    let (head, rest) = json.split_at(memchr::memmem::find(json, NAME)? + NAME.len());
    let tail = rest.strip_prefix(from.to_string().as_bytes())?;
    let is_in_metadata = memchr::memchr_iter(b'{', head).count() == 2 && head.starts_with(br#"{"kind":"#);
    (is_in_metadata && tail.starts_with(b"\"")).then(|| [head, to.to_string().as_bytes(), tail].concat().into())
}

/// Returns the length of `{"kind":K,"apiVersion":V,` at the start of a stored object. List items omit this prefix.
pub fn type_prefix_len(kind: &str, api_version: &str) -> usize {
    r#"{"kind":"","apiVersion":"","#.len() + kind.len() + api_version.len()
}

/// Encodes an object for storage: `kind` and `apiVersion`, then `metadata` with an empty resourceVersion, then the
/// other fields. `kind` and `api_version` must not need JSON escaping.
pub fn encode(object: &Value, kind: &str, api_version: &str) -> Encoded {
    encode_with(object, &[], kind, api_version)
}

/// Like [`encode`]. Unless `managed` is empty, it is the JSON of `metadata.managedFields`.
pub fn encode_with(object: &Value, managed: &[u8], kind: &str, api_version: &str) -> Encoded {
    // An object with many managed fields is about three times as large as they are.
    let mut out = Vec::with_capacity(512 + 3 * managed.len());
    for part in [
        r#"{"kind":""#,
        kind,
        r#"","apiVersion":""#,
        api_version,
        r#"","metadata":{"#,
    ] {
        out.extend_from_slice(part.as_bytes());
    }
    let (mut before, mut after, mut rest) = ([None; BEFORE_REVISION.len()], [None; AFTER_REVISION.len()], Vec::new());
    for field @ (name, _) in fields(&object["metadata"]) {
        if let Some(at) = BEFORE_REVISION.iter().position(|known| known == name) {
            before[at] = Some(field);
        } else if let Some(at) = AFTER_REVISION.iter().position(|known| known == name) {
            after[at] = Some(field).filter(|_| managed.is_empty() || name != MANAGED);
        } else if name != "resourceVersion" {
            rest.push(field);
        }
    }
    members(&mut out, before.into_iter().flatten());
    out.extend_from_slice(br#""resourceVersion":""#);
    let offset = out.len();
    out.extend_from_slice(b"\",");
    members(&mut out, after.into_iter().flatten());
    managed_member(&mut out, managed);
    members(&mut out, rest);
    close(&mut out, b'}');
    out.push(b',');
    members(
        &mut out,
        fields(object).filter(|(name, _)| !matches!(name.as_str(), "kind" | "apiVersion" | "metadata")),
    );
    close(&mut out, b'}');
    Encoded {
        bytes: out.into(),
        splice: u32::try_from(offset).unwrap_or(u32::MAX),
    }
}

/// Encodes an object with sorted fields, as serde_json would if `managed` were its `metadata.managedFields`.
pub fn encode_sorted(object: &Value, managed: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(512 + 3 * managed.len());
    out.push(b'{');
    for (name, value) in fields(object) {
        if name != "metadata" || managed.is_empty() {
            member(&mut out, name, value);
            continue;
        }
        out.extend_from_slice(br#""metadata":{"#);
        members(&mut out, fields(value).take_while(|(name, _)| name.as_str() < MANAGED));
        managed_member(&mut out, managed);
        members(&mut out, fields(value).skip_while(|(name, _)| name.as_str() <= MANAGED));
        close(&mut out, b'}');
        out.push(b',');
    }
    close(&mut out, b'}');
    out
}

fn members<'a>(out: &mut Vec<u8>, all: impl IntoIterator<Item = (&'a String, &'a Value)>) {
    all.into_iter().for_each(|(name, value)| member(out, name, value));
}

fn managed_member(out: &mut Vec<u8>, managed: &[u8]) {
    if !managed.is_empty() {
        out.extend_from_slice(br#""managedFields":"#);
        out.extend_from_slice(managed);
        out.push(b',');
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_top_level_managed_fields_are_removed() {
        let own = br#"{"metadata":{"managedFields": [{"a":"]"}],"name":"n"}}"#;
        assert_eq!(
            &*without_managed_fields(own),
            br#"{"metadata":{"managedFields": null,"name":"n"}}"#
        );
        let inner = br#"{"metadata":{},"spec":{"metadata":{"managedFields":[]}}}"#;
        assert_eq!(&*without_managed_fields(inner), inner);
    }

    #[test]
    fn revision_is_spliced_into_resource_version() {
        let object = json!({"kind": "ConfigMap", "apiVersion": "v1", "data": {"a": "\"\u{1F600}"},
            "metadata": {"name": "c", "resourceVersion": "7", "labels": {"x": "y"}, "selfLink": "z"}});
        let encoded = encode(&object, "ConfigMap", "v1");
        let back: Value = serde_json::from_slice(&encoded.at(1234)).expect("JSON");
        let mut want = object;
        set_meta(&mut want, "resourceVersion", "1234");
        assert_eq!(back, want);
        let prefix = type_prefix_len("ConfigMap", "v1");
        assert!(
            encoded.bytes[..prefix].ends_with(b"\"v1\","),
            "{:?}",
            &encoded.bytes[..prefix]
        );
    }

    proptest! {
        #[test]
        fn encoding_round_trips(name in "\\PC{0,9}", key in "\\PC{1,9}", text in "\\PC{0,20}", revision in any::<u64>()) {
            let mut object = json!({"kind": "K", "apiVersion": "g/v1", "metadata": {"name": name, "annotations": {(key): text}}});
            let back: Value = serde_json::from_slice(&encode(&object, "K", "g/v1").at(revision)).expect("JSON");
            set_meta(&mut object, "resourceVersion", revision.to_string());
            prop_assert_eq!(back, object);
        }
    }
}
