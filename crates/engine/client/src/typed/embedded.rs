//! Serde adapter for a field that holds an object: `#[serde(with = "crate::typed::embedded")]`.
//!
//! It uses the kind's codec, which a derived impl would compile again. Nothing is repaired or dropped.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::typed::Kind;

/// Encodes the object. The serializer must be serde_json's.
///
/// # Errors
/// The serializer fails.
pub fn serialize<T: Kind, S: Serializer>(object: &T, serializer: S) -> Result<S::Ok, S::Error> {
    let json = object.to_json().and_then(RawValue::from_string);
    json.map_err(ser::Error::custom)?.serialize(serializer)
}

/// Decodes the object.
///
/// # Errors
/// The value is not an object of that kind.
pub fn deserialize<'de, T: Kind, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    // A `RawValue` cannot be read within a flattened struct.
    let json = Value::deserialize(deserializer)?.to_string();
    T::from_exact_json(json.as_bytes()).map_err(de::Error::custom)
}
