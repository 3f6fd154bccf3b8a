//! The difference between two versions of an object, as a list of fields.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::api::{FieldChange, HIDDEN};
use crate::churn;

/// Maximum number of listed fields.
const CHANGES_MAX: usize = 50;
/// Maximum length of a value or a path, in characters.
const TEXT_CHARS_MAX: usize = 400;
/// Number of equal characters that a shortened value keeps before the first difference.
const CONTEXT_CHARS: usize = 60;
/// kubectl's copy of the whole object.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The fields of an encrypted object whose values are shown. Labels and annotations may hold a copy or a hash.
const PUBLIC: [&str; 3] = ["immutable", "metadata.finalizers", "metadata.ownerReferences"];

/// The changed fields, and the number of further ones.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Diff {
    pub changes: Vec<FieldChange>,
    pub more: usize,
    is_secret: bool,
}

impl Diff {
    /// Compares all but the status and the server's bookkeeping. With `is_secret`, it shows only which fields changed.
    pub(crate) fn of(old: &Value, new: &Value, is_secret: bool) -> Self {
        let mut diff = Self {
            is_secret,
            ..Self::default()
        };
        diff.compare("", Some(old), Some(new));
        diff
    }

    fn compare(&mut self, path: &str, old: Option<&Value>, new: Option<&Value>) {
        let (old, new) = (old.filter(|old| !old.is_null()), new.filter(|new| !new.is_null()));
        if old == new {
            return;
        }
        let is_item = path.ends_with(']') && (old.is_none() || new.is_none());
        if !is_item && [old, new].into_iter().flatten().all(Value::is_object) {
            let maps = [old, new].into_iter().flatten().filter_map(Value::as_object);
            let names: BTreeSet<&String> = maps.flat_map(|map| map.keys()).collect();
            if !names.is_empty() {
                for name in names.into_iter().filter(|name| !is_ignored(path, name)) {
                    let (old, new) = (old.and_then(|old| old.get(name)), new.and_then(|new| new.get(name)));
                    self.compare(&field(path, name), old, new);
                }
                return;
            }
        }
        if let (Some(Value::Array(old)), Some(Value::Array(new)), false) = (old, new, self.is_secret) {
            if let Some((old, new)) = by_name(old).zip(by_name(new)).filter(|(old, new)| old != new) {
                for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
                    self.compare(
                        &format!("{path}[{name}]"),
                        old.get(name).copied(),
                        new.get(name).copied(),
                    );
                }
                return;
            }
            if old.len() == new.len() {
                for (index, (old, new)) in old.iter().zip(new).enumerate() {
                    self.compare(&format!("{path}[{index}]"), Some(old), Some(new));
                }
                return;
            }
        }
        self.add(path, old, new);
    }

    fn add(&mut self, path: &str, old: Option<&Value>, new: Option<&Value>) {
        if self.changes.len() == CHANGES_MAX {
            self.more += 1;
            return;
        }
        let hidden = self.is_secret && !PUBLIC.contains(&path);
        let (old, new) = match hidden {
            true => (old.map(|_| HIDDEN.into()), new.map(|_| HIDDEN.into())),
            false => shortened(old, new),
        };
        let path = excerpt(path, 0);
        self.changes.push(FieldChange { path, old, new, hidden });
    }
}

fn is_ignored(path: &str, name: &str) -> bool {
    match path {
        "" => matches!(name, "status" | "apiVersion"),
        "metadata" => matches!(name, "resourceVersion" | "managedFields" | "generation"),
        "metadata.annotations" => name == LAST_APPLIED || churn::is_status_annotation(name.as_bytes()),
        _ => false,
    }
}

fn field(path: &str, name: &str) -> String {
    let is_plain = !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    match (is_plain, path) {
        (true, "") => name.to_owned(),
        (true, _) => format!("{path}.{name}"),
        (false, _) => format!("{path}[{}]", Value::from(name)),
    }
}

/// Returns the items of a list by their names, if each has its own.
fn by_name(items: &[Value]) -> Option<BTreeMap<&str, &Value>> {
    let named = items.iter().map(|item| Some((item.get("name")?.as_str()?, item)));
    named
        .collect::<Option<BTreeMap<_, _>>>()
        .filter(|named| named.len() == items.len())
}

/// Replaces long values with excerpts of their text, which start near the first difference.
fn shortened(old: Option<&Value>, new: Option<&Value>) -> (Option<Value>, Option<Value>) {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let texts = [old, new].map(|value| value.map(text).unwrap_or_default());
    if texts.iter().all(|text| text.chars().nth(TEXT_CHARS_MAX).is_none()) {
        return (old.cloned(), new.cloned());
    }
    let equal = texts[0]
        .chars()
        .zip(texts[1].chars())
        .take_while(|(a, b)| a == b)
        .count();
    let cut = |text: &str| Value::from(excerpt(text, equal.saturating_sub(CONTEXT_CHARS)));
    (old.map(|_| cut(&texts[0])), new.map(|_| cut(&texts[1])))
}

/// Returns a bounded part of a text from the character `start` on, with an ellipsis for each cut.
pub(crate) fn excerpt(text: &str, start: usize) -> String {
    let mut rest = text.chars().skip(start);
    let mut out = String::from(if start > 0 { "…" } else { "" });
    out.extend(rest.by_ref().take(TEXT_CHARS_MAX));
    out.extend(rest.next().map(|_| '…'));
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(old: Value, new: Value, is_secret: bool) -> Vec<String> {
        let text = |value: &Option<Value>| value.as_ref().map_or("-".to_owned(), Value::to_string);
        let changes = Diff::of(&old, &new, is_secret).changes;
        let line = |change: &FieldChange| format!("{} {} {}", change.path, text(&change.old), text(&change.new));
        changes.iter().map(line).collect()
    }

    #[test]
    fn fields_are_named_by_path_and_list_items_by_name() {
        let old = json!({"metadata": {"generation": 1}, "status": {"a": 1},
            "spec": {"containers": [{"name": "a", "image": "x:1", "args": ["1", "2"]}, {"name": "b"}]}});
        let new = json!({"metadata": {"generation": 2, "labels": {"a.b/c": "d"}},
            "spec": {"containers": [{"name": "a", "image": "x:2", "args": ["1", "3"]}]}});
        let expected = [
            r#"metadata.labels["a.b/c"] - "d""#,
            r#"spec.containers[a].args[1] "2" "3""#,
            r#"spec.containers[a].image "x:1" "x:2""#,
            r#"spec.containers[b] {"name":"b"} -"#,
        ];
        assert_eq!(lines(old, new, false), expected);
    }

    #[test]
    fn secrets_show_no_value_anywhere() {
        let secret = |value: &str| {
            json!({"metadata": {"labels": {"hash": value}, "annotations": {LAST_APPLIED: value, "copy": value}},
                "data": {"password": value}, "list": [{"name": value}]})
        };
        let hidden = |path| format!(r#"{path} "(hidden)" "(hidden)""#);
        let expected = [
            "data.password",
            "list",
            "metadata.annotations.copy",
            "metadata.labels.hash",
        ]
        .map(hidden);
        assert_eq!(lines(secret("one"), secret("two"), true), expected);
        assert_eq!(
            lines(json!({}), json!({"data": {"a": "x"}}), true),
            [r#"data.a - "(hidden)""#]
        );
    }

    #[test]
    fn long_values_show_their_difference_and_long_lists_are_counted() {
        let long = |middle| json!({"a": format!("{0}{middle}{0}", "é".repeat(5000))});
        let line = lines(long("OLD"), long("NEW"), false).remove(0);
        assert!(line.contains("OLD") && line.contains("NEW") && line.chars().count() < 900);
        let many = Value::from_iter((0..70).map(|n| (format!("k{n}"), n)));
        let diff = Diff::of(&json!({}), &many, false);
        assert_eq!((diff.changes.len(), diff.more), (50, 20));
    }
}
