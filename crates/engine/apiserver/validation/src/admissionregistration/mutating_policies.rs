//! MutatingAdmissionPolicy and MutatingAdmissionPolicyBinding validation.

use engenho_apimachinery::json::{given, items, text, texts};
use engenho_cel::Environment;
use engenho_cel::mutation::PatchType;
use engenho_features::Features;
use serde_json::Value;

use super::conditions::match_conditions;
use super::expressions::{self, Kind, Scope};
use super::policies::{binding_target, conditions_changed, policy_target, variable};
use crate::shared::{Errors, one_of};
use crate::{FieldError, Path};

/// Supported operations, sorted. A deletion has no object to mutate.
const OPERATIONS: [&str; 4] = ["*", "CONNECT", "CREATE", "UPDATE"];

/// Validates a MutatingAdmissionPolicy on create.
pub(crate) fn create(object: &Value, features: Features) -> Errors {
    policy(object, true, features)
}

/// Validates a MutatingAdmissionPolicy update.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Errors {
    policy(new, conditions_changed(new, old), features)
}

/// Validates a MutatingAdmissionPolicyBinding on create.
pub(crate) fn create_binding(object: &Value, _features: Features) -> Errors {
    let spec = &object["spec"];
    let path = Path::Root.child("spec");
    let mut errors = binding_target(spec, &path);
    errors.extend(operations(&spec["matchResources"], &path.child("matchResources")));
    errors
}

/// Validates a MutatingAdmissionPolicyBinding update.
pub(crate) fn update_binding(new: &Value, _old: &Value, features: Features) -> Errors {
    create_binding(new, features)
}

fn policy(object: &Value, with_conditions: bool, features: Features) -> Errors {
    let spec = &object["spec"];
    let path = Path::Root.child("spec");
    let mut errors = policy_target(spec, &path);
    errors.extend(operations(&spec["matchConstraints"], &path.child("matchConstraints")));
    let params = given(&spec["paramKind"]);
    if with_conditions {
        let at = path.child("matchConditions");
        errors.extend(match_conditions(&spec["matchConditions"], params, &at, features));
    }
    let mut scope = Scope::new(params, true, features);
    for (i, one) in items(&spec["variables"]).iter().enumerate() {
        errors.extend(variable(one, &mut scope, &path.child("variables").index(i)));
    }
    let environment = scope.all.with_patch_types();
    let (mutations, at) = (items(&spec["mutations"]), path.child("mutations"));
    if mutations.is_empty() {
        errors.push(FieldError::required(at, "mutations must contain at least one item"));
    }
    for (i, one) in mutations.iter().enumerate() {
        errors.extend(mutation(one, &environment, &at.index(i)));
    }
    let at = path.child("reinvocationPolicy");
    errors.extend(non_empty_one_of(
        &spec["reinvocationPolicy"],
        &["IfNeeded", "Never"],
        &at,
    ));
    errors
}

fn non_empty_one_of(value: &Value, supported: &[&str], path: &Path<'_>) -> Errors {
    match text(value) {
        "" => vec![FieldError::required(path, "")],
        _ => one_of(value, supported, path),
    }
}

fn operations(resources: &Value, path: &Path<'_>) -> Errors {
    let rules = path.child("resourceRules");
    items(&resources["resourceRules"])
        .iter()
        .flat_map(|rule| texts(&rule["operations"]))
        .filter(|operation| !OPERATIONS.contains(operation))
        .map(|operation| FieldError::not_supported(rules.child("operations"), operation, &OPERATIONS))
        .collect()
}

fn mutation(mutation: &Value, environment: &Environment, path: &Path<'_>) -> Errors {
    let name = text(&mutation["patchType"]);
    let Some(patch_type) = PatchType::from_name(name) else {
        let supported = PatchType::ALL.map(PatchType::name);
        return non_empty_one_of(&mutation["patchType"], &supported, &path.child("patchType"));
    };
    let mut errors = Errors::new();
    let (patch, at) = (&mutation[patch_type.field()], path.child(patch_type.field()));
    let field = at.child("expression");
    match text(&patch["expression"]).trim() {
        _ if !given(patch) => {
            let detail = format!("must be specified when patchType is {name}");
            errors.push(FieldError::required(at, &detail));
        }
        "" => errors.push(FieldError::required(field, "")),
        source => errors.extend(expressions::validate(
            source,
            environment,
            Kind::Mutation(patch_type),
            &field,
        )),
    }
    for other in PatchType::ALL.map(PatchType::field) {
        if other != patch_type.field() && given(&mutation[other]) {
            let detail = format!("must not be specified when patchType is {name}");
            errors.push(FieldError::invalid(path.child(other), format!("{{{other}}}"), &detail));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(operation: &str, mutation: &Value) -> Vec<String> {
        let rule = json!({"operations": [operation], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
        let constraints =
            json!({"matchPolicy": "Exact", "namespaceSelector": {}, "objectSelector": {}, "resourceRules": [rule]});
        let policy = json!({"spec": {
            "failurePolicy": "Fail", "reinvocationPolicy": "Never", "matchConstraints": constraints,
            "variables": [{"name": "v", "expression": "1"}], "mutations": [mutation],
        }});
        let errors = create(&policy, Features::V1_34).into_iter();
        errors
            .map(|error| format!("{}: {}", error.field, error.message))
            .collect()
    }

    #[test]
    fn mutation_must_fit_its_patch_type_and_operation() {
        let expression = json!({"expression": "Object{a: variables.v}"});
        let mut mutation = json!({"patchType": "ApplyConfiguration", "applyConfiguration": expression});
        assert_eq!(errors("*", &mutation), [""; 0]);
        let unsupported = r#"spec.matchConstraints.resourceRules.operations: Unsupported value: "DELETE""#;
        assert!(errors("DELETE", &mutation)[0].starts_with(unsupported));
        mutation["patchType"] = json!("JSONPatch");
        let expected = [
            "spec.mutations[0].jsonPatch: Required value: must be specified when patchType is JSONPatch",
            r#"spec.mutations[0].applyConfiguration: Invalid value: "{applyConfiguration}": must not be specified when patchType is JSONPatch"#,
        ];
        assert_eq!(errors("*", &mutation), expected);
        mutation["jsonPatch"] = expression;
        assert!(errors("*", &mutation)[0].ends_with("must evaluate to list(JSONPatch) but got Object"));
    }

    #[test]
    fn mutating_policy_has_required_fields() {
        let errors = create(&json!({}), Features::V1_34);
        let fields: Vec<String> = errors.into_iter().map(|error| error.field).collect();
        let expected = ["failurePolicy", "matchConstraints", "mutations", "reinvocationPolicy"];
        assert_eq!(fields, expected.map(|field| format!("spec.{field}")));
    }
}
