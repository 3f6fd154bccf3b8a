//! OpenAPI schema violations and their conversion to field errors.

use std::collections::BTreeSet;

use engenho_validation::FieldError;
use serde_json::Value;

use super::ROOT_PATH;
use crate::go;

/// Maximum number of errors reported for one object.
const ERRORS_MAX: usize = 1000;

/// Category of a violation, which determines the type of the field error.
#[derive(Debug, Clone)]
pub(super) enum Kind {
    /// A required value is missing.
    Required,
    /// The value is not in the `enum`.
    Enum { value: Value, allowed: Vec<Value> },
    /// The string is longer than this many characters.
    TooLong(i64),
    /// More items or properties than allowed.
    TooMany { actual: usize, max: i64 },
    /// The value has the wrong type. Holds the name of its actual type.
    Type(Value),
    /// Any other invalid value.
    Invalid(Value),
    /// `allOf`, `anyOf`, `oneOf` or `not` failed, or a number does not fit its format. Reported without a field path.
    Combined,
}

/// A schema violation.
#[derive(Debug, Clone)]
pub(super) struct Violation {
    /// Path relative to the validated value; empty for the value itself.
    pub name: String,
    /// Message. Violations with the same message are reported once.
    pub text: String,
    pub kind: Kind,
}

/// Result of validating a value.
#[derive(Debug, Default)]
pub(super) struct ValidationResult {
    pub violations: Vec<Violation>,
    /// Number of checks that passed. Used to pick the closest of several alternatives.
    pub matches: usize,
}

impl ValidationResult {
    /// Returns whether there are no violations.
    pub(crate) fn is_valid(&self) -> bool {
        self.violations.is_empty()
    }

    /// Adds a violation.
    pub(crate) fn add(&mut self, name: &str, text: String, kind: Kind) {
        let name = name.to_owned();
        self.violations.push(Violation { name, text, kind });
    }

    /// Merges the result of another validation into this one.
    pub(crate) fn merge(&mut self, other: ValidationResult) {
        self.violations.extend(other.violations);
        self.matches += other.matches;
    }

    /// Converts the distinct violations to field errors under `prefix`.
    pub(crate) fn into_errors(self, prefix: &str) -> Vec<FieldError> {
        let mut seen = BTreeSet::new();
        let violations = self
            .violations
            .into_iter()
            .filter(|violation| seen.insert(violation.text.clone()));
        violations
            .take(ERRORS_MAX)
            .collect::<Vec<_>>()
            .iter()
            .map(|violation| error(violation, prefix))
            .collect()
    }
}

fn field_path(prefix: &str, name: &str) -> String {
    let name = name.strip_prefix('.').unwrap_or(name);
    match (prefix, name) {
        ("", "") => ROOT_PATH.to_owned(),
        (prefix, "") => prefix.to_owned(),
        ("", name) => name.to_owned(),
        (prefix, name) => format!("{prefix}.{name}"),
    }
}

fn size(max: i64) -> usize {
    usize::try_from(max).unwrap_or_default()
}

fn error(violation: &Violation, prefix: &str) -> FieldError {
    let field = field_path(prefix, &violation.name);
    match &violation.kind {
        Kind::Required => FieldError::required(field, ""),
        Kind::Enum { value, allowed } => {
            let allowed: Vec<String> = allowed
                .iter()
                .map(|value| value.as_str().map_or_else(|| go::json(value), str::to_owned))
                .collect();
            let allowed: Vec<&str> = allowed.iter().map(String::as_str).collect();
            match value {
                Value::Number(number) if number.is_f64() => {
                    FieldError::not_supported_printed(field, &go::number(number), &allowed)
                }
                value => FieldError::not_supported(field, value.clone(), &allowed),
            }
        }
        Kind::TooLong(max) => FieldError::too_long(field, size(*max)),
        Kind::TooMany { actual, max } => FieldError::too_many(field, *actual, size(*max)),
        Kind::Type(value) => FieldError::type_invalid(field, value.clone(), &violation.text),
        Kind::Invalid(value) => go::invalid(&field, value, &violation.text),
        Kind::Combined => FieldError::invalid(field_path(prefix, ""), "", &violation.text),
    }
}
