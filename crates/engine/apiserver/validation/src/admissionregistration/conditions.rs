//! Validation of the `matchConditions` of admission webhooks and policies.

use engenho_apimachinery::json::{items, text};
use engenho_cel::Environment;
use engenho_features::Features;
use serde_json::Value;

use super::expressions::{self, Kind};
use crate::labels::check;
use crate::names::qualified;
use crate::shared::Errors;
use crate::{FieldError, Path};

const CONDITIONS_MAX: usize = 64;

/// Validates a list of match conditions. `params` is true if the expressions may refer to `params`.
pub(super) fn match_conditions(conditions: &Value, params: bool, path: &Path<'_>, features: Features) -> Errors {
    let mut errors = Errors::new();
    let conditions = items(conditions);
    if conditions.len() > CONDITIONS_MAX {
        errors.push(FieldError::too_many(path, conditions.len(), CONDITIONS_MAX));
    }
    let environment = Environment::admission(params, true).with_features(features);
    let mut seen = std::collections::BTreeSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let at = path.index(i);
        let field = at.child("expression");
        match text(&condition["expression"]).trim() {
            "" => errors.push(FieldError::required(field, "")),
            expression => errors.extend(expressions::validate(expression, &environment, Kind::Condition, &field)),
        }
        match text(&condition["name"]) {
            "" => errors.push(FieldError::required(at.child("name"), "")),
            name => {
                errors.extend(check(qualified, name, &at.child("name")));
                if !seen.insert(name) {
                    errors.push(FieldError::duplicate(at.child("name"), name));
                }
            }
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn match_conditions_require_unique_names() {
        let path = Path::Root.child("c");
        let one = json!({"name": "a", "expression": "true"});
        assert!(match_conditions(&json!([one]), false, &path, Features::V1_34).is_empty());
        assert_eq!(
            match_conditions(&json!([one, one, {}]), false, &path, Features::V1_34).len(),
            3
        );
    }

    #[test]
    fn match_condition_expressions_must_compile() {
        let path = Path::Root.child("c");
        let of = |expression: &str| json!([{"name": "a", "expression": expression}]);
        for fine in [
            "object.metadata.name == 'a'",
            "authorizer.group('').resource('pods').check('get').allowed()",
            "namespaceObject == null || request.operation == 'CREATE'",
        ] {
            assert_eq!(match_conditions(&of(fine), false, &path, Features::V1_34), [], "{fine}");
        }
        assert_eq!(match_conditions(&of("params.a == 1"), true, &path, Features::V1_34), []);
        for (bad, message) in [
            (
                "params.a == 1",
                "compilation failed: ERROR: <input>:1:1: undeclared reference to 'params' (in container '')\n | params.a == 1\n | ^",
            ),
            ("object.a", "must evaluate to bool but got dyn"),
            (" 'a' ", "must evaluate to bool but got string"),
        ] {
            let errors = match_conditions(&of(bad), false, &path, Features::V1_34);
            let [error] = errors.as_slice() else {
                panic!("{bad}: {errors:?}")
            };
            assert_eq!(error.field, "c[0].expression");
            assert!(error.message.ends_with(message), "{bad}: {}", error.message);
        }
    }
}
