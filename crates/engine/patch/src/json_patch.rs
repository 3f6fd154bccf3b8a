//! JSON patch (RFC 6902) with the semantics of evanphx/json-patch v4 and the limits of the Kubernetes API server.
//!
//! That library is more lenient than the RFC, and manifests and webhooks rely on it: a missing member of an object
//! reads as null, so `replace` adds it and `copy` copies null; negative indices count from the end; a missing `value`
//! is null.

mod pointer;

use crate::decode;
use crate::error::{Obstacle, PatchError};
use crate::meta::json_type;
use pointer::Slot;
use serde_json::{Map, Value};

/// Maximum number of operations in a patch.
pub const OPERATIONS_MAX: usize = 10_000;
/// Maximum total bytes that the `copy` operations of a patch may add.
pub const COPY_SIZE_MAX_BYTES: usize = 3 * 1024 * 1024;
/// Maximum total values that a patch may visit or shift: at most a second of work.
const VALUES_MAX: usize = 50_000_000;

/// A parsed JSON patch. Its operations are validated only when it is applied.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPatch {
    operations: Vec<Map<String, Value>>,
    /// `fieldValidation` messages for duplicate and unknown fields in the operations.
    pub strict_errors: Vec<String>,
}

/// Parses a patch as a list of objects. [`JsonPatch::apply`] interprets the operations.
pub fn parse(bytes: &[u8]) -> Result<JsonPatch, PatchError> {
    const WANTED: &str = "[]handlers.jsonPatchOp";
    let decoded = decode::json_untyped(bytes)?;
    let items = match decoded.value {
        Value::Array(items) => items,
        Value::Null => Vec::new(),
        other => {
            return Err(PatchError::WrongType {
                found: json_type(&other),
                wanted: WANTED,
            });
        }
    };
    if items.len() > OPERATIONS_MAX {
        return Err(PatchError::TooManyOperations {
            count: items.len(),
            limit: OPERATIONS_MAX,
        });
    }
    let mut strict_errors: Vec<String> = decoded
        .strict_errors
        .into_iter()
        .map(|duplicate| format!("json patch {duplicate}"))
        .collect();
    let mut operations = Vec::with_capacity(items.len());
    for (index, item) in items.into_iter().enumerate() {
        let operation = match item {
            Value::Object(operation) => operation,
            Value::Null => Map::new(),
            other => {
                return Err(PatchError::WrongType {
                    found: json_type(&other),
                    wanted: "handlers.jsonPatchOp",
                });
            }
        };
        for member in ["op", "path", "from"] {
            if let Some(wrong) = operation
                .get(member)
                .filter(|text| !text.is_string() && !text.is_null())
            {
                let found = json_type(wrong);
                return Err(PatchError::OperationMember { member, found });
            }
        }
        for name in operation.keys() {
            let known = matches!(name.as_str(), "op" | "path" | "from" | "value");
            if !known && decode::has_room(&strict_errors) {
                strict_errors.push(format!("json patch unknown field \"[{index}].{name}\""));
            }
        }
        operations.push(operation);
    }
    // Each message's path starts with the index of its operation.
    strict_errors.sort_by_key(|message| {
        message
            .split(['[', ']'])
            .nth(1)
            .and_then(|index| index.parse::<usize>().ok())
    });
    Ok(JsonPatch {
        operations,
        strict_errors,
    })
}

impl JsonPatch {
    /// Applies the operations in order. The first failure rejects the whole patch.
    pub fn apply(&self, mut target: Value) -> Result<Value, PatchError> {
        let mut cost = Cost::default();
        for (index, operation) in self.operations.iter().enumerate() {
            apply_one(&mut target, operation, &mut cost).map_err(|failure| match failure {
                Failure::Limit(error) => error,
                Failure::NotApplicable(reason) => PatchError::OperationFailed {
                    index,
                    op: text(operation, "op").unwrap_or_default().to_owned(),
                    path: text(operation, "path").unwrap_or_default().to_owned(),
                    reason,
                },
            })?;
        }
        Ok(target)
    }

    /// Returns the number of operations.
    #[must_use]
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Returns whether the patch has no operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }
}

/// Work done so far by a patch's operations.
#[derive(Default)]
struct Cost {
    copied_bytes: usize,
    values: usize,
}

impl Cost {
    /// Accounts for a copied value.
    fn copy(&mut self, source: &Value) -> Result<(), PatchError> {
        self.copied_bytes = self.copied_bytes.saturating_add(size_bytes(source));
        if self.copied_bytes > COPY_SIZE_MAX_BYTES {
            let (size_bytes, limit_bytes) = (self.copied_bytes, COPY_SIZE_MAX_BYTES);
            return Err(PatchError::CopyTooLarge {
                size_bytes,
                limit_bytes,
            });
        }
        Ok(())
    }

    /// Accounts for visited or moved values.
    fn visit(&mut self, values: usize) -> Result<(), PatchError> {
        self.values = self.values.saturating_add(values);
        if self.values > VALUES_MAX {
            return Err(PatchError::TooMuchWork { limit: VALUES_MAX });
        }
        Ok(())
    }
}

/// Cause of a failed operation.
enum Failure {
    /// The operation does not apply to the object.
    NotApplicable(Obstacle),
    /// The patch as a whole exceeds a limit.
    Limit(PatchError),
}

impl From<Obstacle> for Failure {
    fn from(reason: Obstacle) -> Self {
        Self::NotApplicable(reason)
    }
}

impl From<PatchError> for Failure {
    fn from(error: PatchError) -> Self {
        Self::Limit(error)
    }
}

fn text<'a>(operation: &'a Map<String, Value>, member: &str) -> Option<&'a str> {
    operation.get(member)?.as_str()
}

fn apply_one(target: &mut Value, operation: &Map<String, Value>, cost: &mut Cost) -> Result<(), Failure> {
    let path = text(operation, "path").ok_or(Obstacle::MissingPath)?;
    let from = || text(operation, "from").ok_or(Obstacle::MissingFrom);
    let value = operation.get("value");
    match text(operation, "op").unwrap_or_default() {
        "add" => add(target, path, value.cloned().unwrap_or_default(), cost),
        "remove" => remove(target, path, cost).map(drop),
        "replace" if path.is_empty() => {
            // A scalar cannot replace the document, and the library ignores the attempt.
            if let value @ (Value::Object(_) | Value::Array(_)) = value.ok_or(Obstacle::MissingValue)? {
                *target = value.clone();
            }
            Ok(())
        }
        "replace" => {
            let value = value.cloned().unwrap_or_default();
            check_depth(path, &value, cost)?;
            Ok(Slot::find(target, path)?.set(value)?)
        }
        "move" => {
            let moved = remove(target, from()?, cost)?;
            add(target, path, moved, cost)
        }
        "copy" => {
            let copied = Slot::find(target, from()?)?.get()?.clone();
            cost.copy(&copied)?;
            add(target, path, copied, cost)
        }
        "test" => {
            let expected = value.ok_or(Obstacle::MissingValue)?;
            let holds = match path {
                "" => target == expected,
                _ => Slot::find(target, path)?.get()? == expected,
            };
            if holds {
                Ok(())
            } else {
                Err(Obstacle::TestFailed.into())
            }
        }
        _ => Err(Obstacle::UnknownOperation.into()),
    }
}

fn add(target: &mut Value, path: &str, value: Value, cost: &mut Cost) -> Result<(), Failure> {
    check_depth(path, &value, cost)?;
    let slot = Slot::find(target, path)?;
    cost.visit(slot.list_len())?;
    Ok(slot.add(value)?)
}

fn remove(target: &mut Value, path: &str, cost: &mut Cost) -> Result<Value, Failure> {
    let slot = Slot::find(target, path)?;
    cost.visit(slot.list_len())?;
    Ok(slot.remove()?)
}

/// Rejects a value that would nest the object deeper than a request body may be.
fn check_depth(path: &str, value: &Value, cost: &mut Cost) -> Result<(), Failure> {
    if path.matches('/').count() + depth(value, cost)? > decode::DEPTH_MAX {
        return Err(Obstacle::TooDeep.into());
    }
    Ok(())
}

/// Returns the nesting depth: 0 for a scalar.
fn depth(value: &Value, cost: &mut Cost) -> Result<usize, PatchError> {
    match value {
        Value::Array(items) => depth_of_all(items.iter(), cost),
        Value::Object(object) => depth_of_all(object.values(), cost),
        _ => Ok(0),
    }
}

fn depth_of_all<'a>(values: impl ExactSizeIterator<Item = &'a Value>, cost: &mut Cost) -> Result<usize, PatchError> {
    cost.visit(values.len())?;
    let mut deepest = 1;
    for value in values {
        deepest = deepest.max(1 + depth(value, cost)?);
    }
    Ok(deepest)
}

/// Returns the length of the value's JSON encoding.
fn size_bytes(value: &Value) -> usize {
    struct Count(usize);
    impl std::io::Write for Count {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut count = Count(0);
    match serde_json::to_writer(&mut count, value) {
        Ok(()) => count.0,
        Err(_) => usize::MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::json_value;
    use proptest::prelude::*;
    use serde_json::json;

    fn run(target: Value, patch: Value) -> Result<Value, PatchError> {
        parse(patch.to_string().as_bytes())?.apply(target)
    }

    #[test]
    fn operations_apply_in_order() {
        let target = json!({"spec": {"list": ["a", "b"], "n": 1}});
        let patch = json!([
            {"op": "test", "path": "/spec/n", "value": 1},
            {"op": "add", "path": "/spec/list/-", "value": "c"},
            {"op": "remove", "path": "/spec/list/0"},
            {"op": "replace", "path": "/spec/n", "value": 2},
            {"op": "move", "from": "/spec/n", "path": "/spec/m"},
            {"op": "copy", "from": "/spec/list", "path": "/spec/copy"},
        ]);
        let expected = json!({"spec": {"list": ["b", "c"], "copy": ["b", "c"], "m": 2}});
        assert_eq!(run(target, patch), Ok(expected));
    }

    #[test]
    fn negative_indices_count_from_the_end() {
        let target = json!({"l": [1, 2, 3]});
        assert_eq!(
            run(target.clone(), json!([{"op": "remove", "path": "/l/-1"}])),
            Ok(json!({"l": [1, 2]}))
        );
        let add = json!([{"op": "add", "path": "/l/-1", "value": 4}]);
        assert_eq!(run(target.clone(), add), Ok(json!({"l": [1, 2, 3, 4]})));
        assert!(run(target, json!([{"op": "remove", "path": "/l/-4"}])).is_err());
    }

    #[test]
    fn errors_have_kubernetes_status_codes() {
        let status = |patch: &str| {
            parse(patch.as_bytes())
                .and_then(|p| p.apply(json!({})))
                .unwrap_err()
                .http_status()
        };
        assert_eq!(status("{}"), 400);
        assert_eq!(status("[1]"), 400);
        assert_eq!(status("[{\"op\":\"add\",\"path\":1}]"), 400);
        assert_eq!(status("[null]"), 422);
        assert_eq!(status("[{\"op\":\"spin\",\"path\":\"/a\"}]"), 422);
        assert_eq!(status("[{\"op\":\"remove\",\"path\":\"/a\"}]"), 422);
        assert_eq!(status("[{\"op\":\"test\",\"path\":\"/a\",\"value\":1}]"), 422);
        let many = format!("[{}]", vec!["{}"; OPERATIONS_MAX + 1].join(","));
        assert_eq!(status(&many), 413);
    }

    #[test]
    fn copies_cannot_grow_without_bound() {
        let doubling: Vec<Value> = (0..200)
            .map(|i| json!({"op": "copy", "from": "/o", "path": format!("/o/c{i}")}))
            .collect();
        let result = run(json!({"o": {"a": "x".repeat(1000)}}), Value::from(doubling));
        assert!(matches!(result, Err(PatchError::CopyTooLarge { .. })));
    }

    #[test]
    fn values_cannot_be_moved_without_bound() {
        let target = json!({"l": vec![0; 100_000]});
        for operation in [
            json!({"op": "add", "path": "/l/0", "value": 1}),
            json!({"op": "move", "from": "/l", "path": "/l"}),
        ] {
            let result = run(target.clone(), Value::from(vec![operation; OPERATIONS_MAX]));
            assert!(matches!(result, Err(PatchError::TooMuchWork { .. })));
        }
    }

    #[test]
    fn nesting_cannot_grow_without_bound() {
        let deeper: Vec<Value> = (1..200)
            .map(|i| json!({"op": "add", "path": "/a".repeat(i), "value": {}}))
            .collect();
        let error = run(json!({}), Value::from(deeper)).unwrap_err();
        assert!(error.to_string().contains("nested deeper"), "{error}");
    }

    #[test]
    fn a_missing_field_is_null_for_test() {
        assert_eq!(
            run(json!({}), json!([{"op": "test", "path": "/a", "value": null}])),
            Ok(json!({}))
        );
    }

    #[test]
    fn lenient_cases_match_evanphx_json_patch() {
        let target = json!({"l": [1, 2], "n": null});
        let with = |name: &str, value: Value| {
            let mut expected = target.clone();
            expected[name] = value;
            expected
        };
        for (operation, expected) in [
            (json!({"op": "replace", "path": "/a", "value": 1}), with("a", json!(1))),
            (
                json!({"op": "copy", "from": "/a", "path": "/l"}),
                with("l", Value::Null),
            ),
            (json!({"op": "add", "path": "/a"}), with("a", Value::Null)),
            (
                json!({"op": "add", "path": "ignored/a", "value": 1}),
                with("a", json!(1)),
            ),
            (
                json!({"op": "add", "path": "/~01~1~2", "value": 1}),
                with("~1/~2", json!(1)),
            ),
            (
                json!({"op": "replace", "path": "/l/+01", "value": 3}),
                with("l", json!([1, 3])),
            ),
            (
                json!({"op": "add", "path": "/l/-3", "value": 0}),
                with("l", json!([0, 1, 2])),
            ),
            (
                json!({"op": "move", "from": "/l/0", "path": "/l/-1"}),
                with("l", json!([2, 1])),
            ),
            (json!({"op": "remove", "path": "/n"}), json!({"l": [1, 2]})),
            (json!({"op": "test", "path": "", "value": target}), target.clone()),
        ] {
            assert_eq!(run(target.clone(), json!([operation])), Ok(expected), "{operation}");
        }
    }

    #[test]
    fn missing_parents_items_and_sources_are_refused() {
        for operation in [
            json!({"op": "remove", "path": "/a"}),
            json!({"op": "move", "from": "/a", "path": "/b"}),
            json!({"op": "move", "from": "/o", "path": "/o/a"}),
            json!({"op": "replace", "path": "/a/b", "value": 1}),
            json!({"op": "replace", "path": "/l/2", "value": 1}),
            json!({"op": "replace", "path": "/l/-", "value": 1}),
            json!({"op": "add", "path": "/n/a", "value": 1}),
            json!({"op": "add", "path": "/l/3", "value": 1}),
            json!({"op": "add", "path": "", "value": {}}),
            json!({"op": "copy", "from": "", "path": "/a"}),
            json!({"op": "copy", "from": "/a/b", "path": "/c"}),
            json!({"op": "test", "path": "/a/b", "value": null}),
            json!({"op": "test", "path": "/l/2", "value": null}),
            json!({"op": "test", "path": "/l/0", "value": 1.0}),
            json!({"op": "test", "path": "/n"}),
        ] {
            let result = run(json!({"l": [1, 2], "n": null, "o": {}}), json!([operation]));
            assert!(matches!(result, Err(PatchError::OperationFailed { .. })), "{operation}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_operations_never_panic(
            target in json_value(),
            operations in prop::collection::vec(
                ("(add|remove|replace|move|copy|test)", "(/[a-d0-2~-]{0,2}){0,3}", "(/[a-d0-2-]){0,3}", json_value()), 0..5),
        ) {
            let patch: Vec<Value> = operations.into_iter()
                .map(|(op, path, from, value)| json!({"op": op, "path": path, "from": from, "value": value}))
                .collect();
            let _ = run(target, Value::from(patch));
        }

        #[test]
        fn only_objects_and_arrays_replace_the_document(target in json_value(), value in json_value()) {
            let patch = json!([{"op": "replace", "path": "", "value": value.clone()}]);
            let expected = if value.is_object() || value.is_array() { value } else { target.clone() };
            prop_assert_eq!(run(target, patch), Ok(expected));
        }
    }
}
