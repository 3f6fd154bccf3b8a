//! Lookup of the objects that tokens are bound to.

pub(crate) use engenho_apimachinery::json::uid;
use engenho_apimachinery::time;
use serde_json::Value;

/// Read access to objects of the core API group.
pub trait Objects {
    /// The error of a failed lookup.
    type Error;

    /// Returns the object if it exists. `namespace` is empty for Nodes.
    fn get(&self, plural: &str, namespace: &str, name: &str) -> Result<Option<Value>, Self::Error>;
}

/// Allowed clock skew in seconds. A token stays valid this long after it expires or its object is deleted.
pub(crate) const LEEWAY_S: i64 = 60;

/// Returns true if an object's deletion began more than [`LEEWAY_S`] ago and only finalizers keep the object.
pub(crate) fn is_long_deleted(object: &Value, now_s: i64) -> bool {
    let deleted_at = object["metadata"]["deletionTimestamp"].as_str();
    deleted_at.is_some_and(|text| time::parse_seconds(text).is_none_or(|at_s| at_s < now_s.saturating_sub(LEEWAY_S)))
}

/// Returns true if an object has a deletion timestamp.
pub(crate) fn is_deleted(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// Returns a decoded value of a Secret's `data`, or `None` if it is missing or not valid base64.
pub fn data(secret: &Value, key: &str) -> Option<Vec<u8>> {
    let text = secret["data"][key].as_str()?;
    data_encoding::BASE64.decode(text.as_bytes()).ok()
}

/// Encodes a value for a Secret's `data`.
pub fn encode(value: &[u8]) -> String {
    data_encoding::BASE64.encode(value)
}

/// Compares two byte strings in a time that does not depend on where they differ.
pub(crate) fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    let difference = a.iter().zip(b).fold(0_u8, |d, (a, b)| d | (a ^ b));
    a.len() == b.len() && std::hint::black_box(difference) == 0
}
