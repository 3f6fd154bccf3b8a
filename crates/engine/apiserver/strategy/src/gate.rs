//! Fields behind feature gates that are off by default in Kubernetes 1.34.

use serde_json::Value;

use crate::json;

/// The fields of one disabled feature, as patterns (see [`crate::json`]).
pub(crate) struct Gate(pub &'static [&'static str]);

impl Gate {
    /// Returns whether an object has any of the feature's fields.
    pub fn is_used_by(&self, object: &Value) -> bool {
        self.0.iter().any(|pattern| json::any(object, pattern, &json::is_set))
    }

    /// Drops the feature's fields, unless the stored object already uses the feature. `old` is null on create.
    pub fn apply(&self, new: &mut Value, old: &Value) {
        if !self.is_used_by(old) {
            self.0.iter().for_each(|pattern| json::remove(new, pattern));
        }
    }
}

/// Applies several gates.
pub(crate) fn apply_all(gates: &[Gate], new: &mut Value, old: &Value) {
    gates.iter().for_each(|gate| gate.apply(new, old));
}
