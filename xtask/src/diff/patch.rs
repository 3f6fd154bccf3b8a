//! Expresses a change as a PUT or as one of the four patch types.

use hyper::Method;
use serde_json::{Value, json};

use super::generate::Generator;
use super::mutate::{Change, Step, pointer};
use super::servers::Request;

/// Content type of a JSON merge patch.
pub(crate) const MERGE: &str = "application/merge-patch+json";
const JSON: &str = "application/json-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";

/// Returns a PATCH request.
pub(crate) fn patch(path: &str, content_type: &'static str, body: Value) -> Request {
    Request {
        content_type,
        ..Request::new(Method::PATCH, path, Some(body))
    }
}

/// Returns a server-side apply request, without a field manager.
pub(crate) fn apply(path: &str, body: Value) -> Request {
    patch(path, APPLY, body)
}

/// Returns a request of a random type that applies `change` to the `stored` object.
pub(crate) fn update(generator: &mut Generator<'_>, path: &str, stored: &Value, change: &Change<'_>) -> Request {
    let changed = change.apply(stored);
    let partial = |style| partial(style, &change.path, stored, &changed, change.value.is_none());
    match generator.below(20) {
        0..6 => Request::new(Method::PUT, path, Some(changed)),
        6..9 => patch(path, JSON, json_patch(generator, stored, change)),
        9..12 => patch(path, MERGE, partial(Style::Merge)),
        12..16 => {
            let mut body = partial(Style::Strategic);
            if generator.chance(20) {
                add_directive(generator, &mut body, &changed);
            }
            patch(path, STRATEGIC, body)
        }
        style => {
            let mut body = if style == 16 {
                changed.clone()
            } else {
                partial(Style::Apply)
            };
            for key in ["apiVersion", "kind"] {
                if change.field() != key {
                    body[key] = stored[key].clone();
                }
            }
            if body["metadata"].is_object() || body["metadata"].is_null() {
                body["metadata"]["name"] = changed["metadata"]["name"].clone();
            }
            apply(path, body).with(if generator.chance(70) {
                "force=true"
            } else {
                "force=false"
            })
        }
    }
}

/// Returns an apply of some of the fields in `stored`'s spec, so that managers share, take over and give up fields.
/// Now and then a field is null, as when a template renders a bare key.
pub(crate) fn apply_some(generator: &mut Generator<'_>, path: &str, stored: &Value) -> Request {
    let metadata = json!({"name": stored["metadata"]["name"]});
    let mut body = json!({"apiVersion": stored["apiVersion"], "kind": stored["kind"], "metadata": metadata});
    for (name, value) in stored["spec"].as_object().into_iter().flatten() {
        match generator.below(20) {
            0 => body["spec"][name] = Value::Null,
            1..14 => body["spec"][name] = value.clone(),
            _ => {}
        }
    }
    apply(path, body).with(&format!("force={}", generator.chance(50)))
}

fn json_patch(generator: &mut Generator<'_>, stored: &Value, change: &Change<'_>) -> Value {
    let path = pointer(&change.path);
    let exists = stored.pointer(&path).is_some();
    let operation = match (generator.below(20), &change.value) {
        (0, _) | (_, None) => json!({"op": "remove", "path": path}),
        (1, value) => json!({"op": "test", "path": path, "value": value}),
        (2, _) => json!({"op": "copy", "from": path, "path": path}),
        (3, _) => json!({"op": "move", "from": path, "path": path}),
        // `replace` of a missing member, and `add` over an existing one or into the middle of a list.
        (4..7, value) => json!({"op": if exists { "add" } else { "replace" }, "path": path, "value": value}),
        (_, value) => json!({"op": if exists { "replace" } else { "add" }, "path": path, "value": value}),
    };
    json!([operation])
}

#[derive(Clone, Copy, PartialEq)]
enum Style {
    Merge,
    Strategic,
    Apply,
}

/// Returns the part of `after` along `path`. A list item is identified by its keys; a list without keys is included
/// whole.
fn partial(style: Style, path: &[Step<'_>], before: &Value, after: &Value, is_removal: bool) -> Value {
    match path {
        [] => after.clone(),
        [Step::Key(_)] if is_removal && style == Style::Apply => json!({}),
        [Step::Key(key), rest @ ..] => json!({key: partial(style, rest, &before[key], &after[key], is_removal)}),
        [Step::Index(index, list), rest @ ..] => {
            let keys: Vec<&Value> = match style {
                Style::Merge => Vec::new(),
                Style::Strategic => list.get("x-kubernetes-patch-merge-key").into_iter().collect(),
                Style::Apply => list["x-kubernetes-list-map-keys"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .collect(),
            };
            let mut item = match (rest.is_empty() && is_removal, style) {
                _ if keys.is_empty() => return after.clone(),
                (true, Style::Strategic) => json!({"$patch": "delete"}),
                (true, _) => return after.clone(),
                (false, _) => partial(style, rest, &before[*index], &after[*index], is_removal),
            };
            if let Value::Object(item) = &mut item {
                for key in keys.into_iter().filter_map(Value::as_str) {
                    if let Some(value) = before[*index].get(key) {
                        item.entry(key).or_insert_with(|| value.clone());
                    }
                }
            }
            json!([item])
        }
    }
}

/// Adds a strategic merge directive to one of the nested objects of the patch.
fn add_directive(generator: &mut Generator<'_>, patch: &mut Value, changed: &Value) {
    let Value::Object(members) = patch else { return };
    let Some((key, member)) = members.iter_mut().next() else {
        return;
    };
    if member.is_object() && (key == "metadata" || key == "spec" || generator.chance(70)) {
        return add_directive(generator, member, &changed[key]);
    }
    let key = key.clone();
    let (directive, value) = match (member, generator.below(3)) {
        (Value::Array(items), 0) => return items.push(json!({"$patch": "replace"})),
        (Value::Array(items), 1) if !items.iter().any(Value::is_object) => (
            format!("$deleteFromPrimitiveList/{key}"),
            items.iter().take(1).cloned().collect(),
        ),
        (Value::Array(_), _) => (
            format!("$setElementOrder/{key}"),
            changed[&key].as_array().into_iter().flatten().rev().cloned().collect(),
        ),
        (_, 0) => ("$retainKeys".to_owned(), json!([key])),
        (_, 1) => ("$patch".to_owned(), json!("replace")),
        _ => ("$patch".to_owned(), json!("delete")),
    };
    members.insert(directive, value);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_items_are_identified_as_each_patch_type_requires() {
        let list = json!({"x-kubernetes-patch-merge-key": "port", "x-kubernetes-list-map-keys": ["port", "protocol"]});
        let before = json!({"a": 1, "ports": [{"port": 1}, {"port": 2, "protocol": "TCP", "name": "old"}]});
        let mut change = Change {
            path: vec![
                Step::Key("ports".into()),
                Step::Index(1, &list),
                Step::Key("name".into()),
            ],
            value: Some(json!("new")),
        };
        let body = |style, change: &Change<'_>| {
            partial(
                style,
                &change.path,
                &before,
                &change.apply(&before),
                change.value.is_none(),
            )
        };
        let whole = json!({"port": 2, "protocol": "TCP", "name": "new"});
        assert_eq!(body(Style::Merge, &change), json!({"ports": [{"port": 1}, whole]}));
        assert_eq!(
            body(Style::Strategic, &change),
            json!({"ports": [{"port": 2, "name": "new"}]})
        );
        assert_eq!(body(Style::Apply, &change), json!({"ports": [whole]}));

        change.path.pop();
        change.value = None;
        assert_eq!(body(Style::Merge, &change), json!({"ports": [{"port": 1}]}));
        assert_eq!(
            body(Style::Strategic, &change),
            json!({"ports": [{"port": 2, "$patch": "delete"}]})
        );
    }
}
