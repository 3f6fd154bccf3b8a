//! ResourceClaim and ResourceClaimTemplate validation.

use engenho_apimachinery::json::{given, int, items, optional_text, same, text};
use engenho_features::{Feature, Features};
use serde_json::Value;

use super::common::{
    CONFIGS_MAX, REQUESTS_MAX, class_name, configuration, each, each_once, full_attribute_name, request_names,
    request_references, selectors, taint_effects,
};
use super::shapes::{CLAIM_SPEC, TEMPLATE_SPEC};
use super::status;
use crate::core::volumes::template_metadata;
use crate::gojson::{self, Shape};
use crate::labels::check;
use crate::names::{dns_label, label_value, qualified};
use crate::shared::Errors;
use crate::versions::since_1_36;
use crate::{FieldError, Path};

const CONSTRAINTS_MAX: usize = 32;
const ALTERNATIVES_MAX: usize = 8;
/// Upstream's message for a constraint that has neither attribute.
const NO_ATTRIBUTE: &str =
    r#"exactly one of "matchAttribute" or "distinctAttribute" is required, but multiple fields are set"#;

/// Validates a ResourceClaim on create.
pub(crate) fn create(object: &Value, features: Features) -> Errors {
    spec(&object["spec"], false, &Path::Root.child("spec"), features)
}

/// Validates a ResourceClaim update.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Errors {
    if since_1_36(features) {
        return immutable_spec(new, old, &CLAIM_SPEC);
    }
    let mut errors = create(new, features);
    errors.extend(immutable_spec(new, old, &CLAIM_SPEC));
    errors.extend(spec(&new["spec"], true, &Path::Root.child("spec"), features));
    errors
}

/// Validates a status update.
pub(crate) fn update_status(new: &Value, old: &Value, features: Features) -> Errors {
    status::update(new, old, features)
}

/// Validates a ResourceClaimTemplate on create.
pub(crate) fn create_template(object: &Value, features: Features) -> Errors {
    template(&object["spec"], false, features)
}

/// Validates a ResourceClaimTemplate update.
pub(crate) fn update_template(new: &Value, old: &Value, features: Features) -> Errors {
    let mut errors = create_template(new, features);
    errors.extend(immutable_spec(new, old, &TEMPLATE_SPEC));
    if !since_1_36(features) {
        errors.extend(template(&new["spec"], true, features));
    }
    errors
}

fn immutable_spec(new: &Value, old: &Value, shape: &Shape) -> Errors {
    match same(&new["spec"], &old["spec"]) {
        true => Errors::new(),
        false => vec![gojson::invalid("spec", shape, &new["spec"], "field is immutable")],
    }
}

fn template(template: &Value, stored: bool, features: Features) -> Errors {
    let path = Path::Root.child("spec");
    let metadata = path.child("metadata");
    let mut errors = crate::errors::Errors::with(features, |errors| {
        template_metadata(&template["metadata"], &metadata, errors)
    });
    errors.extend(spec(&template["spec"], stored, &path.child("spec"), features));
    errors
}

fn spec(spec: &Value, stored: bool, path: &Path<'_>, features: Features) -> Errors {
    let devices = &spec["devices"];
    let path = path.child("devices");
    let names = request_names(devices);
    let mut errors = each_once(
        features,
        &devices["requests"],
        REQUESTS_MAX,
        "name",
        &path.child("requests"),
        |one, at| request(one, stored, at, features),
    );
    errors.extend(each(
        features,
        &devices["constraints"],
        CONSTRAINTS_MAX,
        &path.child("constraints"),
        |constraint, at| {
            let mut errors = request_references(&constraint["requests"], &names, &at.child("requests"), features);
            let attributes = ["matchAttribute", "distinctAttribute"];
            match attributes.iter().find(|key| given(&constraint[**key])) {
                Some(key) => errors.extend(full_attribute_name(text(&constraint[*key]), &at.child(key), features)),
                None if features.enabled(Feature::DRAConsumableCapacity) => {
                    errors.push(FieldError::required(at, NO_ATTRIBUTE));
                }
                None => errors.push(FieldError::required(at.child("matchAttribute"), "")),
            }
            errors
        },
    ));
    errors.extend(each(
        features,
        &devices["config"],
        CONFIGS_MAX,
        &path.child("config"),
        |config, at| {
            let mut errors = request_references(&config["requests"], &names, &at.child("requests"), features);
            errors.extend(configuration(config, stored, at, features));
            errors
        },
    ));
    errors
}

fn request(request: &Value, stored: bool, path: &Path<'_>, features: Features) -> Errors {
    let mut errors = check(dns_label, text(&request["name"]), &path.child("name"));
    let rule = "exactly one of `exactly` or `firstAvailable` is required";
    let (exactly, alternatives) = (&request["exactly"], &request["firstAvailable"]);
    let has_both = given(exactly) && !items(alternatives).is_empty();
    if !(has_both && since_1_36(features)) {
        let at = path.child("firstAvailable");
        errors.extend(each_once(
            features,
            alternatives,
            ALTERNATIVES_MAX,
            "name",
            &at,
            |one, at| {
                let mut errors = check(dns_label, text(&one["name"]), &at.child("name"));
                errors.extend(device_request(one, stored, at, features));
                errors
            },
        ));
        if given(exactly) {
            errors.extend(device_request(exactly, stored, &path.child("exactly"), features));
        }
    }
    match (given(exactly), items(alternatives).is_empty()) {
        (false, true) => errors.push(FieldError::required(path, rule)),
        (true, false) => {
            let detail = format!("{rule}, but multiple fields are set");
            errors.push(FieldError::invalid(path, Value::Null, &detail));
        }
        _ => {}
    }
    errors
}

/// Validates the fields that `exactly` and the subrequests in `firstAvailable` share.
fn device_request(request: &Value, stored: bool, path: &Path<'_>, features: Features) -> Errors {
    let mut errors = class_name(&request["deviceClassName"], &path.child("deviceClassName"));
    errors.extend(selectors(
        &request["selectors"],
        stored,
        &path.child("selectors"),
        features,
    ));
    let count = int(&request["count"]);
    let field = path.child("count");
    match text(&request["allocationMode"]) {
        "All" if count != 0 => {
            let detail = "must not be specified when allocationMode is 'All'";
            errors.push(FieldError::invalid(field, count, detail));
        }
        "ExactCount" if count <= 0 => errors.push(FieldError::invalid(field, count, "must be greater than zero")),
        "All" | "ExactCount" => {}
        other => {
            let modes = ["All", "ExactCount"];
            errors.push(FieldError::not_supported(path.child("allocationMode"), other, &modes));
        }
    }
    let at = path.child("tolerations");
    for (i, one) in items(&request["tolerations"]).iter().enumerate() {
        errors.extend(toleration(one, &at.index(i), features));
    }
    errors
}

fn toleration(toleration: &Value, path: &Path<'_>, features: Features) -> Errors {
    let mut errors = Errors::new();
    let (key, value) = (text(&toleration["key"]), text(&toleration["value"]));
    if !key.is_empty() {
        errors.extend(check(qualified, key, &path.child("key")));
    }
    match optional_text(&toleration["operator"]).unwrap_or_default() {
        "Exists" if value.is_empty() => {}
        "Exists" => {
            let detail = "must be empty for operator `Exists`";
            errors.push(FieldError::invalid(path.child("value"), value, detail));
        }
        "Equal" => errors.extend(check(label_value, value, &path.child("value"))),
        "" => errors.push(FieldError::required(path.child("operator"), "")),
        other => {
            let operators = ["Equal", "Exists"];
            errors.push(FieldError::not_supported(path.child("operator"), other, &operators));
        }
    }
    let effect = text(&toleration["effect"]);
    let effects = taint_effects(features);
    if !effect.is_empty() && !effects.contains(&effect) {
        errors.push(FieldError::not_supported(path.child("effect"), effect, effects));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn claim(request: Value) -> Value {
        json!({"spec": {"devices": {"requests": [request]}}})
    }

    fn exactly(extra: Value) -> Value {
        let mut exactly = json!({"deviceClassName": "dc", "allocationMode": "ExactCount", "count": 1});
        exactly
            .as_object_mut()
            .unwrap()
            .extend(extra.as_object().unwrap().clone());
        claim(json!({"name": "r", "exactly": exactly}))
    }

    #[test]
    fn device_request_fields_are_validated() {
        assert_eq!(create(&exactly(json!({})), Features::V1_34), []);
        for bad in [
            json!({"deviceClassName": ""}),
            json!({"allocationMode": "X"}),
            json!({"allocationMode": "All"}),
            json!({"count": 0}),
            json!({"selectors": [{}]}),
            json!({"selectors": [{"cel": {"expression": "device.nope"}}]}),
            json!({"tolerations": [{"operator": "Exists", "value": "x"}]}),
        ] {
            assert_eq!(create(&exactly(bad.clone()), Features::V1_34).len(), 1, "{bad}");
        }
        assert_eq!(create(&claim(json!({"name": "r"})), Features::V1_34).len(), 1);
    }

    #[test]
    fn spec_is_immutable() {
        let (old, new) = (exactly(json!({})), exactly(json!({"count": 2})));
        assert!(update(&old, &old, Features::V1_34).is_empty());
        let message = &update(&new, &old, Features::V1_34)[0].message;
        assert!(
            message.starts_with(r#"Invalid value: {"Devices":{"Requests":[{"Name":"r","Exactly":{"DeviceClassName":"dc","Selectors":null,"#),
            "{message}"
        );
    }

    #[test]
    fn template_labels_are_validated() {
        let template = json!({"spec": {"metadata": {"labels": {"a": "b c"}}, "spec": exactly(json!({}))["spec"]}});
        assert_eq!(
            create_template(&template, Features::V1_34)[0].field,
            "spec.metadata.labels"
        );
    }
}
