//! StorageVersionMigration validation.

use engenho_apimachinery::json::{same, text};
use engenho_features::Features;
use serde_json::Value;

use crate::gojson::{self, Shape};
use crate::names::{NameCheck, dns_1035_label, dns_subdomain};
use crate::shared::{Errors, condition_is_true, conditions};
use crate::{FieldError, Path};

const IMMUTABLE: &str = "field is immutable";
const SPEC: Shape = Shape::Struct(&[(
    "Resource",
    "resource",
    Shape::Struct(&[("group", "group", Shape::Text), ("resource", "resource", Shape::Text)]),
)]);

/// Validates a StorageVersionMigration on create.
pub(crate) fn create(object: &Value, _features: Features) -> Errors {
    let resource = &object["spec"]["resource"];
    let mut errors = Errors::new();
    if text(&resource["resource"]).is_empty() {
        errors.push(FieldError::required(
            "spec.resource.resource",
            "resource is required to be set",
        ));
    }
    let checks: [(&str, NameCheck); 2] = [("resource", dns_1035_label), ("group", dns_subdomain)];
    for (key, check) in checks {
        let name = text(&resource[key]);
        let wrong = check(name);
        if !name.is_empty() && !wrong.is_empty() {
            errors.push(FieldError::invalid(
                format!("spec.resource.{key}"),
                name,
                &wrong.join(","),
            ));
        }
    }
    errors
}

/// Validates a StorageVersionMigration update.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Errors {
    let mut errors = create(new, features);
    if !same(&new["spec"], &old["spec"]) {
        errors.push(gojson::invalid("spec", &SPEC, &new["spec"], IMMUTABLE));
    }
    errors
}

/// Validates a status update. The checkpoint and the result are final.
pub(crate) fn update_status(new: &Value, old: &Value, _features: Features) -> Errors {
    let status = Path::Root.child("status");
    let [version, stored] = [new, old].map(|object| text(&object["status"]["resourceVersion"]));
    let mut errors = Errors::new();
    if version.starts_with('0') || !version.bytes().all(|byte| byte.is_ascii_digit()) {
        let detail = format!("resource version is not well formed: {version}");
        errors.push(FieldError::invalid(status.child("resourceVersion"), version, &detail));
    }
    let list = &new["status"]["conditions"];
    errors.extend(conditions(list, &status.child("conditions")));
    if !stored.is_empty() && stored != version {
        errors.push(FieldError::invalid(status.child("resourceVersion"), version, IMMUTABLE));
    }
    let is_undone = |kind| condition_is_true(old, kind) && !condition_is_true(new, kind);
    for (is_wrong, detail) in [
        (
            condition_is_true(new, "Succeeded") && condition_is_true(new, "Failed"),
            "Both success and failed conditions cannot be true at the same time",
        ),
        (
            is_undone("Succeeded"),
            "Success condition cannot be set to false once it is true",
        ),
        (
            is_undone("Failed"),
            "Failed condition cannot be set to false once it is true",
        ),
    ] {
        if is_wrong {
            errors.push(FieldError::invalid(status.child("conditions"), list.clone(), detail));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn messages(errors: Errors) -> String {
        Vec::from_iter(errors.iter().map(|error| format!("{}: {}", error.field, error.message))).join("; ")
    }

    #[test]
    fn resource_is_required_and_immutable() {
        let of = |group: &str, resource: &str| json!({"spec": {"resource": {"group": group, "resource": resource}}});
        assert_eq!(create(&of("", "secrets"), Features::V1_34), []);
        assert_eq!(create(&of("A", "1"), Features::V1_34).len(), 2);
        assert_eq!(
            messages(update(&of("apps", ""), &of("", "secrets"), Features::V1_34)),
            "spec.resource.resource: Required value: resource is required to be set; spec: Invalid value: \
             {\"Resource\":{\"group\":\"apps\",\"resource\":\"\"}}: field is immutable"
        );
    }

    #[test]
    fn checkpoint_and_result_are_final() {
        let of = |version: &str, kinds: &[&str]| {
            let condition = |kind| json!({"type": kind, "status": "True", "reason": "R", "lastTransitionTime": "2026-01-01T00:00:00Z"});
            json!({"status": {"resourceVersion": version, "conditions": Vec::from_iter(kinds.iter().map(condition))}})
        };
        assert_eq!(
            update_status(&of("7", &["Succeeded"]), &of("", &[]), Features::V1_34),
            []
        );
        for (new, old, expected) in [
            (of("07", &[]), of("", &[]), "not well formed: 07"),
            (of("8", &[]), of("7", &[]), IMMUTABLE),
            (of("", &["Succeeded", "Failed"]), of("", &[]), "Both success and failed"),
            (of("", &[]), of("", &["Succeeded"]), "Success condition cannot"),
            (of("", &[]), of("", &["Failed"]), "Failed condition cannot"),
        ] {
            let found = messages(update_status(&new, &old, Features::V1_34));
            assert!(found.contains(expected), "{found}");
        }
    }
}
