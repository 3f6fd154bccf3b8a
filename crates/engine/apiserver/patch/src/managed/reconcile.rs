//! Bringing field sets in line with a schema that made a granular field atomic since they were written.

use super::element::PathElement;
use super::growing::Growing;
use super::node::{Node, Shape};
use super::set::FieldSet;
use crate::schema::SchemaNode;

/// Has each field that is atomic by now owned as one. A field that became granular needs no change.
pub(crate) fn reconcile<S: SchemaNode>(set: &mut FieldSet, node: &Node<S>) {
    let mut roots = Growing::<1>::new();
    find(set, node, &mut roots);
    let [roots] = roots.finish();
    set.subtract_recursively(&roots);
    set.extend(&roots);
}

/// Collects the atomic fields below which the set has members.
fn find<S: SchemaNode>(set: &FieldSet, node: &Node<S>, roots: &mut Growing<1>) {
    for (element, below) in &set.children {
        let child = match element {
            PathElement::Field(name) => match node.field(name) {
                Some(child) => child,
                None => continue,
            },
            PathElement::Key(_) | PathElement::Value(_) | PathElement::Index(_) => node.list().element,
        };
        roots.enter(element.clone());
        let atomic = match child.shape(None) {
            Shape::Map => matches!(child, Node::Schema { .. }) && child.is_atomic_map(),
            Shape::List => child.list().is_atomic(),
            Shape::Scalar => false,
        };
        if atomic && !below.is_empty() {
            roots.mark(0);
        } else {
            find(below, &child, roots);
        }
        roots.leave();
    }
}
