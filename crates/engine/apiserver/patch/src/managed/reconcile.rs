//! Reconciliation of stored field sets with a schema in which a granular field has since become atomic.

use super::builder::FieldSetBuilder;
use super::element::PathElement;
use super::node::{Node, Shape};
use super::set::FieldSet;
use crate::schema::SchemaNode;

/// Replaces ownership of the children of a now-atomic field with ownership of the field. A field that became granular
/// needs no change.
pub(crate) fn reconcile<S: SchemaNode>(set: &mut FieldSet, node: &Node<S>) {
    let mut roots = FieldSetBuilder::<1>::new();
    find(set, node, &mut roots);
    let [roots] = roots.finish();
    set.subtract_recursively(&roots);
    set.extend(&roots);
}

/// Collects the atomic fields below which the set has members.
fn find<S: SchemaNode>(set: &FieldSet, node: &Node<S>, roots: &mut FieldSetBuilder<1>) {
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
