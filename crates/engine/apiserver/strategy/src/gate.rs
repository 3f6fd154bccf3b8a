//! Fields behind feature gates.

use engenho_features::{Feature, Features};
use serde_json::Value;

use crate::json;

/// The fields of one feature, as patterns (see [`crate::json`]).
pub(crate) struct Gate {
    feature: Option<Feature>,
    fields: &'static [&'static str],
}

impl Gate {
    /// Declares fields that are dropped while `feature` is off.
    pub(crate) const fn new(feature: Feature, fields: &'static [&'static str]) -> Self {
        Self {
            feature: Some(feature),
            fields,
        }
    }

    /// Declares the fields of a feature that upstream withdrew before the oldest known version.
    pub(crate) const fn withdrawn(fields: &'static [&'static str]) -> Self {
        Self { feature: None, fields }
    }

    /// Returns whether a write may set the fields: the feature is on, or the stored object already uses it.
    pub(crate) fn allows(&self, old: &Value, features: Features) -> bool {
        self.feature.is_some_and(|feature| features.enabled(feature))
            || self.fields.iter().any(|pattern| json::any(old, pattern, &json::is_set))
    }

    /// Drops the fields unless they are allowed. `old` is null on create.
    pub(crate) fn apply(&self, new: &mut Value, old: &Value, features: Features) {
        let is_on = self.feature.is_some_and(|feature| features.enabled(feature));
        let is_sent = |pattern: &&str| json::any(new, pattern, &|_| true);
        if !is_on && self.fields.iter().any(is_sent) && !self.allows(old, features) {
            self.fields.iter().for_each(|pattern| json::remove(new, pattern));
        }
    }
}

/// Applies several gates.
pub(crate) fn apply_all(gates: &[Gate], new: &mut Value, old: &Value, features: Features) {
    gates.iter().for_each(|gate| gate.apply(new, old, features));
}
