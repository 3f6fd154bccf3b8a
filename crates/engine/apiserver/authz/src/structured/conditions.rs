//! Match conditions of a webhook authorizer: CEL expressions over the SubjectAccessReview.

use engenho_cel::{Bindings, Budget, Environment, Program, Type, compile};
use serde_json::{Value, json};

use crate::union::aggregate_errors;

/// The CEL cost limit of one expression.
const BUDGET: Budget = Budget {
    remaining: u64::MAX,
    per_expression: 1_000_000,
};

/// Compiled match conditions. A request is sent to the webhook only if all of them are true.
#[derive(Debug, Default)]
pub struct MatchConditions(Vec<(String, Program)>);

fn text_fields(names: &[&str]) -> Vec<(String, Type)> {
    names.iter().map(|name| ((*name).to_owned(), Type::String)).collect()
}

/// Returns the CEL type of `request`, a SubjectAccessReviewSpec.
fn request_type() -> Type {
    let texts = || Type::list(Type::String);
    let mut requirement = text_fields(&["key", "operator"]);
    requirement.push(("values".to_owned(), texts()));
    let requirement = Type::object("kubernetes.SelectorRequirement", requirement);
    let selector = |name: &str| {
        let mut fields = text_fields(&["rawSelector"]);
        fields.push(("requirements".to_owned(), Type::list(requirement.clone())));
        Type::object(name, fields)
    };
    let mut resource = text_fields(&[
        "namespace",
        "verb",
        "group",
        "version",
        "resource",
        "subresource",
        "name",
    ]);
    resource.push((
        "fieldSelector".to_owned(),
        selector("kubernetes.FieldSelectorAttributes"),
    ));
    resource.push((
        "labelSelector".to_owned(),
        selector("kubernetes.LabelSelectorAttributes"),
    ));
    let path = text_fields(&["path", "verb"]);
    let mut request = text_fields(&["user", "uid"]);
    request.extend([
        (
            "resourceAttributes".to_owned(),
            Type::object("kubernetes.ResourceAttributes", resource),
        ),
        (
            "nonResourceAttributes".to_owned(),
            Type::object("kubernetes.NonResourceAttributes", path),
        ),
        ("groups".to_owned(), texts()),
        ("extra".to_owned(), Type::map(Type::String, texts())),
    ]);
    Type::object("kubernetes.SubjectAccessReviewSpec", request)
}

/// Compiles match conditions.
pub(super) struct Compiler(Environment);

impl Compiler {
    pub(crate) fn new() -> Self {
        Self(Environment::new().with("request", request_type()))
    }

    /// Compiles `expression` and adds it to `conditions`.
    ///
    /// # Errors
    /// Compilation failed. The message is upstream's.
    pub(crate) fn add(&self, conditions: &mut MatchConditions, expression: &str) -> Result<(), String> {
        let program = compile(expression, &self.0).and_then(|program| program.expecting(&[Type::Bool]));
        let program = program.map_err(|error| error.to_string())?;
        conditions.0.push((expression.to_owned(), program));
        Ok(())
    }
}

/// Converts a SubjectAccessReviewSpec to the CEL `request` value, in which empty strings are present.
fn request_value(spec: &Value) -> Value {
    let text = |of: &Value, key: &str| of[key].as_str().unwrap_or_default().to_owned();
    let mut request = json!({
        "user": text(spec, "user"),
        "uid": text(spec, "uid"),
        "groups": spec["groups"].as_array().cloned().unwrap_or_default(),
        "extra": spec["extra"].as_object().cloned().unwrap_or_default(),
    });
    let resource = &spec["resourceAttributes"];
    if resource.is_object() {
        let mut attributes = json!({});
        for key in [
            "namespace",
            "verb",
            "group",
            "version",
            "resource",
            "subresource",
            "name",
        ] {
            attributes[key] = text(resource, key).into();
        }
        for key in ["fieldSelector", "labelSelector"] {
            if let Some(requirements) = resource[key].get("requirements") {
                attributes[key] = json!({ "requirements": requirements });
            }
        }
        request["resourceAttributes"] = attributes;
    }
    let path = &spec["nonResourceAttributes"];
    if path.is_object() {
        request["nonResourceAttributes"] = json!({"path": text(path, "path"), "verb": text(path, "verb")});
    }
    request
}

impl MatchConditions {
    /// Returns true if there are no conditions, so that every request matches.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if the request should be sent to the webhook. `spec` is a v1 SubjectAccessReviewSpec.
    ///
    /// # Errors
    /// No condition is false, and at least one failed to evaluate.
    pub fn matches(&self, spec: &Value) -> Result<bool, String> {
        if self.0.is_empty() {
            return Ok(true);
        }
        let request = request_value(spec);
        let bindings = Bindings::new().with("request", &request);
        let mut errors = Vec::new();
        for (expression, program) in &self.0 {
            let mut budget = BUDGET;
            match program.evaluate(&bindings, &mut budget) {
                Ok(value) if value.as_bool() == Some(false) => return Ok(false),
                Ok(_) => {}
                Err(error) => errors.push(format!(
                    "cel evaluation error: expression '{expression}' resulted in error: {error}"
                )),
            }
        }
        match aggregate_errors(&errors) {
            Some(errors) => Err(errors),
            None => Ok(true),
        }
    }
}
