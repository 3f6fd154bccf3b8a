//! Places: nodes with the same value of a label, numbered so that counts by place are plain arrays.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::node::{NodeId, NodeRow};

/// How many labels are kept numbered at a time.
const KEPT_MAX: usize = 64;
/// The number of a node that lacks the label.
const NOWHERE: u32 = u32::MAX;

/// The places that one label makes.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    places: BTreeMap<String, u32>,
    of_node: Vec<u32>,
}

impl Topology {
    /// The place of a node; none if it lacks the label.
    pub fn place(&self, node: NodeId) -> Option<usize> {
        let place = *self.of_node.get(node as usize)?;
        (place != NOWHERE).then_some(place as usize)
    }

    /// The place of the nodes whose label has this value.
    pub fn place_named(&self, value: &str) -> Option<usize> {
        self.places.get(value).map(|place| *place as usize)
    }

    /// One more than the largest place.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    fn set(&mut self, node: NodeId, value: Option<&str>) {
        let at = node as usize;
        if self.of_node.len() <= at {
            self.of_node.resize(at + 1, NOWHERE);
        }
        self.of_node[at] = match value {
            None => NOWHERE,
            Some(value) => match self.places.get(value) {
                Some(place) => *place,
                None => {
                    let place = self.places.len() as u32;
                    self.places.insert(value.to_owned(), place);
                    place
                }
            },
        };
    }
}

/// The labels that rules speak of. A decision holds on to what it needs of them.
#[derive(Debug, Clone, Default)]
pub struct Topologies(BTreeMap<String, Arc<Topology>>);

impl Topologies {
    /// Numbers the places of a label if they are not. When too many labels are kept, all are dropped first, so a caller
    /// asks for those it needs until [`Topologies::has`] holds for each.
    pub fn ensure<'a>(&mut self, keys: impl Iterator<Item = &'a str> + Clone, nodes: &[Option<NodeRow>]) {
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

    /// The places of a label that was asked for; no node has one that was not.
    pub fn get(&self, key: &str) -> Arc<Topology> {
        self.0.get(key).cloned().unwrap_or_default()
    }

    /// Takes over a node's labels; `None` when it is gone.
    pub fn update(&mut self, id: NodeId, node: Option<&NodeRow>) {
        self.0.retain(|key, topology| {
            Arc::make_mut(topology).set(id, node.and_then(|node| node.label(key)));
            // Values that no node has any more are only dropped by numbering anew.
            topology.places.len() <= 2 * topology.of_node.len() + KEPT_MAX
        });
    }
}
