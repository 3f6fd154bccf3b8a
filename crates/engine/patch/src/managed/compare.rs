//! Schema-aware comparison of two values, yielding the added, modified and removed fields.

use super::builder::FieldSetBuilder;
use super::element::{PathElement, equal_values};
use super::node::{ListType, Node, Shape};
use super::set::FieldSet;
use super::typed::{TypedErrors, check_scalar};
use crate::schema::SchemaNode;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The difference between two values. No path is in two of the sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    pub removed: FieldSet,
    pub modified: FieldSet,
    pub added: FieldSet,
}

/// Compares `left` (before) with `right` (after).
pub(crate) fn compare<S: SchemaNode>(node: &Node<S>, left: &Value, right: &Value) -> Result<Comparison, TypedErrors> {
    let mut walk = Comparer {
        sets: FieldSetBuilder::new(),
    };
    walk.visit(node, Some(left), Some(right))?;
    let [removed, modified, added] = walk.sets.finish();
    Ok(Comparison {
        removed,
        modified,
        added,
    })
}

/// Iterates over the names in either of two objects, with their values in each. It relies on `Map` being sorted.
fn joined<'v>(
    left: Option<&'v Map<String, Value>>,
    right: Option<&'v Map<String, Value>>,
) -> impl Iterator<Item = (&'v str, Option<&'v Value>, Option<&'v Value>)> {
    let (mut lefts, mut rights) = (left.map(Map::iter), right.map(Map::iter));
    let next = |fields: &mut Option<serde_json::map::Iter<'v>>| fields.as_mut()?.next();
    let (mut left, mut right) = (next(&mut lefts), next(&mut rights));
    std::iter::from_fn(move || {
        let (in_left, in_right) = match left.zip(right).map(|(left, right)| left.0.cmp(right.0)) {
            Some(order) => (order.is_le(), order.is_ge()),
            None => (left.is_some(), right.is_some()),
        };
        let (before, after) = (left.filter(|_| in_left), right.filter(|_| in_right));
        if in_left {
            left = next(&mut lefts);
        }
        if in_right {
            right = next(&mut rights);
        }
        Some((
            before.or(after)?.0.as_str(),
            before.map(|field| field.1),
            after.map(|field| field.1),
        ))
    })
}

const REMOVED: usize = 0;
const MODIFIED: usize = 1;
const ADDED: usize = 2;

struct Comparer {
    sets: FieldSetBuilder<3>,
}

impl Comparer {
    fn visit<S: SchemaNode>(
        &mut self,
        node: &Node<S>,
        left: Option<&Value>,
        right: Option<&Value>,
    ) -> Result<(), TypedErrors> {
        let (left_shape, right_shape) = (node.shape(left), node.shape(right));
        let leaf = match (left, right) {
            (None, None) => return Ok(()),
            (_, None) => self.visit_as(node, left_shape, left, right)?,
            (Some(_), Some(_)) if left_shape != right_shape => {
                self.visit_as(node, left_shape, left, right)?;
                self.visit_as(node, right_shape, left, right)?
            }
            _ => self.visit_as(node, right_shape, left, right)?,
        };
        if !leaf {
            match (left, right) {
                (None, _) => self.sets.mark(ADDED),
                (_, None) => self.sets.mark(REMOVED),
                _ => {}
            }
        }
        Ok(())
    }

    /// Compares the values as `shape`. Returns whether they were compared as a leaf.
    fn visit_as<S: SchemaNode>(
        &mut self,
        node: &Node<S>,
        shape: Shape,
        left: Option<&Value>,
        right: Option<&Value>,
    ) -> Result<bool, TypedErrors> {
        match shape {
            Shape::Scalar => {
                let check = |value: Option<&Value>| value.map_or(Ok(()), |value| check_scalar(node.scalar(), value));
                if let (Err(_), Err(message)) = (check(left), check(right)) {
                    return Err(TypedErrors::at(self.sets.path(), message));
                }
                self.leaf(left, right);
                Ok(true)
            }
            Shape::Map => {
                let (lefts, rights) = (left.and_then(Value::as_object), right.and_then(Value::as_object));
                let empty = lefts.is_none_or(Map::is_empty) && rights.is_none_or(Map::is_empty);
                if node.is_atomic_map() || empty {
                    self.leaf(left, right);
                    return Ok(true);
                }
                self.maps(node, lefts, rights)?;
                Ok(false)
            }
            Shape::List => {
                let list = node.list();
                let [lefts, rights] =
                    [left, right].map(|side| side.and_then(Value::as_array).map_or(&[][..], Vec::as_slice));
                if list.is_atomic() || (lefts.is_empty() && rights.is_empty()) {
                    self.leaf(left, right);
                    return Ok(true);
                }
                self.lists(&list, lefts, rights)?;
                Ok(false)
            }
        }
    }

    fn leaf(&mut self, left: Option<&Value>, right: Option<&Value>) {
        match (left, right) {
            (None, _) => self.sets.mark(ADDED),
            (_, None) => self.sets.mark(REMOVED),
            (Some(left), Some(right)) if !equal_values(left, right) => self.sets.mark(MODIFIED),
            _ => {}
        }
    }

    fn maps<S: SchemaNode>(
        &mut self,
        node: &Node<S>,
        left: Option<&Map<String, Value>>,
        right: Option<&Map<String, Value>>,
    ) -> Result<(), TypedErrors> {
        for (name, before, after) in joined(left, right) {
            if before == after {
                continue;
            }
            let (element, child) = (PathElement::field(name), node.field_or_deduced(name));
            if before.is_none() && after.is_some_and(|after| child.is_scalar(after)) {
                self.sets.mark_child(ADDED, element);
                continue;
            }
            self.sets.enter(element);
            self.visit(&child, before, after)?;
            self.sets.leave();
        }
        Ok(())
    }

    fn lists<S: SchemaNode>(&mut self, list: &ListType<S>, left: &[Value], right: &[Value]) -> Result<(), TypedErrors> {
        let mut pairs: BTreeMap<PathElement, (Vec<&Value>, Vec<&Value>)> = BTreeMap::new();
        for (index, item) in left.iter().enumerate() {
            pairs.entry(self.element(list, index, item)?).or_default().0.push(item);
        }
        for (index, item) in right.iter().enumerate() {
            pairs.entry(self.element(list, index, item)?).or_default().1.push(item);
        }
        for (element, (lefts, rights)) in pairs {
            self.sets.enter(element);
            // Items with duplicate keys count as one value: only the key is recorded, not the fields inside.
            match (lefts.as_slice(), rights.as_slice()) {
                ([] | [_], [] | [_]) => {
                    self.visit(&list.element, lefts.first().copied(), rights.first().copied())?;
                }
                ([_, _, ..], [_, _, ..]) => {
                    let same = lefts.len() == rights.len()
                        && lefts.iter().zip(&rights).all(|(left, right)| equal_values(left, right));
                    if !same {
                        self.sets.mark(MODIFIED);
                    }
                }
                ([_, _, ..], _) => {
                    if let [right] = rights.as_slice() {
                        self.visit(&list.element, None, Some(right))?;
                    }
                    self.sets.mark(REMOVED);
                }
                (_, [_, _, ..]) => {
                    if let [left] = lefts.as_slice() {
                        self.visit(&list.element, Some(left), None)?;
                    }
                    self.sets.mark(ADDED);
                }
            }
            self.sets.leave();
        }
        Ok(())
    }

    fn element<S: SchemaNode>(
        &self,
        list: &ListType<S>,
        index: usize,
        item: &Value,
    ) -> Result<PathElement, TypedErrors> {
        let at = |message: String| TypedErrors::at(self.sets.path(), format!("element {index}: {message}"));
        list.element_of(item).map_err(at)
    }
}
