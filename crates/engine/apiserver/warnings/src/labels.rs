//! Warnings for deprecated node labels in selectors (upstream `pkg/api/node`).

use std::fmt::Display;

use engenho_apimachinery::json::{entries, items, text, texts};
use engenho_validation::names::label_value;
use serde_json::Value;

/// Returns the deprecation message of a node label.
pub(crate) fn deprecated(label: &str) -> Option<&'static str> {
    Some(match label {
        "beta.kubernetes.io/arch" => "deprecated since v1.14; use \"kubernetes.io/arch\" instead",
        "beta.kubernetes.io/os" => "deprecated since v1.14; use \"kubernetes.io/os\" instead",
        "failure-domain.beta.kubernetes.io/region" => {
            "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead"
        }
        "failure-domain.beta.kubernetes.io/zone" => {
            "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead"
        }
        "beta.kubernetes.io/instance-type" => {
            "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead"
        }
        "app.kubernetes.io/created-by" => "deprecated since v1.9",
        "scheduler.alpha.kubernetes.io/preferAvoidPods" => "deprecated since v1.22; use Taints and Tolerations instead",
        "node-role.kubernetes.io/master" => "use \"node-role.kubernetes.io/control-plane\" instead",
        _ => return None,
    })
}

/// Returns the deprecated labels among a map's keys, with their messages. They are sorted; upstream's order is random.
pub(crate) fn in_keys(map: &Value) -> impl Iterator<Item = (&str, &'static str)> {
    entries(map)
        .into_iter()
        .filter_map(|(key, _)| Some((key, deprecated(key)?)))
}

/// Adds warnings for deprecated keys in selector expressions. `at` is the path of the list.
fn in_expressions(expressions: &Value, at: &str, also: fn(&Value, &str, &mut Vec<String>), warnings: &mut Vec<String>) {
    for (i, expression) in items(expressions).iter().enumerate() {
        let key = text(&expression["key"]);
        if let Some(message) = deprecated(key) {
            warnings.push(format!("{at}[{i}].key: {key} is {message}"));
        }
        also(expression, &format!("{at}[{i}].values"), warnings);
    }
}

/// Adds the warnings for a required node selector term.
pub(crate) fn in_required_term(term: &Value, at: impl Display, warnings: &mut Vec<String>) {
    let at = format!("{at}.matchExpressions");
    in_expressions(&term["matchExpressions"], &at, |_, _, _| {}, warnings);
}

/// Adds the warnings for a preferred node selector term, in which validation accepts invalid label values.
pub(crate) fn in_preferred_term(term: &Value, at: impl Display, warnings: &mut Vec<String>) {
    let at = format!("{at}.matchExpressions");
    in_expressions(&term["matchExpressions"], &at, values, warnings);
}

fn values(expression: &Value, at: &str, warnings: &mut Vec<String>) {
    for (i, value) in texts(&expression["values"]).enumerate() {
        for wrong in label_value(value) {
            warnings.push(format!("{at}[{i}]: {value} is invalid, {wrong}"));
        }
    }
}

/// Adds the warnings for a label selector over nodes.
pub(crate) fn in_selector(selector: &Value, at: &str, warnings: &mut Vec<String>) {
    let expressions = format!("{at}.matchExpressions");
    in_expressions(&selector["matchExpressions"], &expressions, |_, _, _| {}, warnings);
    for (label, message) in in_keys(&selector["matchLabels"]) {
        warnings.push(format!("{at}.matchLabels.{label}: {message}"));
    }
}
