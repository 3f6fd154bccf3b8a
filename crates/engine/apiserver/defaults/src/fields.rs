//! Helpers for reading and defaulting the fields of JSON objects. They tolerate values of any type.

use serde_json::{Map, Value};

/// The fields of a JSON object.
pub(crate) type Fields = Map<String, Value>;

/// Returns true if a field is absent or null.
pub(crate) fn is_missing(map: &Fields, field: &str) -> bool {
    map.get(field).is_none_or(Value::is_null)
}

/// Sets a field that is absent or null. An explicit zero value is kept.
pub(crate) fn set_if_missing(map: &mut Fields, field: &str, value: impl Into<Value>) {
    if is_missing(map, field) {
        map.insert(field.to_owned(), value.into());
    }
}

/// Sets a string field that is missing or empty.
pub(crate) fn set_if_empty(map: &mut Fields, field: &str, value: &str) {
    if map.get(field).is_none_or(|have| have.is_null() || have == "") {
        map.insert(field.to_owned(), value.into());
    }
}

/// Sets a numeric field that is missing or zero.
pub(crate) fn set_if_zero(map: &mut Fields, field: &str, value: impl Into<Value>) {
    if map
        .get(field)
        .is_none_or(|have| have.is_null() || have.as_f64() == Some(0.0))
    {
        map.insert(field.to_owned(), value.into());
    }
}

/// Returns true if a list or map is missing or empty.
pub(crate) fn is_empty_or_missing(map: &Fields, field: &str) -> bool {
    match map.get(field) {
        None | Some(Value::Null) => true,
        Some(Value::Array(list)) => list.is_empty(),
        Some(Value::Object(fields)) => fields.is_empty(),
        Some(_) => false,
    }
}

/// Sets a list that is missing or empty.
pub(crate) fn set_if_empty_or_missing(map: &mut Fields, field: &str, value: impl Into<Value>) {
    if is_empty_or_missing(map, field) {
        map.insert(field.to_owned(), value.into());
    }
}

/// Returns the object in a field, if there is one.
pub(crate) fn object<'a>(map: &'a mut Fields, field: &str) -> Option<&'a mut Fields> {
    map.get_mut(field).and_then(Value::as_object_mut)
}

/// Returns the object in a field, inserting an empty one if it is missing, like a non-pointer Go struct. Returns `None`
/// for a value of another type.
pub(crate) fn object_or_insert<'a>(map: &'a mut Fields, field: &str) -> Option<&'a mut Fields> {
    set_if_missing(map, field, Map::new());
    object(map, field)
}

/// Iterates over the objects in a list field.
pub(crate) fn items<'a>(map: &'a mut Fields, field: &str) -> impl Iterator<Item = &'a mut Fields> {
    map.get_mut(field)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
}

/// Returns a string field, or an empty string.
pub(crate) fn text<'a>(map: &'a Fields, field: &str) -> &'a str {
    map.get(field).and_then(Value::as_str).unwrap_or_default()
}

/// Copies the entries of `source` into the object at `map[field]`, without overwriting.
pub(crate) fn add_missing(map: &mut Fields, field: &str, source: Option<&Fields>) {
    let Some(source) = source.filter(|source| !source.is_empty()) else {
        return;
    };
    if let Some(target) = object_or_insert(map, field) {
        for (name, value) in source {
            if !target.contains_key(name) {
                target.insert(name.clone(), value.clone());
            }
        }
    }
}

/// Keeps a singular field equal to the first item of its plural field, such as `podCIDR` and `podCIDRs`. The singular
/// field wins, and `item` converts it to a list item. If the singular field is empty, `first` reads it from the first
/// item.
pub(crate) fn sync_singular_and_plural(
    map: &mut Fields,
    single: &str,
    list: &str,
    item: fn(&str) -> Value,
    first: for<'a> fn(&'a Value) -> Option<&'a str>,
) {
    let readable = (is_missing(map, single) || map.get(single).is_some_and(Value::is_string))
        && (is_missing(map, list) || map.get(list).is_some_and(Value::is_array));
    if !readable {
        return;
    }
    let one = text(map, single).to_owned();
    let leading = map.get(list).and_then(|items| items.get(0));
    if one.is_empty() {
        if let Some(leading) = leading.and_then(first).filter(|text| !text.is_empty()).map(Value::from) {
            map.insert(single.to_owned(), leading);
        }
    } else if leading.is_none_or(|leading| first(leading).is_some_and(|text| text != one)) {
        map.insert(list.to_owned(), vec![item(&one)].into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn fields(value: Value) -> Fields {
        value.as_object().cloned().unwrap_or_default()
    }

    #[test]
    fn setters_treat_zero_values_as_documented() {
        let mut map = fields(json!({"a": "", "b": 0, "c": "", "d": 0, "e": null, "f": false}));
        set_if_missing(&mut map, "a", "x");
        set_if_missing(&mut map, "b", 7);
        set_if_empty(&mut map, "c", "x");
        set_if_zero(&mut map, "d", 7);
        set_if_missing(&mut map, "e", true);
        set_if_empty(&mut map, "f", "x");
        let expected = json!({"a": "", "b": 0, "c": "x", "d": 7, "e": true, "f": false});
        assert_eq!(Value::Object(map), expected);
    }

    #[test]
    fn structure_does_not_replace_other_types() {
        let mut map = fields(json!({"text": "x", "list": [1, {}, null]}));
        assert!(object_or_insert(&mut map, "text").is_none());
        assert!(object_or_insert(&mut map, "new").is_some());
        assert_eq!(items(&mut map, "list").count(), 1);
        assert_eq!(items(&mut map, "text").count(), 0);
    }

    #[test]
    fn singular_and_plural_fields_are_synced() {
        let agreed = |value: Value| {
            let mut map = fields(value);
            sync_singular_and_plural(&mut map, "one", "many", |text| text.into(), Value::as_str);
            Value::Object(map)
        };
        let table = [
            (json!({"one": "a"}), json!({"one": "a", "many": ["a"]})),
            (json!({"many": ["a", "b"]}), json!({"one": "a", "many": ["a", "b"]})),
            (
                json!({"one": "a", "many": ["b", "c"]}),
                json!({"one": "a", "many": ["a"]}),
            ),
            (
                json!({"one": "a", "many": ["a", "c"]}),
                json!({"one": "a", "many": ["a", "c"]}),
            ),
            (json!({"one": 1, "many": ["a"]}), json!({"one": 1, "many": ["a"]})),
            (json!({"one": "a", "many": [1]}), json!({"one": "a", "many": [1]})),
            (json!({"many": []}), json!({"many": []})),
        ];
        for (given, expected) in table {
            assert_eq!(agreed(given.clone()), expected, "{given}");
        }
    }
}
