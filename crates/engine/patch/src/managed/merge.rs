//! Merging an applied configuration into a live object.

use super::element::PathElement;
use super::node::{ListType, Node, Shape};
use super::typed::{TypedErrors, check_scalar};
use crate::defaults::has_parts;
use crate::schema::SchemaNode;
use engenho_apimachinery::json::items;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Merges `config` into `live` without removing anything. If both have a value, the one in `config` wins.
pub(crate) fn merge<S: SchemaNode>(node: &Node<S>, live: &Value, config: &Value) -> Result<Value, TypedErrors> {
    let mut merged = live.clone();
    visit(node, &mut merged, Some(config))?;
    Ok(merged)
}

/// Prepends a path element to the errors of a child.
fn within(element: &PathElement, mut errors: TypedErrors) -> TypedErrors {
    for error in &mut errors.0 {
        error.path.insert_str(0, &element.to_string());
    }
    errors
}

/// Merges `right` into `left`, which is null if it is absent. Without `right`, this only checks the keys of lists.
fn visit<S: SchemaNode>(node: &Node<S>, left: &mut Value, right: Option<&Value>) -> Result<(), TypedErrors> {
    let shape = node.shape(right.or(Some(left)));
    if has_parts(left) && node.shape(Some(left)) != shape {
        visit(node, left, None)?;
    }
    match shape {
        Shape::Scalar => {
            if let Some(right) = right
                && let Err(message) = check_scalar(node.scalar(), right)
                && check_scalar(node.scalar(), left).is_err()
            {
                return Err(TypedErrors::at([], message));
            }
        }
        Shape::Map => {
            let rights = right.and_then(Value::as_object);
            // Two empty values are not merged, so that empty and null stay distinct.
            let empty = left.as_object().is_none_or(Map::is_empty) && rights.is_none_or(Map::is_empty);
            if !node.is_atomic_map() && !empty {
                let lefts = left.as_object_mut().map(std::mem::take).unwrap_or_default();
                *left = Value::Object(maps(node, lefts, rights)?);
                return Ok(());
            }
        }
        Shape::List => {
            let (list, rights) = (node.list(), right.map_or(&[][..], items));
            let empty = items(left).is_empty() && rights.is_empty();
            if !list.is_atomic() && !empty {
                let lefts = left.as_array_mut().map(std::mem::take).unwrap_or_default();
                *left = Value::Array(lists(&list, lefts, rights)?);
                return Ok(());
            }
        }
    }
    if let Some(right) = right {
        left.clone_from(right);
    }
    Ok(())
}

fn maps<S: SchemaNode>(
    node: &Node<S>,
    mut left: Map<String, Value>,
    right: Option<&Map<String, Value>>,
) -> Result<Map<String, Value>, TypedErrors> {
    let field = |name: &str, left: &mut Value, right: Option<&Value>| {
        visit(&node.field_or_deduced(name), left, right).map_err(|errors| within(&PathElement::field(name), errors))
    };
    // Both maps are sorted.
    let (mut rights, mut added) = (right.into_iter().flatten().peekable(), Vec::new());
    for (name, value) in &mut left {
        while let Some(earlier) = rights.next_if(|next| next.0 < name) {
            added.push(earlier);
        }
        let sent = rights.next_if(|next| next.0 == name).map(|next| next.1);
        if sent.is_some() || has_parts(value) {
            field(name, value, sent)?;
        }
    }
    for (name, sent) in added.into_iter().chain(rights) {
        field(name, left.entry(name).or_insert(Value::Null), Some(sent))?;
    }
    Ok(left)
}

/// Merges associative lists. Shared items follow the configuration's order; items only in the live list keep their
/// relative position where possible.
fn lists<S: SchemaNode>(list: &ListType<S>, mut left: Vec<Value>, right: &[Value]) -> Result<Vec<Value>, TypedErrors> {
    let (lefts, left_items) = index(list, &left, true)?;
    let (rights, right_items) = index(list, right, false)?;
    let mut item = |element: &PathElement, at: Option<usize>, sent: Option<&Value>| {
        let mut item = at.map(|at| left[at].take()).unwrap_or_default();
        visit(&list.element, &mut item, sent).map_err(|errors| within(element, errors))?;
        Ok::<_, TypedErrors>(item)
    };
    let mut shared: VecDeque<&PathElement> = rights
        .iter()
        .filter(|element| left_items.contains_key(element))
        .collect();
    let mut next_shared = shared.pop_front();
    let mut taken: BTreeSet<&PathElement> = BTreeSet::new();
    let mut merged = Vec::with_capacity(lefts.len().max(rights.len()));
    let (mut l, mut r) = (0, 0);
    while l < lefts.len() || r < rights.len() {
        if l < lefts.len() && r < rights.len() {
            let element = &lefts[l];
            if *element == rights[r] {
                taken.insert(element);
                merged.push(item(element, left_items.get(element).copied().flatten(), right.get(r))?);
                l += 1;
                r += 1;
                next_shared = shared.pop_front();
                continue;
            }
            if right_items.contains_key(element) && next_shared.is_some_and(|next| next != element) {
                // A shared item, but the configuration puts another shared item first.
                l += 1;
                continue;
            }
        }
        if l < lefts.len() {
            let element = &lefts[l];
            if !right_items.contains_key(element) {
                merged.push(item(element, Some(l), None)?);
                l += 1;
                continue;
            }
            if taken.contains(element) {
                // Already merged with the configuration's item.
                l += 1;
            }
        }
        if let Some(element) = rights.get(r) {
            taken.insert(element);
            merged.push(item(element, left_items.get(element).copied().flatten(), right.get(r))?);
            r += 1;
            if next_shared == Some(element) {
                next_shared = shared.pop_front();
            }
        }
    }
    Ok(merged)
}

/// Returns the items' path elements in order, and a map from element to index. Live items with duplicate keys map to
/// `None` and are not merged.
fn index<S: SchemaNode>(
    list: &ListType<S>,
    items: &[Value],
    duplicates_allowed: bool,
) -> Result<(Vec<PathElement>, BTreeMap<PathElement, Option<usize>>), TypedErrors> {
    let mut elements = Vec::with_capacity(items.len());
    let mut found = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        let at = |message: String| TypedErrors::at([], message);
        let element = list
            .element_of(item)
            .map_err(|message| at(format!("element {index}: {message}")))?;
        if found.contains_key(&element) {
            if !duplicates_allowed {
                return Err(at(format!("duplicate entries for key {element}")));
            }
            found.insert(element.clone(), None);
        } else {
            found.insert(element.clone(), Some(index));
        }
        elements.push(element);
    }
    Ok((elements, found))
}
