//! Compile checks and cost estimation for the CEL rules of a CRD schema (`x-kubernetes-validations`).

use engenho_apimachinery::json::{flag, given, items, text};
use engenho_cel::{Type, escape, max_cardinality, type_of_schema};
use engenho_features::Features;
use serde_json::Value;

use super::internal::RULE;
use crate::rules::{CompiledRule, Scope};
use crate::shared::Errors;
use crate::{FieldError, Path, gojson};

/// Maximum estimated cost of one expression.
const COST_MAX: u64 = 10_000_000;
/// Maximum estimated cost of all expressions in a schema.
const TOTAL_COST_MAX: u64 = 100_000_000;
/// Maximum number of rules in a schema. They are compiled during the request.
const RULES_MAX: usize = 10_000;
/// Number of the most expensive rules that are reported when the total cost is exceeded.
const REPORTED_MAX: usize = 4;
const HINT: &str = "try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared";

/// Accumulates the estimated cost and the errors of all rules in a schema.
#[derive(Debug)]
pub(super) struct RuleChecker {
    features: Features,
    errors: Errors,
    /// Number of rules visited.
    count: usize,
    total: u64,
    /// Paths and costs of the most expensive rules, in descending order.
    expensive: Vec<(String, u64)>,
}

/// CEL type and cardinality of a schema node (upstream `CELSchemaContext`).
#[derive(Debug, Clone)]
pub(super) struct CelContext {
    /// The CEL type of the node. Set only if the node or an ancestor has rules.
    of: Option<Type>,
    /// Maximum number of values of this node in one object. `None` if unbounded.
    cardinality: Option<u64>,
    /// True if the schema describes a whole object.
    root: bool,
}

impl CelContext {
    /// Returns the context of the root of a schema.
    pub(crate) fn root(schema: &Value) -> Self {
        Self {
            of: None,
            cardinality: Some(1),
            root: true,
        }
        .with_rules(schema)
    }

    fn with_rules(mut self, schema: &Value) -> Self {
        if self.of.is_none() && !items(&schema["x-kubernetes-validations"]).is_empty() {
            self.of = type_of_schema(schema, self.root, "self");
        }
        self
    }

    fn below(&self, above: &Value, inner: &Value, of: impl FnOnce(&Type) -> Option<Type>) -> Self {
        let of = self.of.as_ref().and_then(of);
        let factor = elements_max(above);
        Self {
            of,
            cardinality: self.cardinality.zip(factor).map(|(a, b)| a.saturating_mul(b)),
            root: flag(&inner["x-kubernetes-embedded-resource"]),
        }
        .with_rules(inner)
    }

    /// Returns the context of the property `name`.
    pub(crate) fn property(&self, above: &Value, inner: &Value, name: &str) -> Self {
        self.below(above, inner, |of| match of {
            Type::Struct(of) => of.fields.get(&escape(name)?).cloned(),
            _ => None,
        })
    }

    /// Returns the context of a list's items or a map's values.
    pub(crate) fn element(&self, above: &Value, inner: &Value) -> Self {
        self.below(above, inner, |of| match of {
            Type::List(of) | Type::Map(_, of) => Some((**of).clone()),
            _ => None,
        })
    }
}

/// Returns the maximum number of child values per value of `schema`. `None` if unbounded.
fn elements_max(schema: &Value) -> Option<u64> {
    let limit = |key: &str| Some(schema[key].as_i64()?.max(0).unsigned_abs());
    match text(&schema["type"]) {
        "object" if given(&schema["additionalProperties"]) => limit("maxProperties"),
        "array" => limit("maxItems"),
        _ => Some(1),
    }
}

impl RuleChecker {
    pub(crate) fn new(features: Features) -> Self {
        Self {
            features,
            errors: Errors::new(),
            count: 0,
            total: 0,
            expensive: Vec::new(),
        }
    }

    /// Checks the rules of a node. `uncorrelatable` is the outermost ancestor below which old values cannot be
    /// correlated with new ones.
    pub(crate) fn check(
        &mut self,
        schema: &Value,
        cel: &CelContext,
        uncorrelatable: Option<&Path<'_>>,
        path: &Path<'_>,
    ) {
        let rules = items(&schema["x-kubernetes-validations"]);
        if rules.is_empty() {
            return;
        }
        let at = path.child("x-kubernetes-validations");
        let Some(of) = &cel.of else {
            let detail = "internal error: failed to construct type information for x-kubernetes-validations rules: unable to convert structural schema to CEL declarations";
            self.errors.push(FieldError::internal(at, detail));
            return;
        };
        let before = self.count;
        self.count = before.saturating_add(rules.len());
        if self.count > RULES_MAX {
            if before <= RULES_MAX {
                let detail = format!("a schema must not have more than {RULES_MAX} rules");
                self.errors.push(FieldError::forbidden(at, &detail));
            }
            return;
        }
        let scope = Scope::for_new_rules(of.clone(), self.features);
        for (i, rule) in rules.iter().enumerate() {
            let here = at.index(i);
            let field = here.child("rule");
            let compiled = CompiledRule::of(rule, &scope);
            let cost = compiled.program.as_ref().map_or(0, |program| {
                let often = cel.cardinality.unwrap_or_else(|| max_cardinality(schema));
                program
                    .max_cost_at(schema, cel.root, self.features)
                    .saturating_mul(often)
            });
            self.spend(cost, "estimated rule cost", &field);
            if let Some(error) = &compiled.error {
                self.errors.push(gojson::invalid(field, &RULE, rule, error));
            }
            let field = here.child("messageExpression");
            if let Some(error) = &compiled.message_error {
                self.errors.push(gojson::invalid(field, &RULE, rule, error));
            } else if let Some(message) = &compiled.message {
                let cost = message.max_cost_at(schema, cel.root, self.features);
                self.spend(cost, "estimated messageExpression cost", &field);
            }
            let optional = &rule["optionalOldSelf"];
            match (compiled.uses_old, uncorrelatable) {
                (true, Some(above)) => {
                    let above = String::from(above);
                    let detail =
                        format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {above}");
                    let condition = rule["rule"].clone();
                    self.errors
                        .push(FieldError::invalid(here.child("rule"), condition, &detail));
                }
                (false, _) if given(optional) => {
                    let detail = "may not be set if oldSelf is not used in rule";
                    let field = here.child("optionalOldSelf");
                    self.errors.push(FieldError::invalid(field, optional.clone(), detail));
                }
                _ => {}
            }
        }
    }

    fn spend(&mut self, cost: u64, what: &str, path: &Path<'_>) {
        if cost > COST_MAX {
            self.errors
                .push(FieldError::forbidden(path, &budget_exceeded(what, cost, COST_MAX)));
        }
        self.total = self.total.saturating_add(cost);
        if cost < TOTAL_COST_MAX / 100 {
            return;
        }
        let at = self.expensive.partition_point(|(_, other)| *other >= cost);
        self.expensive.insert(at, (path.into(), cost));
        self.expensive.truncate(REPORTED_MAX);
    }

    /// Returns the errors, including that for the total cost of the schema at `path`.
    pub(crate) fn into_errors(self, path: &Path<'_>) -> Errors {
        let mut errors = self.errors;
        if self.total > TOTAL_COST_MAX {
            let detail = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            errors.extend(
                self.expensive
                    .iter()
                    .map(|(field, _)| FieldError::forbidden(field, detail)),
            );
            let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
            errors.push(FieldError::forbidden(
                path,
                &budget_exceeded(what, self.total, TOTAL_COST_MAX),
            ));
        }
        errors
    }
}

fn budget_exceeded(what: &str, cost: u64, max: u64) -> String {
    let factor = cost as f64 / max as f64;
    let factor = match factor {
        factor if factor > 100.0 => "more than 100x".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}x"),
        factor => format!("{factor:.1}x"),
    };
    format!("{what} exceeds budget by factor of {factor} ({HINT})")
}
