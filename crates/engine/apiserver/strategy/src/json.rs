//! Path-based access to JSON objects. Values of an unexpected type are left for validation to reject.
//!
//! A path is field names joined by dots. In a pattern, `*` also matches every list item or map value, and `a|b` matches
//! both fields.

pub(crate) use engenho_apimachinery::json::{at, set_condition};
use serde_json::{Map, Value};

/// Returns the value at a path for writing, if it exists.
pub(crate) fn at_mut<'a>(value: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    path.split('.').try_fold(value, |value, field| value.get_mut(field))
}

/// Sets the value at a path, creating missing parents.
pub(crate) fn set(value: &mut Value, path: &str, to: impl Into<Value>) {
    let mut current = value;
    for field in path.split('.') {
        if current.is_null() {
            *current = Value::Object(Map::new());
        }
        let Value::Object(map) = current else { return };
        current = map.entry(field).or_insert(Value::Null);
    }
    *current = to.into();
}

/// Sets the value at a path, or removes the field if `to` is null.
pub(crate) fn put(value: &mut Value, path: &str, to: Value) {
    if to.is_null() {
        remove(value, path);
    } else {
        set(value, path, to);
    }
}

/// Copies the value at a path from `old` to `new`.
pub(crate) fn restore(new: &mut Value, old: &Value, path: &str) {
    let stored = at(old, path);
    if stored.is_null() || at(new, path) != stored {
        put(new, path, stored.clone());
    }
}

/// Splits at the first separator. Patterns are too short to repay the setup of `str::split_once`.
fn cut(text: &str, separator: u8) -> (&str, &str) {
    let at = text.bytes().position(|byte| byte == separator);
    at.map_or((text, ""), |at| (&text[..at], &text[at + 1..]))
}

fn alternatives(mut fields: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let first;
        (first, fields) = cut(fields, b'|');
        (!first.is_empty()).then_some(first)
    })
}

/// Calls `action` on every value that matches a pattern.
pub(crate) fn for_each(value: &mut Value, pattern: &str, action: &mut dyn FnMut(&mut Value)) {
    if pattern.is_empty() {
        return action(value);
    }
    let (head, rest) = cut(pattern, b'.');
    match (head, value) {
        ("*", Value::Array(items)) => items.iter_mut().for_each(|item| for_each(item, rest, action)),
        ("*", Value::Object(map)) => map.values_mut().for_each(|item| for_each(item, rest, action)),
        (_, Value::Object(map)) => {
            for field in alternatives(head) {
                if let Some(child) = map.get_mut(field) {
                    for_each(child, rest, action);
                }
            }
        }
        _ => {}
    }
}

/// Returns whether any value that matches a pattern passes `test`.
pub(crate) fn any(value: &Value, pattern: &str, test: &dyn Fn(&Value) -> bool) -> bool {
    if pattern.is_empty() {
        return test(value);
    }
    let (head, rest) = cut(pattern, b'.');
    match (head, value) {
        ("*", Value::Array(items)) => items.iter().any(|item| any(item, rest, test)),
        ("*", Value::Object(map)) => map.values().any(|item| any(item, rest, test)),
        (_, Value::Object(map)) => {
            let mut children = alternatives(head).filter_map(|field| map.get(field));
            children.any(|child| any(child, rest, test))
        }
        _ => false,
    }
}

/// Removes every field that matches a pattern.
pub(crate) fn remove(value: &mut Value, pattern: &str) {
    let (parents, fields) = pattern.rsplit_once('.').unwrap_or(("", pattern));
    for_each(value, parents, &mut |parent| {
        if let Value::Object(map) = parent {
            for field in alternatives(fields) {
                map.remove(field);
            }
        }
    });
}

/// Returns whether a field is set: neither null nor an empty list.
pub(crate) fn is_set(value: &Value) -> bool {
    !value.is_null() && value.as_array().is_none_or(|items| !items.is_empty())
}
