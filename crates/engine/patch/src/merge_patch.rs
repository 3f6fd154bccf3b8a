//! JSON merge patch (RFC 7386).

use crate::decode::{self, Decoded};
use crate::error::PatchError;
use crate::meta::json_type;
use serde_json::Value;

/// Parses a merge patch, which must be a JSON object. The result's `strict_errors` are for `fieldValidation`.
pub fn parse(bytes: &[u8]) -> Result<Decoded, PatchError> {
    let decoded = decode::json_untyped(bytes)?;
    match &decoded.value {
        Value::Object(_) => Ok(decoded),
        Value::Null => Err(PatchError::NullPatch),
        other => Err(PatchError::WrongType {
            found: json_type(other),
            wanted: "map[string]interface {}",
        }),
    }
}

/// Applies `patch` to `target`: nulls remove, objects merge, everything else replaces. As upstream and unlike the RFC,
/// null members are also dropped from objects inside lists, unless the list replaces an object.
#[must_use]
pub fn apply(mut target: Value, patch: &Value) -> Value {
    merge(&mut target, patch);
    target
}

fn merge(target: &mut Value, patch: &Value) {
    match (target, patch) {
        (Value::Object(object), Value::Object(patch)) => {
            for (key, value) in patch {
                if value.is_null() {
                    object.remove(key);
                } else {
                    merge(object.entry(key.as_str()).or_insert(Value::Null), value);
                }
            }
        }
        (target @ Value::Object(_), _) => *target = patch.clone(),
        (target, _) => *target = without_nulls(patch.clone()),
    }
}

/// Returns the value without null members, at any depth. Null items of lists stay.
pub(crate) fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(object) => {
            let kept = object.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(kept.map(|(name, value)| (name, without_nulls(value))).collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(without_nulls).collect()),
        scalar => scalar,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{json_object, json_value};
    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn rfc_7386_examples_pass() {
        let cases = [
            (json!({"a":"b"}), json!({"a":"c"}), json!({"a":"c"})),
            (json!({"a":"b"}), json!({"b":"c"}), json!({"a":"b","b":"c"})),
            (json!({"a":"b"}), json!({"a":null}), json!({})),
            (json!({"a":["b"]}), json!({"a":"c"}), json!({"a":"c"})),
            (
                json!({"a":{"b":"c"}}),
                json!({"a":{"b":"d","c":null}}),
                json!({"a":{"b":"d"}}),
            ),
            (json!({"a":[{"b":"c"}]}), json!({"a":[1]}), json!({"a":[1]})),
            (json!(["a", "b"]), json!(["c", "d"]), json!(["c", "d"])),
            (json!({"e":null}), json!({"a":1}), json!({"e":null,"a":1})),
            (json!({}), json!({"a":{"bb":{"ccc":null}}}), json!({"a":{"bb":{}}})),
        ];
        for (target, patch, expected) in cases {
            assert_eq!(apply(target, &patch), expected);
        }
    }

    #[test]
    fn null_members_inside_lists_are_dropped() {
        let patch = json!({"a": [{"b": null, "c": 1}, null]});
        for target in [json!({}), json!({"a": [1]})] {
            assert_eq!(apply(target, &patch), json!({"a": [{"c": 1}, null]}));
        }
        assert_eq!(apply(json!({"a": {}}), &patch), patch);
    }

    #[test]
    fn non_object_patches_are_rejected() {
        assert_eq!(parse(b"null"), Err(PatchError::NullPatch));
        let message = parse(b"[]").unwrap_err().to_string();
        assert_eq!(
            message,
            "error decoding patch: json: cannot unmarshal array into Go value of type map[string]interface {}"
        );
        assert_eq!(
            parse(b"{").unwrap_err().to_string(),
            "error decoding patch: unexpected end of JSON input"
        );
        assert_eq!(parse(b"{").unwrap_err().http_status(), 400);
    }

    proptest! {
        #[test]
        fn applying_is_idempotent(target in json_value(), patch in json_object()) {
            let once = apply(target, &patch);
            // A list that replaced an object loses its null members only on the second application.
            prop_assert_eq!(without_nulls(apply(once.clone(), &patch)), without_nulls(once));
        }

        #[test]
        fn an_empty_patch_keeps_an_object(target in json_object()) {
            prop_assert_eq!(apply(target.clone(), &json!({})), target);
        }
    }
}
