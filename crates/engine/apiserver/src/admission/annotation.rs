//! Values of the audit annotations of admission.

use engenho_patch::encode::{close, member};
use serde_json::Value;

/// Encodes a JSON object with its fields in the given order. Annotations are strings, so log queries match their text.
pub(super) fn encode(fields: &[(&str, Value)]) -> String {
    let mut out = vec![b'{'];
    for (name, value) in fields {
        member(&mut out, name, value);
    }
    close(&mut out, b'}');
    String::from_utf8_lossy(&out).into_owned()
}
