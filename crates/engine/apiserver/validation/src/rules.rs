//! CEL validation rules of CRD schemas (`x-kubernetes-validations`): compilation and evaluation.

use std::ops::ControlFlow;

use engenho_apimachinery::json::{flag, text};
use engenho_apimachinery::quote::go_quoted;
pub use engenho_cel::Budget;
use engenho_cel::{
    Bindings, CompileError, Environment, EvalError, Program, Type, Value as Result, compile, compile_new,
};
use engenho_features::Features;
use serde_json::Value;

use crate::apiextensions::field_path;
use crate::{FieldError, Path};

/// Maximum length of the result of a `messageExpression`.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;
const EXHAUSTED: &str = "validation failed due to running out of cost budget, no further validation rules will be run";
/// The field path printed for the root value.
const ROOT_PATH: &str = "<nil>";

/// The CEL environments that declare `self` and `oldSelf` for the rules of a schema.
#[derive(Debug)]
pub(crate) struct Scope {
    plain: Environment,
    optional: Environment,
    compile: fn(&str, &Environment) -> std::result::Result<Program, CompileError>,
}

impl Scope {
    /// Returns the scope for stored rules on values of type `of`.
    pub(crate) fn of(of: Type) -> Self {
        let with = |old: Type| Environment::new().with("self", of.clone()).with("oldSelf", old);
        Self {
            plain: with(of.clone()),
            optional: with(Type::optional(of.clone())),
            compile,
        }
    }

    /// Returns the scope for new rules, which are checked more strictly than stored ones.
    pub(crate) fn for_new_rules(of: Type, features: Features) -> Self {
        let stored = Self::of(of);
        Self {
            plain: stored.plain.with_features(features),
            optional: stored.optional.with_features(features),
            compile: compile_new,
        }
    }
}

/// A compiled rule. It has no program if the rule is blank or failed to compile.
#[derive(Debug, Default)]
pub(crate) struct CompiledRule {
    pub program: Option<Program>,
    pub error: Option<String>,
    pub message: Option<Program>,
    pub message_error: Option<String>,
    /// True for a transition rule, which refers to `oldSelf`.
    pub uses_old: bool,
}

impl CompiledRule {
    pub(crate) fn of(rule: &Value, scope: &Scope) -> Self {
        let mut compiled = Self::default();
        let condition = text(&rule["rule"]);
        if condition.trim().is_empty() {
            return compiled;
        }
        let environment = match flag(&rule["optionalOldSelf"]) {
            true => &scope.optional,
            false => &scope.plain,
        };
        match (scope.compile)(condition, environment).and_then(|program| program.expecting(&[Type::Bool])) {
            Ok(program) => {
                compiled.uses_old = program.refers_to("oldSelf");
                compiled.program = Some(program);
            }
            Err(error @ (CompileError::Invalid { .. } | CompileError::Pattern(_))) => {
                compiled.error = Some(error.to_string());
                return compiled;
            }
            Err(CompileError::ResultType { .. }) => {
                compiled.error = Some("cel expression must evaluate to a bool".to_owned());
                return compiled;
            }
        }
        let message = text(&rule["messageExpression"]);
        if message.is_empty() {
            return compiled;
        }
        match (scope.compile)(message, environment).and_then(|program| program.expecting(&[Type::String])) {
            Ok(program) => compiled.message = Some(program),
            Err(CompileError::Invalid { text, .. }) => {
                compiled.message_error = Some(format!("messageExpression compilation failed: {text}"));
            }
            Err(CompileError::Pattern(error)) => {
                compiled.message_error = Some(format!("messageExpression instantiation failed: {error}"));
            }
            Err(CompileError::ResultType { .. }) => {
                compiled.message_error = Some("messageExpression must evaluate to a string".to_owned());
            }
        }
        compiled
    }
}

/// The compiled rules of one schema node.
#[derive(Debug, Clone)]
pub struct Rules {
    /// The schema's `type`, which errors show instead of the value.
    kind: String,
    rules: Vec<Rule>,
    /// True if any rule refers to `oldSelf`.
    uses_old: bool,
    /// True if the schema has no CEL type, so that no rule can be evaluated.
    untyped: bool,
}

#[derive(Debug, Clone)]
struct Rule {
    /// The name of the rule in errors: its message, or else its expression.
    name: String,
    /// The failure message, used unless `messageExpression` yields one.
    message: String,
    reason: String,
    /// The rule's `fieldPath`, relative to the value.
    below: Option<String>,
    optional_old: bool,
    uses_old: bool,
    program: Option<Program>,
    error: Option<String>,
    message_program: Option<Program>,
    /// The source of `message_program`.
    message_expression: String,
}

impl Rule {
    fn new(rule: &Value, schema: &Value, scope: &Scope) -> Self {
        let compiled = CompiledRule::of(rule, scope);
        let (condition, message) = (text(&rule["rule"]).trim(), text(&rule["message"]));
        let target = text(&rule["fieldPath"]);
        let below = (!target.is_empty()).then(|| field_path::find(target, schema, true));
        Self {
            name: if message.is_empty() { condition } else { message.trim() }.to_owned(),
            message: match message {
                "" => format!("failed rule: {condition}"),
                message => message.trim().to_owned(),
            },
            reason: text(&rule["reason"]).to_owned(),
            below: below
                .and_then(|found| Some(found.ok()?.path))
                .filter(|below| !below.is_empty()),
            optional_old: flag(&rule["optionalOldSelf"]),
            uses_old: compiled.uses_old,
            program: compiled.program,
            error: compiled.error,
            message_program: compiled.message,
            message_expression: text(&rule["messageExpression"]).to_owned(),
        }
    }

    fn error(&self, field: String, kind: &str, detail: &str) -> FieldError {
        match self.reason.as_str() {
            "FieldValueForbidden" => FieldError::forbidden(field, detail),
            "FieldValueRequired" => FieldError::required(field, detail),
            "FieldValueDuplicate" => FieldError::duplicate(field, kind),
            _ => FieldError::invalid(field, kind, detail),
        }
    }
}

/// The value that rules are evaluated on, with its context.
#[derive(Debug)]
pub struct RuleInput<'a> {
    /// The path of the value.
    pub path: &'a Path<'a>,
    /// The schema that the rules were compiled for.
    pub schema: &'a Value,
    /// `self`, never null.
    pub value: &'a Value,
    /// `oldSelf`: the old value, if one can be correlated with the new value.
    pub old: Option<&'a Value>,
    /// True if the value or an ancestor is unchanged. Failures of rules without `oldSelf` then become warnings
    /// (validation ratcheting).
    pub unchanged: bool,
}

/// The errors and warnings that rules report.
#[derive(Debug, Default)]
pub struct RuleResults {
    /// Failed rules.
    pub errors: Vec<FieldError>,
    /// Failures that were ratcheted because the value is unchanged.
    pub warnings: Vec<String>,
}

/// The result of evaluating a `messageExpression`.
enum MessageResult {
    Text(String),
    /// No usable message. The rule's static message is used.
    Fallback,
    /// A cost limit was exceeded. This is an error, and no further rules run.
    CostExceeded(String),
}

impl Rules {
    /// Compiles the rules of a schema node. `root` is true for the schema of a whole object.
    pub fn compile(rules: &[Value], schema: &Value, root: bool) -> Self {
        let of = engenho_cel::type_of_schema(schema, root, "self");
        let scope = of.clone().map(Scope::of);
        let compiled = scope
            .iter()
            .flat_map(|scope| rules.iter().map(move |rule| Rule::new(rule, schema, scope)));
        let rules: Vec<Rule> = compiled.collect();
        Self {
            kind: text(&schema["type"]).to_owned(),
            uses_old: rules.iter().any(|rule| rule.uses_old),
            untyped: of.is_none(),
            rules,
        }
    }

    /// Evaluates the rules on a value. Returns `Break` if no further rules may run in this request.
    pub fn check(&self, call: &RuleInput<'_>, budget: &mut Budget, found: &mut RuleResults) -> ControlFlow<()> {
        let here = || match call.path {
            Path::Root => ROOT_PATH.to_owned(),
            path => path.into(),
        };
        let invalid = |detail: &str| FieldError::invalid(here(), self.kind.as_str(), detail);
        if self.untyped {
            let why = "rule compiler initialization error: failed to convert to declType for CEL validation rules";
            found.errors.push(invalid(why));
            return ControlFlow::Continue(());
        }
        if self.rules.is_empty() {
            return ControlFlow::Continue(());
        }
        if budget.remaining == 0 {
            found.errors.push(invalid(EXHAUSTED));
            return ControlFlow::Break(());
        }
        let old = call.old.filter(|old| !old.is_null());
        let plain = match old.filter(|_| self.uses_old) {
            Some(old) => bindings(call).with_schema("oldSelf", old, call.schema),
            None => bindings(call),
        };
        for rule in &self.rules {
            if let Some(error) = &rule.error {
                found.errors.push(invalid(&format!("rule compile error: {error}")));
                continue;
            }
            let Some(program) = &rule.program else { continue };
            if rule.uses_old && old.is_none() && !rule.optional_old {
                continue;
            }
            let optional =
                (rule.optional_old && self.uses_old).then(|| bindings(call).with_optional("oldSelf", old, call.schema));
            let name = &rule.name;
            let holds = match program.evaluate(optional.as_ref().unwrap_or(&plain), budget) {
                Ok(result) => matches!(result, Result::Bool(true)),
                Err(EvalError::BudgetExhausted) => {
                    found.errors.push(invalid(EXHAUSTED));
                    return ControlFlow::Break(());
                }
                Err(error @ EvalError::CostLimit) => {
                    found.errors.push(invalid(&format!(
                        "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {name}"
                    )));
                    return ControlFlow::Break(());
                }
                Err(error @ EvalError::NoOverload(_)) => {
                    found.errors.push(invalid(&format!(
                        "'{error}': call arguments did not match a supported operator, function or macro signature for rule: {name}"
                    )));
                    continue;
                }
                Err(EvalError::Failed(error)) => {
                    found.errors.push(invalid(&format!("{error} evaluating rule: {name}")));
                    continue;
                }
            };
            if holds {
                continue;
            }
            let field = match (&rule.below, call.path) {
                (None, _) => here(),
                (Some(below), Path::Root) => below.clone(),
                (Some(below), path) => format!("{path}.{below}"),
            };
            let message = rule
                .message_program
                .as_ref()
                .map_or(MessageResult::Fallback, |program| {
                    evaluate_message(program, &rule.message_expression, &plain, budget)
                });
            let (error, ends) = match message {
                MessageResult::Text(text) => (rule.error(field, &self.kind, &text), false),
                MessageResult::Fallback => (rule.error(field, &self.kind, &rule.message), false),
                MessageResult::CostExceeded(why) => (FieldError::invalid(field, self.kind.as_str(), &why), true),
            };
            if !rule.uses_old && call.unchanged {
                found.warnings.push(format!("{}: {}", error.field, error.message));
            } else {
                found.errors.push(error);
            }
            if ends {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }
}

fn bindings<'a>(call: &RuleInput<'a>) -> Bindings<'a> {
    Bindings::new().with_schema("self", call.value, call.schema)
}

fn evaluate_message(program: &Program, source: &str, bindings: &Bindings<'_>, budget: &mut Budget) -> MessageResult {
    let text = match program.evaluate(bindings, budget) {
        Ok(Result::String(text)) => text,
        Ok(_) | Err(EvalError::Failed(_) | EvalError::NoOverload(_)) => return MessageResult::Fallback,
        Err(EvalError::BudgetExhausted) => {
            let why = "messageExpression evaluation failed due to running out of cost budget, no further validation rules will be run";
            return MessageResult::CostExceeded(why.to_owned());
        }
        Err(EvalError::CostLimit) => {
            let source = go_quoted(source);
            return MessageResult::CostExceeded(format!(
                "no further validation rules will be run due to call cost exceeds limit for messageExpression: {source}"
            ));
        }
    };
    match text.trim() {
        message if message.is_empty() || message.len() > MESSAGE_BYTES_MAX || message.contains('\n') => {
            MessageResult::Fallback
        }
        message => MessageResult::Text(message.to_owned()),
    }
}
