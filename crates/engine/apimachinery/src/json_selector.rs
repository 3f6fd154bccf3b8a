//! Functions over a `LabelSelector` in a JSON object: matching without allocation, validity and formatting.

use serde_json::Value;

use crate::json::{count, fields, items, text, texts};
use crate::names;
use crate::selector::Operator;

/// Returns whether a selector matches a map of labels. A missing selector counts as empty and matches everything; an
/// unknown operator matches nothing.
pub fn matches(selector: &Value, labels: &Value) -> bool {
    fields(&selector["matchLabels"]).all(|(key, value)| labels.get(key).map(text) == Some(text(value)))
        && items(&selector["matchExpressions"]).iter().all(|expression| {
            let label = labels.get(text(&expression["key"])).map(text);
            let is_listed = |label: &str| texts(&expression["values"]).any(|value| value == label);
            Operator::parse(text(&expression["operator"])).is_some_and(|operator| operator.matches(label, is_listed))
        })
}

/// Returns whether a selector matches an object's `metadata.labels`. A missing selector matches nothing.
pub fn selects(selector: &Value, object: &Value) -> bool {
    selector.is_object() && matches(selector, &object["metadata"]["labels"])
}

/// Returns whether a selector is missing or has no requirements.
pub fn is_empty(selector: &Value) -> bool {
    count(&selector["matchLabels"]) + count(&selector["matchExpressions"]) == 0
}

/// Returns whether upstream's `LabelSelectorAsSelector` accepts a selector: its keys, values and operators are valid.
pub fn is_valid(selector: &Value) -> bool {
    let is_key = |key: &str| names::qualified(key).is_empty();
    let is_value = |value: &Value| names::label_value(text(value)).is_empty();
    fields(&selector["matchLabels"]).all(|(key, value)| is_key(key) && is_value(value))
        && items(&selector["matchExpressions"]).iter().all(|expression| {
            let values = items(&expression["values"]);
            let operator = Operator::parse(text(&expression["operator"]));
            operator.is_some_and(|operator| operator.takes_values() != values.is_empty())
                && is_key(text(&expression["key"]))
                && values.iter().all(is_value)
        })
}

/// Formats a selector in the string form, with keys and values sorted as upstream sorts them: `a=b,c in (d,e),!f`.
pub fn format(selector: &Value) -> String {
    let pairs = fields(&selector["matchLabels"]);
    let mut terms: Vec<(&str, String)> = pairs
        .map(|(key, value)| (key.as_str(), format!("{key}={}", text(value))))
        .collect();
    for expression in items(&selector["matchExpressions"]) {
        let key = text(&expression["key"]);
        let mut values: Vec<&str> = texts(&expression["values"]).collect();
        values.sort_unstable();
        let term = match Operator::parse(text(&expression["operator"])) {
            Some(Operator::In) => format!("{key} in ({})", values.join(",")),
            Some(Operator::NotIn) => format!("{key} notin ({})", values.join(",")),
            Some(Operator::Exists) => key.to_owned(),
            Some(Operator::DoesNotExist) | None => format!("!{key}"),
        };
        terms.push((key, term));
    }
    terms.sort_by_key(|(key, _)| *key);
    let terms: Vec<String> = terms.into_iter().map(|(_, term)| term).collect();
    terms.join(",")
}

/// Formats a map of labels, such as the selector of a Service or ReplicationController: `a=b,c=d`.
pub fn format_labels(labels: &Value) -> String {
    let pairs = fields(labels).map(|(key, value)| format!("{key}={}", text(value)));
    pairs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn with_expression(operator: &str, values: &[&str]) -> Value {
        json!({"matchLabels": {"b": "1"}, "matchExpressions": [{"key": "a", "operator": operator, "values": values}]})
    }

    #[test]
    fn labels_and_expressions_must_all_match() {
        let selector = with_expression("NotIn", &["x"]);
        assert!(matches(&selector, &json!({"b": "1"})));
        assert!(!matches(&selector, &json!({"b": "1", "a": "x"})));
        assert!(!matches(&selector, &Value::Null));
        assert!(!matches(&with_expression("Gt", &["1"]), &json!({"b": "1", "a": "2"})));
    }

    #[test]
    fn empty_selector_selects_everything_and_missing_selector_nothing() {
        let object = json!({"metadata": {}});
        assert!(selects(&json!({}), &object) && !selects(&Value::Null, &object));
        assert!(is_empty(&json!({"matchLabels": {}})) && !is_empty(&with_expression("Exists", &[])));
    }

    #[test]
    fn validity_covers_keys_values_and_operators() {
        assert!(is_valid(&with_expression("In", &["x"])) && is_valid(&with_expression("Exists", &[])));
        assert!(!is_valid(&with_expression("In", &[])) && !is_valid(&with_expression("Exists", &["x"])));
        assert!(!is_valid(&with_expression("In", &["-"])) && !is_valid(&with_expression("Like", &["x"])));
        assert!(!is_valid(&json!({"matchLabels": {"-": "x"}})));
    }

    #[test]
    fn format_sorts_keys_and_values() {
        assert_eq!(format(&with_expression("In", &["y", "x"])), "a in (x,y),b=1");
        assert_eq!(format(&with_expression("DoesNotExist", &[])), "!a,b=1");
        assert_eq!(format_labels(&json!({"b": "1", "a": ""})), "a=,b=1");
    }
}
