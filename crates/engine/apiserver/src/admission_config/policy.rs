//! An admission policy and its binding in compiled form, shared by all requests.

use engenho_apimachinery::json::{items, text};
use engenho_cel::mutation::PatchType;
use engenho_cel::{CompileError, Environment, Program, Type, compile};
use serde_json::Value;

/// A CEL expression and the result of compiling it.
#[derive(Debug)]
pub(crate) struct Expression {
    /// Source text.
    pub source: String,
    /// The compiled program, or the compile error.
    pub program: Result<Program, String>,
}

impl Expression {
    /// Compiles an expression. A compile error is reported when the expression is evaluated.
    pub(crate) fn new(source: &str, environment: &Environment, wanted: &[Type]) -> Self {
        let program = compile(source, environment).and_then(|program| program.expecting(wanted));
        Self {
            source: source.to_owned(),
            program: program.map_err(|error| error.to_string()),
        }
    }
}

/// One entry of `spec.validations`.
#[derive(Debug)]
pub(crate) struct Validation {
    /// The condition that must be true.
    pub expression: Expression,
    /// Message if the condition is false.
    pub message: String,
    /// `messageExpression`, which takes precedence over `message`.
    pub message_expression: Option<Expression>,
    /// Status reason of the denial.
    pub reason: String,
}

/// `spec.paramKind`: the kind of a policy's parameter objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ParamKind {
    /// API group.
    pub group: String,
    /// API version.
    pub version: String,
    /// Kind.
    pub kind: String,
}

/// A ValidatingAdmissionPolicy or a MutatingAdmissionPolicy. The fields of the other kind are empty.
#[derive(Debug)]
pub(crate) struct Policy {
    /// `metadata.name`.
    pub name: String,
    /// `spec.matchConstraints`.
    pub constraints: Value,
    /// True for `failurePolicy: Fail`: an evaluation error denies the request.
    pub fails: bool,
    /// `spec.paramKind`.
    pub param_kind: Option<ParamKind>,
    /// `spec.variables`, in order. Each may refer to earlier ones.
    pub variables: Vec<(String, Result<Program, String>)>,
    /// `spec.matchConditions`.
    pub conditions: Vec<Expression>,
    /// `spec.validations`.
    pub validations: Vec<Validation>,
    /// `spec.auditAnnotations`: keys and value expressions.
    pub annotations: Vec<(String, Expression)>,
    /// `spec.mutations`.
    pub mutations: Vec<(PatchType, Expression)>,
    /// True for `reinvocationPolicy: IfNeeded`.
    pub reinvoked: bool,
}

impl Policy {
    /// Returns whether the policy may match a resource of this name, in any group.
    pub(crate) fn concerns(&self, plural: &str) -> bool {
        let rules = items(&self.constraints["resourceRules"]);
        let mut resources = rules.iter().flat_map(|rule| items(&rule["resources"]));
        rules.is_empty()
            || resources.any(|item| text(item).starts_with('*') || text(item).split('/').next() == Some(plural))
    }

    /// Compiles a stored policy. Compile errors are reported when the policy is evaluated.
    pub(crate) fn new(object: &Value) -> Self {
        let spec = &object["spec"];
        let param_kind = spec["paramKind"].is_object().then(|| {
            let api_version = text(&spec["paramKind"]["apiVersion"]);
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            ParamKind {
                group: group.to_owned(),
                version: version.to_owned(),
                kind: text(&spec["paramKind"]["kind"]).to_owned(),
            }
        });
        let params = param_kind.is_some();
        let mut all = Environment::admission_policy(params, true);
        let mut messages = Environment::admission_policy(params, false);
        let mut variables = Vec::new();
        for variable in items(&spec["variables"]) {
            let name = text(&variable["name"]);
            let program = compile(text(&variable["expression"]), &all).map_err(|error: CompileError| error.to_string());
            let of = program
                .as_ref()
                .map_or(Type::Dyn, |program| program.result_type().clone());
            all = all.with_variable(name, of.clone());
            messages = messages.with_variable(name, of);
            variables.push((name.to_owned(), program));
        }
        let condition = |value: &Value| Expression::new(text(value), &all, &[Type::Bool]);
        let validation = |one: &Value| {
            let written = text(&one["messageExpression"]);
            Validation {
                expression: condition(&one["expression"]),
                message: text(&one["message"]).trim().to_owned(),
                message_expression: (!written.is_empty()).then(|| Expression::new(written, &messages, &[Type::String])),
                reason: match text(&one["reason"]) {
                    "" => "Invalid".to_owned(),
                    reason => reason.to_owned(),
                },
            }
        };
        let annotation = |one: &Value| {
            let value = Expression::new(text(&one["valueExpression"]), &all, &[Type::String, Type::Null]);
            (text(&one["key"]).to_owned(), value)
        };
        let patches = all.clone().with_patch_types();
        let mutation = |one: &Value| {
            let patch_type = PatchType::from_name(text(&one["patchType"]))?;
            let source = text(&one[patch_type.field()]["expression"]);
            Some((
                patch_type,
                Expression::new(source, &patches, &[patch_type.result_type()]),
            ))
        };
        let conditions = items(&spec["matchConditions"]).iter();
        Self {
            name: text(&object["metadata"]["name"]).to_owned(),
            constraints: spec["matchConstraints"].clone(),
            fails: text(&spec["failurePolicy"]) != "Ignore",
            conditions: conditions.map(|one| condition(&one["expression"])).collect(),
            validations: items(&spec["validations"]).iter().map(validation).collect(),
            annotations: items(&spec["auditAnnotations"]).iter().map(annotation).collect(),
            mutations: items(&spec["mutations"]).iter().filter_map(mutation).collect(),
            reinvoked: spec["reinvocationPolicy"] == "IfNeeded",
            param_kind,
            variables,
        }
    }
}

/// A ValidatingAdmissionPolicyBinding or a MutatingAdmissionPolicyBinding.
#[derive(Debug)]
pub(crate) struct Binding {
    /// `metadata.name`.
    pub name: String,
    /// `spec.policyName`.
    pub policy: String,
    /// `spec.matchResources`, which narrows the policy's constraints.
    pub resources: Option<Value>,
    /// `spec.paramRef`.
    pub param_ref: Option<Value>,
    /// `spec.validationActions`: `Deny`, `Warn` or `Audit`.
    pub actions: Vec<String>,
}

impl Binding {
    /// Parses a stored binding.
    pub(crate) fn new(object: &Value) -> Self {
        let spec = &object["spec"];
        let given = |key: &str| Some(&spec[key]).filter(|value| value.is_object()).cloned();
        Self {
            name: text(&object["metadata"]["name"]).to_owned(),
            policy: text(&spec["policyName"]).to_owned(),
            resources: given("matchResources"),
            param_ref: given("paramRef"),
            actions: items(&spec["validationActions"])
                .iter()
                .map(|action| text(action).to_owned())
                .collect(),
        }
    }
}
