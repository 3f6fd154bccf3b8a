//! Strategic merge of lists: scalars as sets, objects by their merge key.

use super::{DIRECTIVE, Field, merge_map, order};
use crate::error::PatchError;
use crate::meta::{go_format, json_type};
use crate::schema::SchemaNode;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Index of each value's first position, which avoids quadratic searches in long lists.
#[derive(Default)]
pub(super) struct PositionIndex(BTreeMap<String, usize>);

impl PositionIndex {
    /// Indexes values by their position.
    pub(crate) fn of<'a>(values: impl IntoIterator<Item = &'a Value>) -> Self {
        let mut positions = Self::default();
        for (position, value) in values.into_iter().enumerate() {
            positions.note(value, position);
        }
        positions
    }

    /// Records a value's position, unless it already has one.
    pub(crate) fn note(&mut self, value: &Value, position: usize) {
        self.0.entry(value.to_string()).or_insert(position);
    }

    pub(crate) fn get(&self, value: &Value) -> Option<usize> {
        self.0.get(&value.to_string()).copied()
    }
}

/// Merges two lists by the field's patch strategy. With `deletes`, `patch` lists the scalars to remove.
pub(super) fn merge<S: SchemaNode>(
    original: Vec<Value>,
    patch: Vec<Value>,
    field: &Field<S>,
    deletes: bool,
    depth: usize,
) -> Result<Vec<Value>, PatchError> {
    if !field.strategy.merge && !deletes {
        return Ok(patch);
    }
    if original.is_empty() && patch.is_empty() {
        return Ok(original);
    }
    if !check_same_type(&original, &patch)? {
        return merge_scalars(original, patch, field.merge_key.as_deref(), deletes);
    }
    let Some(key) = field.merge_key.as_deref() else {
        return Err(PatchError::NoKeyForList {
            name: "the list's items".to_owned(),
        });
    };
    let (original, patch) = take_directives(original, patch, key)?;
    let mut merged = original.clone();
    let mut positions = PositionIndex::default();
    for (index, item) in merged.iter().enumerate() {
        if let Some(value) = item.get(key) {
            positions.note(value, index);
        }
    }
    for item in &patch {
        let value = item.get(key).ok_or_else(|| no_key(item, key))?;
        match positions.get(value) {
            Some(index) => {
                let (Value::Object(before), Value::Object(after)) = (merged[index].take(), item.clone()) else {
                    return Err(PatchError::BadArgument {
                        wanted: "object",
                        found: json_type(item),
                    });
                };
                merged[index] = Value::Object(merge_map(before, after, field.schema.as_ref(), depth + 1)?);
            }
            None => {
                positions.note(value, merged.len());
                merged.push(item.clone());
            }
        }
    }
    order::arrange(merged, &patch, &original, Some(key))
}

fn merge_scalars(
    original: Vec<Value>,
    patch: Vec<Value>,
    key: Option<&str>,
    deletes: bool,
) -> Result<Vec<Value>, PatchError> {
    if deletes {
        let deleted = PositionIndex::of(&patch);
        return Ok(original
            .into_iter()
            .filter(|item| deleted.get(item).is_none())
            .collect());
    }
    let mut seen = BTreeSet::new();
    let all = original.iter().chain(&patch);
    let merged: Vec<Value> = all.filter(|item| seen.insert(item.to_string())).cloned().collect();
    order::arrange(merged, &patch, &original, key)
}

/// Returns whether the items are objects. Rejects lists of lists and lists of mixed types.
pub(super) fn check_same_type(original: &[Value], patch: &[Value]) -> Result<bool, PatchError> {
    let mut first = None;
    for item in original.iter().chain(patch) {
        if item.is_array() {
            return Err(PatchError::ListOfLists);
        }
        let same = match (*first.get_or_insert(item), item) {
            (Value::Number(left), Value::Number(right)) => left.is_f64() == right.is_f64(),
            (left, right) => json_type(left) == json_type(right),
        };
        if !same {
            let lists = [
                go_format(&Value::from(original.to_vec())),
                go_format(&Value::from(patch.to_vec())),
            ];
            return Err(PatchError::MixedTypes {
                lists: format!("[{}]", lists.join(" ")),
            });
        }
    }
    Ok(first.is_some_and(Value::is_object))
}

/// Applies the items' `$patch` directives: `delete` removes an item from `original`, and `replace` discards all of
/// `original`.
fn take_directives(
    mut original: Vec<Value>,
    patch: Vec<Value>,
    key: &str,
) -> Result<(Vec<Value>, Vec<Value>), PatchError> {
    let mut rest = Vec::with_capacity(patch.len());
    let mut deleted = PositionIndex::default();
    let mut replaces = false;
    for item in patch {
        let Some(directive) = item.get(DIRECTIVE) else {
            rest.push(item);
            continue;
        };
        match directive.as_str() {
            Some("delete") => {
                let value = item.get(key).ok_or_else(|| no_key(&item, key))?;
                deleted.note(value, 0);
            }
            Some("replace") => replaces = true,
            Some("merge") => return Err(PatchError::MergeDirectiveInList),
            _ => {
                let (directive, map) = (go_format(directive), go_format(&item));
                return Err(PatchError::UnknownDirective { directive, map });
            }
        }
    }
    if replaces {
        return Ok((rest, Vec::new()));
    }
    if !deleted.0.is_empty() {
        original.retain(|before| before.get(key).is_none_or(|value| deleted.get(value).is_none()));
    }
    Ok((original, rest))
}

pub(super) fn no_key(item: &Value, key: &str) -> PatchError {
    PatchError::NoMergeKey {
        item: go_format(item),
        key: key.to_owned(),
    }
}
