//! Index of the container images on each node, for ImageLocality.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::node::NodeId;

/// Images by name, each with its size on every node that has it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Images {
    by_name: BTreeMap<Arc<str>, BTreeMap<NodeId, i64>>,
    by_node: BTreeMap<NodeId, Vec<(Arc<str>, i64)>>,
}

impl Images {
    /// Replaces a node's images, given as size in bytes by name.
    pub(crate) fn set(&mut self, node: NodeId, images: BTreeMap<String, i64>) {
        let before = self.by_node.get(&node).map(Vec::as_slice).unwrap_or_default();
        let same = before.len() == images.len()
            && before
                .iter()
                .zip(&images)
                .all(|((a, size), (b, bytes))| **a == **b && size == bytes);
        if same {
            return;
        }
        for (name, _) in self.by_node.remove(&node).into_iter().flatten() {
            if let Some(nodes) = self.by_name.get_mut(&name) {
                nodes.remove(&node);
                if nodes.is_empty() {
                    self.by_name.remove(&name);
                }
            }
        }
        let mut own = Vec::with_capacity(images.len());
        for (name, bytes) in images {
            let known = self
                .by_name
                .get_key_value(name.as_str())
                .map(|(name, _)| Arc::clone(name));
            let name = known.unwrap_or_else(|| name.into());
            self.by_name.entry(Arc::clone(&name)).or_default().insert(node, bytes);
            own.push((name, bytes));
        }
        if !own.is_empty() {
            self.by_node.insert(node, own);
        }
    }

    /// Returns the nodes that have an image, with its size in bytes.
    pub(crate) fn holders(&self, name: &str) -> Option<&BTreeMap<NodeId, i64>> {
        self.by_name.get(name)
    }
}

/// Strips the default registry and namespace: `docker.io/library/nginx:1` becomes `nginx:1`.
pub(super) fn familiar(image: &str) -> &str {
    let image = image.strip_prefix("docker.io/").unwrap_or(image);
    image.strip_prefix("library/").unwrap_or(image)
}
