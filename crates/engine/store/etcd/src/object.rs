//! Storage encoding of the Kubernetes objects that etcd clients put under `/registry/`.
//!
//! Upstream's API server takes an object's resourceVersion from its key's revision on each read. Ours serves the stored
//! bytes, so the store has to insert the revision when the write commits.

use bytes::Bytes;
use serde_json::{Map, Value};

/// Returns an object as one line of JSON that begins with `kind`, `apiVersion` and `metadata`, and the offset of its
/// empty resourceVersion. Returns `None` for any other value, such as an encrypted one.
pub(crate) fn encode(value: &[u8]) -> Option<(Bytes, u32)> {
    let mut object: Map<String, Value> = serde_json::from_slice(value).ok()?;
    let kind = object.remove("kind").filter(Value::is_string)?;
    let api_version = object.remove("apiVersion").filter(Value::is_string)?;
    let Value::Object(mut metadata) = object.remove("metadata")? else {
        return None;
    };
    metadata.remove("resourceVersion");
    let mut json = format!(r#"{{"kind":{kind},"apiVersion":{api_version},"metadata":{{"resourceVersion":""#);
    let offset = u32::try_from(json.len()).ok()?;
    json.push('"');
    for fields in [metadata, object] {
        json.extend(
            fields
                .into_iter()
                .map(|(name, value)| format!(",{}:{value}", Value::String(name))),
        );
        json.push('}');
    }
    Some((json.into(), offset))
}
