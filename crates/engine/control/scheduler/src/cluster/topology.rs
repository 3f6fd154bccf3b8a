//! Topology domains: groups of nodes with the same label value, numbered so that per-domain counts are plain arrays.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::node::{NodeId, NodeInfo};

/// Maximum number of topology keys indexed at a time.
const KEPT_MAX: usize = 64;
/// Domain number of a node that lacks the label.
const NO_DOMAIN: u32 = u32::MAX;

/// The domains of one topology key.
#[derive(Debug, Clone, Default)]
pub(crate) struct Topology {
    domains: BTreeMap<String, u32>,
    of_node: Vec<u32>,
}

impl Topology {
    /// Returns a node's domain, or `None` if it lacks the label.
    pub(crate) fn domain(&self, node: NodeId) -> Option<usize> {
        let domain = *self.of_node.get(node as usize)?;
        (domain != NO_DOMAIN).then_some(domain as usize)
    }

    /// Returns the domain with this label value.
    pub(crate) fn domain_named(&self, value: &str) -> Option<usize> {
        self.domains.get(value).map(|domain| *domain as usize)
    }

    /// Returns the exclusive upper bound of domain numbers.
    pub(crate) fn len(&self) -> usize {
        self.domains.len()
    }

    fn set(&mut self, node: NodeId, value: Option<&str>) {
        let at = node as usize;
        if self.of_node.len() <= at {
            self.of_node.resize(at + 1, NO_DOMAIN);
        }
        self.of_node[at] = match value {
            None => NO_DOMAIN,
            Some(value) => match self.domains.get(value) {
                Some(domain) => *domain,
                None => {
                    let domain = self.domains.len() as u32;
                    self.domains.insert(value.to_owned(), domain);
                    domain
                }
            },
        };
    }
}

/// Domain indexes by topology key. A scheduling cycle holds references to those that it needs.
#[derive(Debug, Clone, Default)]
pub(crate) struct Topologies(BTreeMap<String, Arc<Topology>>);

impl Topologies {
    /// Builds the indexes of the keys that have none. If that would exceed the limit, all indexes are dropped first, so
    /// pass every key that is needed in one call.
    pub(crate) fn ensure<'a>(&mut self, keys: impl Iterator<Item = &'a str> + Clone, nodes: &[Option<NodeInfo>]) {
        let missing = keys.clone().filter(|key| !self.0.contains_key(*key)).count();
        if missing == 0 {
            return;
        }
        if self.0.len() + missing > KEPT_MAX {
            self.0.clear();
        }
        for key in keys {
            if self.0.contains_key(key) {
                continue;
            }
            let mut topology = Topology::default();
            for node in nodes.iter().flatten().filter(|node| node.present) {
                topology.set(node.id, node.label(key));
            }
            self.0.insert(key.to_owned(), Arc::new(topology));
        }
    }

    /// Returns the index of a key. For a key that was not ensured, no node has a domain.
    pub(crate) fn get(&self, key: &str) -> Arc<Topology> {
        self.0.get(key).cloned().unwrap_or_default()
    }

    /// Updates a node's domains, or removes the node if `node` is `None`.
    pub(crate) fn update(&mut self, id: NodeId, node: Option<&NodeInfo>) {
        self.0.retain(|key, topology| {
            Arc::make_mut(topology).set(id, node.and_then(|node| node.label(key)));
            // Unused label values are reclaimed only by rebuilding the index.
            topology.domains.len() <= 2 * topology.of_node.len() + KEPT_MAX
        });
    }
}
