//! Validation helpers shared by ResourceClaims, DeviceClasses and ResourceSlices.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{given, items, text, texts};
use engenho_cel::device::{COST_MAX, Selector};
use engenho_features::Features;
use serde_json::Value;

use crate::labels::check;
use crate::names::{dns_label, dns_subdomain, label_value, qualified};
use crate::scalars::formats::c_identifier;
use crate::shared::{Errors, driver_name};
use crate::versions::since_1_36;
use crate::{FieldError, Path};

pub(super) const REQUESTS_MAX: usize = 32;
pub(super) const CONFIGS_MAX: usize = 32;
const SELECTORS_MAX: usize = 32;
const EXPRESSION_BYTES_MAX: usize = 10 * 1024;
const PARAMETERS_BYTES_MAX: usize = 10 * 1024;
const POOL_NAME_BYTES_MAX: usize = 253;
const ID_BYTES_MAX: usize = 32;
const BINDING_CONDITIONS_MAX: usize = 4;

/// Returns the effects that device taints and tolerations can have.
pub(super) fn taint_effects(features: Features) -> &'static [&'static str] {
    match since_1_36(features) {
        true => &["NoExecute", "NoSchedule", "None"],
        false => &["NoExecute", "NoSchedule"],
    }
}

/// Validates each item of a list, then the list's length. Kubernetes 1.36 skips the items of a list that is too long.
pub(super) fn each(
    features: Features,
    list: &Value,
    max: usize,
    path: &Path<'_>,
    item: impl Fn(&Value, &Path<'_>) -> Errors,
) -> Errors {
    let list = items(list);
    let mut errors = Errors::new();
    if list.len() <= max || !since_1_36(features) {
        for (i, one) in list.iter().enumerate() {
            errors.extend(item(one, &path.index(i)));
        }
    }
    if list.len() > max {
        errors.push(FieldError::too_many(path, list.len(), max));
    }
    errors
}

/// Like `each`, and also checks that the items have unique values in the field `key`. If `key` is empty, the item is
/// its own key.
pub(super) fn each_once(
    features: Features,
    list: &Value,
    max: usize,
    key: &str,
    path: &Path<'_>,
    item: impl Fn(&Value, &Path<'_>) -> Errors,
) -> Errors {
    let mut errors = each(features, list, max, path, item);
    if since_1_36(features) && items(list).len() > max {
        return errors;
    }
    let mut seen = BTreeSet::new();
    for (i, one) in items(list).iter().enumerate() {
        let at = path.index(i);
        let name = text(if key.is_empty() { one } else { &one[key] });
        if !seen.insert(name) {
            errors.push(match key.is_empty() || since_1_36(features) {
                true => FieldError::duplicate(at, name),
                false => FieldError::duplicate(at.child(key), name),
            });
        }
    }
    errors
}

/// Returns the names of a claim's requests, each with the names of its subrequests.
pub(super) fn request_names(devices: &Value) -> BTreeMap<&str, BTreeSet<&str>> {
    let requests = items(&devices["requests"]).iter();
    requests
        .map(|one| (text(&one["name"]), names(&one["firstAvailable"])))
        .collect()
}

fn names(list: &Value) -> BTreeSet<&str> {
    items(list).iter().map(|one| text(&one["name"])).collect()
}

/// Validates a reference to a request or subrequest.
pub(super) fn request_reference(name: &str, requests: &BTreeMap<&str, BTreeSet<&str>>, path: &Path<'_>) -> Errors {
    let detail =
        "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
    let segments: Vec<&str> = name.split('/').collect();
    if segments.len() > 2 {
        return vec![FieldError::invalid(path, name, detail)];
    }
    let mut errors = Errors::new();
    for segment in &segments {
        errors.extend(check(dns_label, segment, path));
    }
    let alternatives = requests.get(segments[0]);
    let known = alternatives.is_some_and(|names| segments.get(1).is_none_or(|name| names.contains(name)));
    if !known {
        errors.push(FieldError::invalid(path, name, detail));
    }
    errors
}

/// Validates a list of unique request references.
pub(super) fn request_references(
    names: &Value,
    requests: &BTreeMap<&str, BTreeSet<&str>>,
    path: &Path<'_>,
    features: Features,
) -> Errors {
    each_once(features, names, REQUESTS_MAX, "", path, |name, at| {
        request_reference(text(name), requests, at)
    })
}

/// Validates a DeviceClass name.
pub(super) fn class_name(value: &Value, path: &Path<'_>) -> Errors {
    match text(value) {
        "" => vec![FieldError::required(path, "")],
        name => check(dns_subdomain, name, path),
    }
}

/// Validates CEL device selectors. Stored expressions are not compiled again: earlier releases stored them unchecked,
/// and such an object must remain updatable, if only to remove its finalizer.
pub(super) fn selectors(list: &Value, stored: bool, path: &Path<'_>, features: Features) -> Errors {
    // A list that is too long is rejected anyway, so do not spend time on compiling it.
    let compile = !stored && items(list).len() <= SELECTORS_MAX;
    each(features, list, SELECTORS_MAX, path, |selector, at| {
        let above = at.child("cel");
        if !given(&selector["cel"]) {
            return vec![FieldError::required(above, "")];
        }
        let (expression, at) = (text(&selector["cel"]["expression"]), above.child("expression"));
        if expression.len() > EXPRESSION_BYTES_MAX {
            return vec![FieldError::too_long(at, EXPRESSION_BYTES_MAX)];
        }
        match compile.then(|| Selector::compile(expression, features)) {
            Some(Err(why)) => vec![FieldError::invalid(at, expression, &why.to_string())],
            Some(Ok(selector)) if selector.estimated_cost() > COST_MAX => {
                vec![FieldError::forbidden(at, "too complex, exceeds cost limit")]
            }
            _ => Errors::new(),
        }
    })
}

/// Validates an opaque driver configuration. The size limit does not apply to a stored one.
pub(super) fn configuration(config: &Value, stored: bool, path: &Path<'_>, features: Features) -> Errors {
    let opaque = path.child("opaque");
    if !given(&config["opaque"]) {
        return vec![FieldError::required(opaque, "")];
    }
    let mut errors = driver_name(text(&config["opaque"]["driver"]), &opaque.child("driver"), features);
    let max = if stored { usize::MAX } else { PARAMETERS_BYTES_MAX };
    errors.extend(raw_object(
        &config["opaque"]["parameters"],
        max,
        &opaque.child("parameters"),
    ));
    errors
}

/// Validates an arbitrary JSON object of at most `max` bytes.
pub(super) fn raw_object(value: &Value, max: usize, path: &Path<'_>) -> Errors {
    if !given(value) {
        return vec![FieldError::required(path, "")];
    }
    if max < usize::MAX && value.to_string().len() > max {
        return vec![FieldError::too_long(path, max)];
    }
    match value.is_object() {
        true => Errors::new(),
        false => vec![FieldError::invalid(
            path,
            "<value omitted>",
            "must be a valid JSON object",
        )],
    }
}

/// Validates a resource pool name.
pub(super) fn pool_name(name: &str, path: &Path<'_>) -> Errors {
    if name.is_empty() {
        return vec![FieldError::required(path, "")];
    }
    let mut errors = Errors::new();
    if name.len() > POOL_NAME_BYTES_MAX {
        errors.push(FieldError::too_long(path, POOL_NAME_BYTES_MAX));
    }
    for part in name.split('/') {
        errors.extend(check(dns_subdomain, part, path));
    }
    errors
}

/// Validates an attribute name with an optional domain.
pub(super) fn attribute_name(name: &str, path: &Path<'_>, features: Features) -> Errors {
    if name.is_empty() && !since_1_36(features) {
        return vec![FieldError::required(path, "name required")];
    }
    let empty = |detail: &str| match since_1_36(features) {
        true => vec![FieldError::invalid(path, "", detail)],
        false => vec![FieldError::required(path, detail)],
    };
    let parts: Vec<&str> = name.split('/').collect();
    match parts[..] {
        [id] => identifier(id, path),
        [domain, id] => {
            let mut errors = match domain {
                "" => empty("the domain must not be empty"),
                domain => driver_name(domain, path, features),
            };
            errors.extend(match id {
                "" => empty("the name must not be empty"),
                id => identifier(id, path),
            });
            errors
        }
        _ => Errors::new(),
    }
}

/// Validates an attribute name that must have a domain.
pub(super) fn full_attribute_name(name: &str, path: &Path<'_>, features: Features) -> Errors {
    let mut errors = attribute_name(name, path, features);
    if name.contains('/') {
        return errors;
    }
    if since_1_36(features) {
        let detail = "a fully qualified name must be a domain and a name separated by a slash";
        errors.push(FieldError::invalid(path, name, detail));
    } else if !name.is_empty() {
        errors.push(FieldError::invalid(path, name, "must include a domain"));
    }
    errors
}

fn identifier(id: &str, path: &Path<'_>) -> Errors {
    let mut errors = Errors::new();
    if id.len() > ID_BYTES_MAX {
        errors.push(FieldError::too_long(path, ID_BYTES_MAX));
    }
    let wrong = c_identifier(id);
    errors.extend(wrong.iter().map(|detail| FieldError::invalid(path, id, detail)));
    errors
}

/// Validates a device taint.
pub(super) fn taint(taint: &Value, path: &Path<'_>, features: Features) -> Errors {
    let mut errors = check(qualified, text(&taint["key"]), &path.child("key"));
    errors.extend(check(label_value, text(&taint["value"]), &path.child("value")));
    let effects = taint_effects(features);
    match text(&taint["effect"]) {
        "" => errors.push(FieldError::required(path.child("effect"), "")),
        effect if !effects.contains(&effect) => {
            errors.push(FieldError::not_supported(path.child("effect"), effect, effects));
        }
        _ => {}
    }
    errors
}

/// Validates `bindingConditions` and `bindingFailureConditions`: both or neither are set, and no condition occurs
/// twice.
pub(super) fn binding_conditions(device: &Value, path: &Path<'_>, features: Features) -> Errors {
    let keys = ["bindingConditions", "bindingFailureConditions"];
    let mut errors = Errors::new();
    for key in keys {
        let at = path.child(key);
        errors.extend(each(features, &device[key], BINDING_CONDITIONS_MAX, &at, |one, at| {
            check(qualified, text(one), at)
        }));
    }
    let binding: Vec<&str> = texts(&device[keys[0]]).collect();
    for key in keys {
        let at = path.child(key);
        let mut seen = BTreeSet::new();
        for (i, condition) in texts(&device[key]).enumerate() {
            if !seen.insert(condition) {
                errors.push(FieldError::duplicate(at.index(i), condition));
            }
            if key == keys[1] && binding.contains(&condition) {
                let detail = "bindingFailureConditions must not overlap with bindingConditions";
                errors.push(FieldError::invalid(at.index(i), condition, detail));
            }
        }
    }
    for (key, other) in [(keys[0], keys[1]), (keys[1], keys[0])] {
        if items(&device[key]).is_empty() && !items(&device[other]).is_empty() {
            let detail = format!("{key} are required to use {other}");
            errors.push(FieldError::invalid(path.child(key), device[key].clone(), &detail));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn reference_must_name_request_or_subrequest() {
        let devices = json!({"requests": [{"name": "a"}, {"name": "b", "firstAvailable": [{"name": "x"}]}]});
        let names = request_names(&devices);
        let path = Path::Root.child("r");
        for (name, wrong) in [
            ("a", 0),
            ("b", 0),
            ("b/x", 0),
            ("a/x", 1),
            ("c", 1),
            ("a/b/c", 1),
            ("A", 2),
        ] {
            assert_eq!(request_reference(name, &names, &path).len(), wrong, "{name}");
        }
    }

    #[test]
    fn attribute_names_are_validated() {
        let path = Path::Root.child("a");
        assert!(full_attribute_name("a.b/model", &path, Features::V1_34).is_empty());
        assert_eq!(
            full_attribute_name("x", &path, Features::V1_34)[0].message,
            "Invalid value: \"x\": must include a domain"
        );
        assert_eq!(
            attribute_name("1-", &path, Features::V1_34)[0].reason,
            "FieldValueInvalid"
        );
        assert_eq!(attribute_name("/", &path, Features::V1_34).len(), 2);
    }

    #[test]
    fn binding_conditions_require_distinct_failure_conditions() {
        let path = Path::Root.child("d");
        assert_eq!(
            binding_conditions(&json!({"bindingConditions": ["a"]}), &path, Features::V1_34).len(),
            1
        );
        let both = json!({"bindingConditions": ["a", "a"], "bindingFailureConditions": ["a"]});
        assert_eq!(binding_conditions(&both, &path, Features::V1_34).len(), 2);
    }
}
