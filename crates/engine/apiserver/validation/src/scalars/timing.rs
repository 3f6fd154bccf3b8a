//! Validation of non-negative integers and of IntOrString percentages.

use engenho_apimachinery::json;
use serde_json::Value;

use super::formats::percent;
use crate::{FieldError, Path};

/// Upstream's message for a negative value.
pub const NEGATIVE: &str = "must be greater than or equal to 0";

/// Checks that a number, if set, is not negative.
pub fn non_negative(value: &Value, field: &Path) -> Vec<FieldError> {
    match json::optional_int(value) {
        Some(number) if number < 0 => vec![FieldError::invalid(field, number, NEGATIVE)],
        _ => Vec::new(),
    }
}

/// Checks that an IntOrString is a non-negative integer or a percentage.
pub fn non_negative_int_or_percent(value: &Value, field: &Path) -> Vec<FieldError> {
    match value {
        Value::String(text) => percent(text)
            .iter()
            .map(|wrong| FieldError::invalid(field, text.as_str(), wrong))
            .collect(),
        Value::Number(_) => non_negative(value, field),
        _ => vec![FieldError::invalid(
            field,
            Value::Null,
            "must be an integer or percentage (e.g '5%%')",
        )],
    }
}

/// Returns the number of a percentage such as `30%`.
pub fn percentage(value: &Value) -> Option<i64> {
    let text = json::optional_text(value)?;
    if !percent(text).is_empty() {
        return None;
    }
    text.trim_end_matches('%').parse().ok()
}

/// Checks that a percentage is at most 100%.
pub fn not_more_than_hundred_percent(value: &Value, field: &Path) -> Vec<FieldError> {
    match percentage(value) {
        Some(number) if number > 100 => vec![FieldError::invalid(
            field,
            value.clone(),
            "must not be greater than 100%",
        )],
        _ => Vec::new(),
    }
}

/// Returns the integer, or the number of the percentage without scaling it.
pub fn int_or_percent_value(value: &Value) -> i64 {
    percentage(value).unwrap_or_else(|| json::int(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn int_or_percent_is_validated() {
        let field = Path::Root.child("x");
        assert!(non_negative_int_or_percent(&json!("30%"), &field).is_empty());
        assert_eq!(non_negative_int_or_percent(&json!("30"), &field).len(), 1);
        assert_eq!(non_negative_int_or_percent(&json!(-1), &field).len(), 1);
        assert_eq!(not_more_than_hundred_percent(&json!("101%"), &field).len(), 1);
        assert_eq!(int_or_percent_value(&json!("7%")), 7);
    }
}
