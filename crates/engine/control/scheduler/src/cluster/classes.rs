//! Equivalence classes of the assigned pods, with per-node pod counts.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use engenho_apimachinery::selector::Selector;

use super::node::NodeId;
use crate::class::{Affinity, Class};

/// Index of a class in the table.
pub(crate) type ClassId = u32;

/// A class and its pods.
#[derive(Debug, Clone)]
pub(crate) struct ClassInfo {
    /// The fields that the pods share.
    pub class: Arc<Class>,
    /// Number of pods by node.
    pub on: BTreeMap<NodeId, u32>,
}

/// All classes that have a pod.
#[derive(Debug, Clone, Default)]
pub(crate) struct Classes {
    rows: Vec<Option<ClassInfo>>,
    free: Vec<ClassId>,
    index: BTreeMap<Arc<Class>, ClassId>,
    /// Each class with the [`bloom`] of its label values.
    by_namespace: BTreeMap<String, BTreeMap<ClassId, u128>>,
    /// Each distinct inter-pod affinity, with its number of pods by node.
    attached: BTreeMap<Arc<Affinity>, BTreeMap<NodeId, u32>>,
    /// Topology keys of those affinities, with reference counts.
    topologies: BTreeMap<String, u32>,
    /// Number of classes by priority.
    by_priority: BTreeMap<i32, u32>,
}

impl Classes {
    /// Adds a pod of a class to a node.
    pub(crate) fn add(&mut self, class: Class, node: NodeId) -> ClassId {
        let id = match self.index.get(&class) {
            Some(id) => *id,
            None => self.insert(Arc::new(class)),
        };
        if let Some(row) = self.rows.get_mut(id as usize).and_then(Option::as_mut) {
            *row.on.entry(node).or_default() += 1;
            if let Some(affinity) = row.class.affinity.clone() {
                self.attach(affinity, node);
            }
        }
        id
    }

    fn insert(&mut self, class: Arc<Class>) -> ClassId {
        let row = ClassInfo {
            class: Arc::clone(&class),
            on: BTreeMap::new(),
        };
        let id = self.free.pop().unwrap_or(self.rows.len() as ClassId);
        if id as usize == self.rows.len() {
            self.rows.push(Some(row));
        } else {
            self.rows[id as usize] = Some(row);
        }
        let values = bloom(class.labels.values().map(String::as_str));
        self.by_namespace
            .entry(class.namespace.clone())
            .or_default()
            .insert(id, values);
        *self.by_priority.entry(class.priority).or_default() += 1;
        self.index.insert(class, id);
        id
    }

    /// Removes a pod of a class from a node.
    pub(crate) fn remove(&mut self, id: ClassId, node: NodeId) {
        let Some(row) = self.rows.get_mut(id as usize).and_then(Option::as_mut) else {
            return;
        };
        take_one(&mut row.on, &node);
        let (class, empty) = (Arc::clone(&row.class), row.on.is_empty());
        if let Some(affinity) = &class.affinity {
            self.detach(affinity, node);
        }
        if !empty {
            return;
        }
        self.rows[id as usize] = None;
        self.free.push(id);
        self.index.remove(&class);
        if let Some(ids) = self.by_namespace.get_mut(&class.namespace) {
            ids.remove(&id);
            if ids.is_empty() {
                self.by_namespace.remove(&class.namespace);
            }
        }
        take_one(&mut self.by_priority, &class.priority);
    }

    fn attach(&mut self, affinity: Arc<Affinity>, node: NodeId) {
        if let Some(on) = self.attached.get_mut(&affinity) {
            *on.entry(node).or_default() += 1;
            return;
        }
        for topology in affinity.topologies() {
            *self.topologies.entry(topology.to_owned()).or_default() += 1;
        }
        self.attached.insert(affinity, [(node, 1)].into());
    }

    fn detach(&mut self, affinity: &Arc<Affinity>, node: NodeId) {
        let Some(on) = self.attached.get_mut(affinity) else {
            return;
        };
        take_one(on, &node);
        if on.is_empty() {
            self.attached.remove(affinity);
            for topology in affinity.topologies() {
                take_one(&mut self.topologies, topology);
            }
        }
    }

    /// Returns a class by ID.
    pub(crate) fn get(&self, id: ClassId) -> Option<&ClassInfo> {
        self.rows.get(id as usize)?.as_ref()
    }

    /// Iterates over the classes of a namespace whose labels match a selector.
    pub(crate) fn matching(&self, namespace: &str, selector: &Selector) -> impl Iterator<Item = &ClassInfo> {
        let required = bloom(selector.required_values());
        let ids = self.by_namespace.get(namespace).into_iter().flatten();
        ids.filter(move |(_, values)| **values & required == required)
            .filter_map(|(id, _)| self.get(*id))
            .filter(|row| selector.matches(&row.class.labels))
    }

    /// Iterates over the affinities of assigned pods, each with its number of pods by node.
    pub(crate) fn attached(&self) -> impl Iterator<Item = (&Affinity, &BTreeMap<NodeId, u32>)> {
        self.attached.iter().map(|(affinity, on)| (&**affinity, on))
    }

    /// Iterates over the topology keys of those affinities.
    pub(crate) fn topologies(&self) -> impl Iterator<Item = &str> + Clone {
        self.topologies.keys().map(String::as_str)
    }

    /// Iterates over all classes.
    pub(crate) fn all(&self) -> impl Iterator<Item = &ClassInfo> {
        self.rows.iter().flatten()
    }

    /// Returns the lowest priority of any assigned pod.
    pub(crate) fn lowest_priority(&self) -> Option<i32> {
        self.by_priority.keys().next().copied()
    }
}

/// Returns a Bloom filter of label values. It spares a selector the labels of most other workloads.
fn bloom<'a>(values: impl Iterator<Item = &'a str>) -> u128 {
    values.fold(0, |bits, value| {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(value);
        bits | 1 << (hash % 128) | 1 << (hash >> 57)
    })
}

/// Decrements a count, and removes the entry at zero.
fn take_one<K: Ord + std::borrow::Borrow<Q>, Q: Ord + ?Sized>(counts: &mut BTreeMap<K, u32>, key: &Q) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matching_finds_the_same_classes_as_the_selector() {
        let mut classes = Classes::default();
        for number in 0..300 {
            let labels = [
                ("app", format!("a{}", number / 3)),
                ("zone", format!("z{}", number % 3)),
            ];
            let class = Class {
                labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
                ..Class::default()
            };
            classes.add(class, 0);
        }
        for (text, count) in [
            ("app=a7", 3),
            ("app=a7,zone=z1", 1),
            ("app in (a1,a2)", 6),
            ("app!=a1,zone=z0", 99),
            ("zone=a7", 0),
            ("", 300),
        ] {
            assert_eq!(
                classes.matching("", &Selector::parse(text).unwrap()).count(),
                count,
                "{text}"
            );
        }
    }
}
