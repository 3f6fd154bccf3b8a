//! The merge of a MutatingAdmissionPolicy's apply configuration, which has no field manager and removes nothing.

use serde_json::Value;

use super::merge::merge;
use super::node::Node;
use super::typed::{TypedErrors, validate};
use crate::schema::SchemaNode;

/// Maximum number of paths in an error.
const PATHS_MAX: usize = 32;

/// The reason why an apply configuration cannot be merged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MutationError {
    /// The configuration does not match the schema.
    #[error("failed to convert patch object to typed object: {0}")]
    Config(TypedErrors),
    /// The configuration sets the atomic values at these paths, which would drop the parts that it omits.
    #[error("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}", paths.join(", "))]
    Atomic { paths: Vec<String> },
    /// The object does not match the schema.
    #[error("failed to merge patch: {0}")]
    Merge(TypedErrors),
}

/// Merges an apply configuration into an object.
pub fn merge_mutation<S: SchemaNode>(schema: &S, object: &Value, config: &Value) -> Result<Value, MutationError> {
    let root = Node::root(schema);
    validate(&root, config).map_err(MutationError::Config)?;
    let mut paths = Vec::new();
    find_atomics(&root, config, "", &mut paths);
    if !paths.is_empty() {
        return Err(MutationError::Atomic { paths });
    }
    merge(&root, object, config).map_err(MutationError::Merge)
}

/// As upstream, this follows only declared fields, and not the entries of maps.
fn find_atomics<S: SchemaNode>(node: &Node<S>, value: &Value, path: &str, found: &mut Vec<String>) {
    match value {
        _ if found.len() >= PATHS_MAX => {}
        Value::Object(fields) => {
            if node.is_atomic_map() {
                found.push(path.to_owned());
            }
            for (name, value) in fields.iter().filter(|(name, _)| node.declares(name)) {
                find_atomics(&node.field_or_deduced(name), value, &format!("{path}.{name}"), found);
            }
        }
        Value::Array(items) => {
            let list = node.list();
            if list.is_atomic() {
                found.push(path.to_owned());
            }
            for (index, item) in items.iter().enumerate() {
                find_atomics(&list.element, item, &format!("{path}[{index}]"), found);
            }
        }
        _ => {}
    }
}
