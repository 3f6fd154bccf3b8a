//! Field accessors for JSON objects that have not been validated. A field that is missing or has the wrong type reads
//! as its zero value, and writing to a value of the wrong type does nothing.

use serde_json::{Map, Value};

/// Returns a string, or `""`.
#[inline]
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns a string if there is one, even an empty one.
#[inline]
pub fn optional_text(value: &Value) -> Option<&str> {
    value.as_str()
}

/// Returns the items of an array, or an empty slice.
#[inline]
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Iterates over the items of an array as strings.
#[inline]
pub fn texts(value: &Value) -> impl Iterator<Item = &str> {
    items(value).iter().map(text)
}

/// Returns the entries of an object, sorted by key.
pub fn entries(value: &Value) -> Vec<(&str, &Value)> {
    let mut entries: Vec<(&str, &Value)> = fields(value).map(|(k, v)| (k.as_str(), v)).collect();
    entries.sort_by_key(|(key, _)| *key);
    entries
}

/// Iterates over the entries of an object.
#[inline]
pub fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flat_map(Map::iter)
}

/// Returns the number of items of an array or entries of an object.
#[inline]
pub fn count(value: &Value) -> usize {
    match value {
        Value::Array(items) => items.len(),
        Value::Object(entries) => entries.len(),
        _ => 0,
    }
}

/// Returns `false` only for an array, object or string that is not empty.
#[inline]
pub fn is_empty(value: &Value) -> bool {
    count(value) == 0 && text(value).is_empty()
}

/// Returns an integer, or 0.
#[inline]
pub fn int(value: &Value) -> i64 {
    optional_int(value).unwrap_or_default()
}

/// Returns an integer if there is one.
#[inline]
pub fn optional_int(value: &Value) -> Option<i64> {
    value.as_i64()
}

/// Returns a boolean, or `false`.
#[inline]
pub fn flag(value: &Value) -> bool {
    value.as_bool().unwrap_or_default()
}

/// Returns whether a value is present and not null.
#[inline]
pub fn given(value: &Value) -> bool {
    !value.is_null()
}

/// Returns whether two values in canonical form are equal. Absent, null and an empty list do not differ; `{}` and `""` do,
/// because decoding keeps them only where they mean something.
pub fn same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(x), Value::Object(y)) => {
            let none = &Value::Null;
            x.iter().all(|(k, v)| same(v, y.get(k).unwrap_or(none)))
                && y.iter().all(|(k, v)| x.contains_key(k) || same(none, v))
        }
        (Value::Array(x), Value::Array(y)) => x.len() == y.len() && x.iter().zip(y).all(|(a, b)| same(a, b)),
        (Value::Null, Value::Array(items)) | (Value::Array(items), Value::Null) => items.is_empty(),
        _ => a == b,
    }
}

/// Returns whether an update changes only fields that the garbage collector writes, or that the server maintains. Those
/// grant nothing.
pub fn differs_only_in_gc_fields(new: &Value, old: &Value) -> bool {
    let strip = |value: &Value| {
        let mut value = value.clone();
        if let Some(meta) = value.get_mut("metadata").and_then(Value::as_object_mut) {
            for field in ["ownerReferences", "finalizers", "managedFields", "resourceVersion"] {
                meta.remove(field);
            }
        }
        value
    };
    strip(new) == strip(old)
}

/// Returns whether a value is null or an empty array, object or string. Unlike [`is_empty`], it is `false` for numbers
/// and booleans.
#[inline]
pub fn is_nothing(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty(),
        Value::String(text) => text.is_empty(),
        _ => false,
    }
}

/// Returns the value at a path of field names joined by dots, or null.
#[inline]
pub fn at<'a>(value: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(value, |value, field| &value[field])
}

/// Returns an object's `metadata.uid`, or `""`.
#[inline]
pub fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}

/// Iterates mutably over the items of the array in a field.
pub fn items_mut<'a>(object: &'a mut Value, field: &str) -> impl Iterator<Item = &'a mut Value> {
    let array = object.get_mut(field).and_then(Value::as_array_mut);
    array.into_iter().flatten()
}

/// Returns the object in a field, and creates it if the field is missing or null. `None` if the field has another type.
pub fn ensure_object<'a>(object: &'a mut Value, field: &str) -> Option<&'a mut Value> {
    let value = object.as_object_mut()?.entry(field).or_insert(Value::Null);
    if value.is_null() {
        *value = Value::Object(Map::new());
    }
    value.is_object().then_some(value)
}

/// Returns the array in a field, and creates it if the field is missing or null. `None` if the field has another type.
pub fn ensure_array<'a>(object: &'a mut Value, field: &str) -> Option<&'a mut Vec<Value>> {
    let value = object.as_object_mut()?.entry(field).or_insert(Value::Null);
    if value.is_null() {
        *value = Value::Array(Vec::new());
    }
    value.as_array_mut()
}

/// Sets a field of an object.
pub fn set(object: &mut Value, field: &str, value: impl Into<Value>) {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(field.to_owned(), value.into());
    }
}

/// Sets a field of an object to a copy of `value`, or removes the field if `value` is null.
pub fn put(object: &mut Value, field: &str, value: &Value) {
    if let Some(fields) = object.as_object_mut() {
        match value {
            Value::Null => fields.remove(field),
            value => fields.insert(field.to_owned(), value.clone()),
        };
    }
}

/// Adds a condition to `status.conditions`, or replaces the one of its type in place. The transition time is `now`
/// unless the condition already had that status.
pub fn set_condition(object: &mut Value, mut condition: Value, now: &str) {
    let Some(conditions) = ensure_object(object, "status").and_then(|status| ensure_array(status, "conditions")) else {
        return;
    };
    set(&mut condition, "lastTransitionTime", now);
    match conditions.iter_mut().find(|old| old["type"] == condition["type"]) {
        Some(old) => {
            if old["status"] == condition["status"] {
                set(&mut condition, "lastTransitionTime", old["lastTransitionTime"].clone());
            }
            *old = condition;
        }
        None => conditions.push(condition),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn absent_equals_null_and_empty_array() {
        assert!(same(&json!({"a": 1, "b": []}), &json!({"a": 1, "c": null})));
        assert!(!same(&json!({"a": 1}), &json!({"a": 2})));
        assert!(!same(&json!([1]), &json!([])));
    }

    #[test]
    fn empty_structure_or_string_differs_from_absent() {
        assert!(!same(&json!({"selector": {}}), &json!({})));
        assert!(!same(&json!({}), &json!({"key": ""})));
    }

    #[test]
    fn writers_create_missing_fields_and_keep_other_types() {
        let mut value = json!({"text": "x", "old": 1});
        set(ensure_object(&mut value, "spec").unwrap(), "a", 1);
        ensure_array(&mut value, "list").unwrap().push(json!(2));
        assert!(ensure_object(&mut value, "text").is_none() && ensure_array(&mut value, "text").is_none());
        put(&mut value, "old", &Value::Null);
        assert_eq!(value, json!({"text": "x", "spec": {"a": 1}, "list": [2]}));
        assert_eq!(int(at(&value, "spec.a")), 1);
    }

    #[test]
    fn wrong_types_read_as_zero_values() {
        let value = json!({"a": 1});
        assert_eq!(text(&value["a"]["b"]), "");
        assert_eq!(items(&value), &[] as &[Value]);
        assert_eq!(int(&value), 0);
    }
}
