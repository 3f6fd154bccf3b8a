//! Typed values of structured-merge-diff: validation, conversion to field sets and removal of fields.

use super::builder::FieldSetBuilder;
use super::element::PathElement;
use super::node::{ListType, Node, Scalar, Shape};
use super::set::{Branch, FieldSet};
use crate::meta::{go_format, go_type};
use crate::schema::SchemaNode;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt;

/// Maximum number of errors collected for one value.
const ERRORS_MAX: usize = 32;
/// Total size of the errors' paths beyond which no more errors are collected.
const PATHS_BYTES_MAX: usize = 64 * 1024;

/// Schema mismatches of a value. Displays like structured-merge-diff's errors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TypedErrors(pub Vec<TypedError>);

/// One schema mismatch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypedError {
    /// Path of the value, like `.spec.containers[name="a"]`; empty for the object itself.
    pub path: String,
    pub message: String,
}

impl fmt::Display for TypedError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            return formatter.write_str(&self.message);
        }
        write!(formatter, "{}: {}", self.path, self.message)
    }
}

impl fmt::Display for TypedErrors {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [only] = self.0.as_slice() {
            return only.fmt(formatter);
        }
        formatter.write_str("errors:")?;
        self.0.iter().try_for_each(|error| write!(formatter, "\n  {error}"))
    }
}

impl std::error::Error for TypedErrors {}

impl TypedErrors {
    pub(super) fn at<'a>(path: impl IntoIterator<Item = &'a PathElement>, message: String) -> Self {
        Self(vec![TypedError {
            path: display(path),
            message,
        }])
    }

    fn push(&mut self, path: &[PathElement], message: String) {
        let bytes: usize = self.0.iter().map(|error| error.path.len()).sum();
        if self.0.len() < ERRORS_MAX && bytes < PATHS_BYTES_MAX {
            self.0.push(TypedError {
                path: display(path),
                message,
            });
        }
    }
}

pub(super) fn display<'a>(path: impl IntoIterator<Item = &'a PathElement>) -> String {
    path.into_iter().map(ToString::to_string).collect()
}

/// Checks that a value matches its type and that no associative list has duplicate keys.
pub(crate) fn validate<S: SchemaNode>(node: &Node<S>, value: &Value) -> Result<(), TypedErrors> {
    let mut errors = TypedErrors::default();
    validate_at(node, value, &mut Vec::new(), &mut errors);
    if errors.0.is_empty() { Ok(()) } else { Err(errors) }
}

fn validate_at<S: SchemaNode>(node: &Node<S>, value: &Value, path: &mut Vec<PathElement>, errors: &mut TypedErrors) {
    if value.is_null() {
        return;
    }
    match (node.shape(Some(value)), value) {
        (Shape::Map, Value::Object(object)) => {
            for (name, value) in object {
                let child = node.field(name);
                if let Some(child) = &child
                    && child.is_scalar(value)
                    && check_scalar(child.scalar(), value).is_ok()
                {
                    continue;
                }
                path.push(PathElement::field(name.as_str()));
                match child {
                    Some(child) => validate_at(&child, value, path, errors),
                    None => errors.push(path, "field not declared in schema".to_owned()),
                }
                path.pop();
            }
        }
        (Shape::List, Value::Array(items)) => validate_items(&node.list(), items, path, errors),
        (Shape::Map, _) => errors.push(path, format!("expected map, got &{{{}}}", go_format(value))),
        (Shape::List, _) => errors.push(path, format!("expected list, got &{{{}}}", go_format(value))),
        (Shape::Scalar, _) => {
            if let Err(message) = check_scalar(node.scalar(), value) {
                errors.push(path, message);
            }
        }
    }
}

fn validate_items<S: SchemaNode>(
    list: &ListType<S>,
    items: &[Value],
    path: &mut Vec<PathElement>,
    errors: &mut TypedErrors,
) {
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let element = if list.is_atomic() {
            PathElement::Index(i64::try_from(index).unwrap_or(i64::MAX))
        } else {
            match list.element_of(item) {
                Ok(element) => {
                    if items.len() > 1 && !seen.insert(element.clone()) {
                        errors.push(path, format!("duplicate entries for key {element}"));
                    }
                    element
                }
                Err(message) => return errors.push(path, format!("element {index}: {message}")),
            }
        };
        path.push(element);
        validate_at(&list.element, item, path, errors);
        path.pop();
    }
}

/// Checks a scalar value. Null is valid for every scalar type.
pub(crate) fn check_scalar(scalar: Scalar, value: &Value) -> Result<(), String> {
    match (scalar, value) {
        (_, Value::Null)
        | (Scalar::Numeric, Value::Number(_))
        | (Scalar::String, Value::String(_))
        | (Scalar::Boolean, Value::Bool(_))
        | (Scalar::Any, Value::Number(_) | Value::String(_) | Value::Bool(_)) => Ok(()),
        (Scalar::Numeric, _) => Err(format!("expected numeric (int or float), got {}", go_type(value))),
        (Scalar::String, _) => {
            let shown = if value.is_string() {
                value.to_string()
            } else {
                go_format(value)
            };
            Err(format!(
                "expected string, got &value.valueUnstructured{{Value:{shown}}}"
            ))
        }
        (Scalar::Boolean, _) => Err(format!("expected boolean, got &{{{}}}", go_format(value))),
        (Scalar::Any, _) => Err(format!("expected any scalar, got &{{{}}}", go_format(value))),
    }
}

/// Returns the fields that a value sets: leaves, atomic values, list items and undeclared map entries.
pub(crate) fn to_set<S: SchemaNode>(node: &Node<S>, value: &Value) -> FieldSet {
    let mut set = FieldSetBuilder::<1>::new();
    collect(node, value, &mut set);
    let [set] = set.finish();
    set
}

fn collect<S: SchemaNode>(node: &Node<S>, value: &Value, set: &mut FieldSetBuilder<1>) {
    match node.shape(Some(value)) {
        Shape::Scalar => set.mark(0),
        Shape::Map if node.is_atomic_map() => set.mark(0),
        Shape::Map => {
            let Value::Object(object) = value else { return };
            for (name, value) in object {
                let (element, child) = (PathElement::field(name.as_str()), node.field_or_deduced(name));
                if child.is_scalar(value) {
                    set.mark_child(0, element);
                    continue;
                }
                set.enter(element);
                collect(&child, value, set);
                let empty = value.is_null() || value.as_object().is_some_and(serde_json::Map::is_empty);
                if empty || !node.declares(name) {
                    set.mark(0);
                }
                set.leave();
            }
        }
        Shape::List => {
            let list = node.list();
            if list.is_atomic() {
                return set.mark(0);
            }
            let Value::Array(items) = value else { return };
            collect_items(&list, items, set);
        }
    }
}

fn collect_items<S: SchemaNode>(list: &ListType<S>, items: &[Value], set: &mut FieldSetBuilder<1>) {
    // Items with duplicate keys are indistinguishable: they are owned as one, and their fields are not tracked.
    let elements: Vec<_> = items.iter().map(|item| list.element_of(item).ok()).collect();
    let mut seen = BTreeSet::new();
    let duplicates: BTreeSet<&PathElement> = elements
        .iter()
        .flatten()
        .filter(|element| !seen.insert(*element))
        .collect();
    for (item, element) in items.iter().zip(&elements) {
        let Some(element) = element else { continue };
        set.enter(element.clone());
        if !duplicates.contains(element) {
            collect(&list.element, item, set);
        }
        set.mark(0);
        set.leave();
    }
}

/// Returns the set extended by every declared field that has a descendant in it.
pub(crate) fn with_named_fields<S: SchemaNode>(set: &FieldSet, node: Option<&Node<S>>) -> FieldSet {
    let named = |branch: &Branch| {
        let (is_declared, child) = match (&branch.element, node.filter(|_| !branch.below.is_empty())) {
            (PathElement::Field(name), Some(node)) => (node.declares(name), node.field(name)),
            (PathElement::Key(_), Some(node)) => (false, Some(node.list().element)),
            _ => (false, None),
        };
        Branch {
            element: branch.element.clone(),
            is_member: branch.is_member || is_declared,
            below: with_named_fields(&branch.below, child.as_ref()),
        }
    };
    FieldSet {
        branches: set.branches.iter().map(named).collect(),
    }
}

/// Handling of a field whose last child is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Emptied {
    /// The field becomes null, so that a comparison does not count it as removed.
    Null,
    /// The field is removed too.
    Dropped,
}

/// Removes the paths in `taken` from a value. Returns `None` if nothing remains.
pub(crate) fn without<S: SchemaNode>(
    node: &Node<S>,
    value: &Value,
    taken: &FieldSet,
    emptied: Emptied,
) -> Option<Value> {
    let or_null = |value: Option<Value>| match emptied {
        Emptied::Null => Some(value.unwrap_or(Value::Null)),
        Emptied::Dropped => value,
    };
    match (node.shape(Some(value)), value) {
        (Shape::Scalar, _) => Some(value.clone()),
        (Shape::Map, Value::Object(object)) if !node.is_atomic_map() => {
            let mut kept = serde_json::Map::new();
            for (name, value) in object {
                let element = PathElement::field(name.as_str());
                if taken.has_member(&element) {
                    continue;
                }
                let value = match taken.below(&element) {
                    Some(below) => or_null(without(&node.field_or_deduced(name), value, below, emptied)),
                    None => Some(value.clone()),
                };
                kept.extend(value.map(|value| (name.clone(), value)));
            }
            (!kept.is_empty()).then_some(Value::Object(kept))
        }
        (Shape::List, Value::Array(items)) => {
            let list = node.list();
            if list.is_atomic() {
                return None;
            }
            let keep = |item: &Value| match list.element_of(item) {
                Ok(element) if taken.has_member(&element) => None,
                Ok(element) => match taken.below(&element) {
                    Some(below) => or_null(without(&list.element, item, below, emptied)),
                    None => Some(item.clone()),
                },
                Err(_) => Some(item.clone()),
            };
            let kept: Vec<Value> = items.iter().filter_map(keep).collect();
            (!kept.is_empty()).then_some(Value::Array(kept))
        }
        _ => None,
    }
}
