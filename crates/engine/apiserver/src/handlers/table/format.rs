//! Formatting helpers of the table printers.

use engenho_apimachinery::json_selector;
use serde_json::Value;

/// Returns the text, or `<none>` if it is empty.
pub(crate) fn or_none(text: &str) -> Value {
    or(text, "<none>")
}

/// Returns the text, or `<unset>` if it is empty.
pub(crate) fn or_unset(text: &str) -> Value {
    or(text, "<unset>")
}

fn or(text: &str, otherwise: &str) -> Value {
    if text.is_empty() { otherwise.into() } else { text.into() }
}

/// Returns the strings of a JSON array.
pub(crate) fn texts(list: &Value) -> Vec<&str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect()
}

/// Joins one string field of each element.
pub(crate) fn column(list: &Value, field: &str, separator: &str) -> String {
    let found: Vec<&str> = list
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|item| item[field].as_str())
        .collect();
    found.join(separator)
}

/// Returns the Containers and Images cells of a pod spec.
pub(crate) fn containers(spec: &Value) -> [Value; 2] {
    let list = &spec["containers"];
    [column(list, "name", ",").into(), column(list, "image", ",").into()]
}

/// Formats labels as `a=b,c=d`, or `<none>`.
pub(crate) fn labels(map: &Value) -> Value {
    or_none(&json_selector::format_labels(map))
}

/// Formats a LabelSelector in its string form, or `<none>`.
pub(crate) fn selector(selector: &Value) -> Value {
    or_none(&json_selector::format(selector))
}

/// Abbreviates access modes, such as `RWO,ROX`.
pub(crate) fn access_modes(list: &Value) -> String {
    let short = |mode: &&str| match *mode {
        "ReadWriteOnce" => "RWO",
        "ReadOnlyMany" => "ROX",
        "ReadWriteMany" => "RWX",
        "ReadWriteOncePod" => "RWOP",
        _ => "",
    };
    let have = texts(list);
    let order = ["ReadWriteOnce", "ReadOnlyMany", "ReadWriteMany", "ReadWriteOncePod"];
    let sorted: Vec<&str> = order.iter().filter(|mode| have.contains(*mode)).map(short).collect();
    sorted.join(",")
}

/// Joins at most `max` strings and appends the number of further ones.
pub(crate) fn limited(all: &[String], max: usize) -> String {
    if all.len() <= max {
        return all.join(",");
    }
    format!("{} + {} more...", all[..max].join(","), all.len() - max)
}

/// Formats an IntOrString.
pub(crate) fn int_or_string(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}
