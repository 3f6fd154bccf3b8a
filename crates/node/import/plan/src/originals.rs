//! Changes to immutable fields. The API server accepts the recorded originals, so that the user's files still apply.

use engenho_apimachinery::json::{at, items, same};
use serde_json::Value;

use crate::object::{annotation, put, remove};

/// The annotation with a JSON map from a field's dotted path to the list of its earlier values.
pub const ORIGINALS: &str = "engenho.io/import-originals";

/// Sets an immutable field, or removes it for null, and records its value so far. Returns whether that differed.
pub fn rewrite_immutable(object: &mut Value, field: &str, value: Value) -> bool {
    let old = at(object, field).clone();
    if same(&old, &value) {
        return false;
    }
    let mut originals = Value::Object(serde_json::from_str(annotation(object, ORIGINALS)).unwrap_or_default());
    let mut earlier = items(&originals[field]).to_vec();
    if !earlier.contains(&old) {
        earlier.push(old);
    }
    originals[field] = earlier.into();
    put(object, "metadata.annotations", ORIGINALS, originals.to_string().into());
    let (parent, name) = field.rsplit_once('.').unwrap_or(("", field));
    match value {
        Value::Null => remove(object, parent, name),
        value => put(object, parent, name, value),
    }
}
