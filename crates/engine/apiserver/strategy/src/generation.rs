//! Rules for `metadata.generation`.

use engenho_apimachinery::quantity::Quantity;
use engenho_patch::meta;
use serde_json::Value;

use crate::json;

/// Fields whose values, or whose maps' values, are quantities.
const QUANTITIES: [&str; 4] = ["limits", "requests", "overhead", "sizeLimit"];

/// The changes that increment a kind's generation.
#[derive(Clone, Copy)]
pub(crate) enum Generation {
    /// No change does. A generation sent on create is kept.
    Untracked,
    /// Starts at 1 and is incremented by a change at any of these paths.
    Tracks(&'static [&'static str]),
    /// Like `Tracks`, but not set on create.
    TracksUpdates(&'static [&'static str]),
    /// Starts at 1 and is incremented by any change outside `metadata`.
    AllButMetadata,
}

impl Generation {
    /// The common case: a change to `spec` increments the generation.
    pub(crate) const SPEC: Self = Self::Tracks(&["spec"]);

    /// Sets the generation of a new object.
    pub(crate) fn start(self, object: &mut Value) {
        if matches!(self, Self::Tracks(_) | Self::AllButMetadata) {
            meta::set_generation(object, 1);
        }
    }

    /// Sets the generation of `new`, which replaces `old`.
    pub(crate) fn advance(self, new: &mut Value, old: &Value) {
        let changed = match self {
            Self::Untracked => false,
            Self::Tracks(paths) | Self::TracksUpdates(paths) => paths
                .iter()
                .map(|path| (json::at(new, path), json::at(old, path)))
                .any(|(new, old)| new != old && !equal(new, old, false)),
            Self::AllButMetadata => {
                let mut fields = [&*new, old].into_iter().filter_map(Value::as_object).flatten();
                fields.any(|(name, _)| name != "metadata" && new.get(name) != old.get(name))
            }
        };
        if changed {
            meta::set_generation(new, meta::generation(old).saturating_add(1));
        } else {
            json::restore(new, old, "metadata.generation");
        }
    }
}

/// Compares values with upstream's semantic equality: an empty list equals a missing one, and quantities are compared
/// by value.
pub(crate) fn equal(a: &Value, b: &Value, quantities: bool) -> bool {
    match (a, b) {
        (Value::Object(x), Value::Object(y)) => {
            let same = |(name, value): (&String, &Value)| {
                let is_quantity = quantities || QUANTITIES.contains(&name.as_str());
                equal(value, &b[name], is_quantity)
            };
            x.iter().all(same)
                && y.iter()
                    .all(|(name, value)| x.contains_key(name) || !json::is_set(value))
        }
        (Value::Array(x), Value::Array(y)) => x.len() == y.len() && x.iter().zip(y).all(|(a, b)| equal(a, b, false)),
        (Value::String(x), Value::String(y)) if quantities && x != y => {
            matches!((Quantity::parse(x), Quantity::parse(y)), (Ok(x), Ok(y)) if x == y)
        }
        (Value::Null, other) | (other, Value::Null) => !json::is_set(other),
        _ => a == b,
    }
}
