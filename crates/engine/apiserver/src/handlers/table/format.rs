//! Pieces that cells are put together from.

use engenho_apimachinery::json_selector;
use serde_json::Value;

/// The text, or `<none>`.
pub fn or_none(text: &str) -> Value {
    or(text, "<none>")
}

/// The text, or `<unset>`.
pub fn or_unset(text: &str) -> Value {
    or(text, "<unset>")
}

fn or(text: &str, otherwise: &str) -> Value {
    if text.is_empty() { otherwise.into() } else { text.into() }
}

/// Texts of a list.
pub fn texts(list: &Value) -> Vec<&str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect()
}

/// One text field of each element, joined.
pub fn column(list: &Value, field: &str, separator: &str) -> String {
    let found: Vec<&str> = list
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|item| item[field].as_str())
        .collect();
    found.join(separator)
}

/// Names and images of the containers of a pod template.
pub fn containers(spec: &Value) -> [Value; 2] {
    let list = &spec["containers"];
    [column(list, "name", ",").into(), column(list, "image", ",").into()]
}

/// Formats labels as `a=b,c=d`, or `<none>`.
pub fn labels(map: &Value) -> Value {
    or_none(&json_selector::format_labels(map))
}

/// Formats a LabelSelector in its string form, or `<none>`.
pub fn selector(selector: &Value) -> Value {
    or_none(&json_selector::format(selector))
}

/// Access modes in short.
pub fn access_modes(list: &Value) -> String {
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

/// At most `max` texts joined, and how many more there are.
pub fn limited(all: &[String], max: usize) -> String {
    if all.len() <= max {
        return all.join(",");
    }
    format!("{} + {} more...", all[..max].join(","), all.len() - max)
}

/// An IntOrString as text.
pub fn int_or_string(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}
