//! Validation of consumable capacity: a device's request policies, and the IDs of its shares.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{given, items, optional_text};
use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quote::go_quoted;
use engenho_features::Features;
use serde_json::Value;

use crate::errors::Errors;
use crate::{FieldError, Path};

const VALID_VALUES_MAX: usize = 10;
const TWO_POLICIES: &str =
    r#"exactly one policy can be specified, cannot specify "validValues" and "validRange" at the same time"#;
const NOT_NORMALIZED: &str = "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase hexadecimal characters";

/// Validates the `requestPolicy` of a capacity. `is_shared` is the device's `allowMultipleAllocations`.
pub(super) fn request_policy(capacity: &Value, is_shared: bool, path: &Path, features: Features) -> Vec<FieldError> {
    let policy = &capacity["requestPolicy"];
    if given(policy) && !is_shared {
        return vec![FieldError::forbidden(path, "allowMultipleAllocations must be true")];
    }
    let key = match (items(&policy["validValues"]).is_empty(), given(&policy["validRange"])) {
        (true, false) => return Vec::new(),
        (false, true) => return vec![FieldError::forbidden(path, TWO_POLICIES)],
        (false, false) => "validValues",
        (true, true) => "validRange",
    };
    let total = Quantity::of(&capacity["value"]);
    Errors::with(features, |errors| match optional(&policy["default"]) {
        None => errors.required(path.child("default"), &format!("required when {key} is defined")),
        Some(default) if key == "validRange" => range(&policy[key], default, total, &path.child(key), errors),
        Some(default) => values(&policy[key], default, total, &path.child(key), errors),
    })
}

fn optional(value: &Value) -> Option<Quantity> {
    given(value).then(|| Quantity::of(value))
}

fn values(list: &Value, default: Quantity, total: Quantity, path: &Path, errors: &mut Errors) {
    let mut values: Vec<Quantity> = items(list).iter().map(Quantity::of).collect();
    for (i, pair) in values.windows(2).enumerate() {
        if pair[0] > pair[1] {
            let detail = "values must be sorted in ascending order";
            errors.invalid(path.index(i + 1), pair[1].to_string(), detail);
        }
    }
    if values.len() > VALID_VALUES_MAX {
        errors.push(FieldError::too_many(path, values.len(), VALID_VALUES_MAX));
        // Upstream skips the items, and so does not find the default either.
        values.clear();
    }
    for (i, value) in values.iter().enumerate() {
        if *value > total {
            let detail = format!("option is larger than capacity value: {total}");
            errors.invalid(path.index(i), value.to_string(), &detail);
        }
    }
    let mut seen = BTreeSet::new();
    for (i, value) in values.iter().enumerate() {
        if !seen.insert(value.value()) {
            errors.duplicate(path.index(i), value.value().to_string());
        }
    }
    if !values.contains(&default) {
        let detail = "default value is not valid according to the requestPolicy";
        errors.invalid(path, default.to_string(), detail);
    }
}

fn range(range: &Value, default: Quantity, total: Quantity, path: &Path, errors: &mut Errors) {
    let [min, max, step] = ["min", "max", "step"].map(|key| optional(&range[key]));
    let Some(min) = min else {
        errors.required(path.child("min"), "required when validRange is defined");
        return;
    };
    let mut invalid = |key: &str, value: Quantity, detail: String| {
        errors.invalid(path.child(key), value.to_string(), &detail);
    };
    if min > total {
        invalid("min", min, format!("min is larger than capacity value: {total}"));
    }
    if default < min {
        invalid("min", default, format!("default is less than min: {min}"));
    }
    if let Some(max) = max {
        if min > max {
            invalid("max", min, format!("min is larger than max: {max}"));
        }
        if max > total {
            invalid("max", max, format!("max is larger than capacity value: {total}"));
        }
        if default > max {
            invalid("max", default, format!("default is more than max: {max}"));
        }
    }
    let Some(step) = step else { return };
    if step.value() == 0 {
        invalid("step", step, "must be greater than zero".to_owned());
        return;
    }
    let first = min.plus(step);
    if first > total {
        invalid(
            "step",
            step,
            format!("one step {first} is larger than capacity value: {total}"),
        );
    }
    for value in std::iter::once(default).chain(max) {
        if !value
            .value()
            .abs_diff(min.value())
            .is_multiple_of(step.value().unsigned_abs())
        {
            let detail = format!("value is not a multiple of a given step ({step}) from ({min})");
            invalid("step", value, detail);
        }
    }
}

/// Validates an optional `shareID`, which is a UUID in lower case.
pub(super) fn share_id(id: &Value, path: &Path) -> Option<FieldError> {
    let id = optional_text(id)?;
    let detail = match uuid_error(id.as_bytes()) {
        Some(error) => format!("error validating uid: {error}"),
        None if id.len() != 36 || id.bytes().any(|b| b.is_ascii_uppercase()) => NOT_NORMALIZED.to_owned(),
        None => return None,
    };
    Some(FieldError::invalid(path, id, &detail))
}

/// Returns the error of Go's `uuid.Validate`, which also accepts URNs, braces and plain hexadecimal digits.
fn uuid_error(id: &[u8]) -> Option<String> {
    let digits = match id.len() {
        32 | 36 => id,
        38 if id.starts_with(b"{") && id.ends_with(b"}") => &id[1..37],
        38 => return Some("invalid bracketed UUID format".to_owned()),
        45 if id[..9].eq_ignore_ascii_case(b"urn:uuid:") => &id[9..],
        45 => {
            let prefix = go_quoted(&String::from_utf8_lossy(&id[..9]));
            return Some(format!("invalid urn prefix: {prefix}"));
        }
        length => return Some(format!("invalid UUID length: {length}")),
    };
    let is_valid = digits.iter().enumerate().all(|(i, byte)| match i {
        8 | 13 | 18 | 23 if digits.len() == 36 => *byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    });
    (!is_valid).then(|| "invalid UUID format".to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Path, Value, share_id};

    proptest! {
        #[test]
        fn share_id_accepts_only_normalized_uuids(
            id in "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
            prefix in ".{1,9}",
        ) {
            let prefixed = prefix + id.as_str();
            prop_assert!(share_id(&Value::from(id), &Path::Root).is_none());
            prop_assert!(share_id(&Value::from(prefixed), &Path::Root).is_some());
        }
    }
}
