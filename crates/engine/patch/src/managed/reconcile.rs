//! Reconciliation of stored field sets with a schema in which a granular field has since become atomic.

use super::element::PathElement;
use super::node::{Node, Shape};
use super::set::FieldSet;
use crate::schema::SchemaNode;

/// Replaces ownership of the children of a now-atomic field with ownership of the field. A field that became granular
/// needs no change.
pub(crate) fn reconcile<S: SchemaNode>(set: &mut FieldSet, node: &Node<S>) {
    for branch in set.branches.iter_mut().filter(|branch| !branch.below.is_empty()) {
        let child = match &branch.element {
            PathElement::Field(name) => match node.field(name) {
                Some(child) => child,
                None => continue,
            },
            PathElement::Key(_) | PathElement::Value(_) | PathElement::Index(_) => node.list().element,
        };

        let atomic = match child.shape(None) {
            Shape::Map => matches!(child, Node::Schema { .. }) && child.is_atomic_map(),
            Shape::List => child.list().is_atomic(),
            Shape::Scalar => false,
        };
        if atomic {
            (branch.is_member, branch.below) = (true, FieldSet::new());
        } else {
            reconcile(&mut branch.below, &child);
        }
    }
}
