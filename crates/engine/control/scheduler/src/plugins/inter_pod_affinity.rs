//! InterPodAffinity: pods near or far from others.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::selector::Labels;

use crate::class::{Affinity, Class, Term};
use crate::cluster::{Cluster, NodeId, NodeRow, Topology};
use crate::framework::{Filter, Guest, Incoming, Prepared, Rejection, SCORE_MAX, Score};
use crate::profile::Args;

/// Numbers by label and place.
#[derive(Debug, Clone, Default)]
struct Places(BTreeMap<String, (Arc<Topology>, Vec<i64>)>);

impl Places {
    fn add(&mut self, cluster: &Cluster, label: &str, node: NodeId, by: i64) {
        if !self.0.contains_key(label) {
            let topology = cluster.topologies.get(label);
            if topology.place(node).is_none() {
                return;
            }
            let counts = vec![0; topology.len()];
            self.0.insert(label.to_owned(), (topology, counts));
        }
        if let Some((topology, counts)) = self.0.get_mut(label)
            && let Some(count) = topology.place(node).and_then(|place| counts.get_mut(place))
        {
            *count += by;
        }
    }

    /// The number where a node is; nothing if the node lacks the label.
    fn at(&self, label: &str, node: NodeId) -> i64 {
        let known = self.0.get(label);
        let count = known.and_then(|(topology, counts)| counts.get(topology.place(node)?));
        count.copied().unwrap_or(0)
    }

    /// The sum over all labels.
    fn sum(&self, node: NodeId) -> i64 {
        let count = |(topology, counts): &(Arc<Topology>, Vec<i64>)| counts.get(topology.place(node)?).copied();
        self.0.values().filter_map(count).sum()
    }

    /// Whether there is any where a node is.
    fn any(&self, node: NodeId) -> bool {
        let has = |(topology, counts): &(Arc<Topology>, Vec<i64>)| {
            topology
                .place(node)
                .and_then(|place| counts.get(place))
                .is_some_and(|count| *count > 0)
        };
        self.0.values().any(has)
    }

    fn is_nothing(&self) -> bool {
        self.0.values().flat_map(|(_, counts)| counts).all(|count| *count == 0)
    }
}

fn matches(cluster: &Cluster, term: &Term, class: &Class) -> bool {
    term.matches(&class.namespace, cluster.namespace(&class.namespace), &class.labels)
}

/// Whether all terms that must be near match a pod.
fn all_near(cluster: &Cluster, affinity: &Affinity, class: &Class) -> bool {
    !affinity.near.is_empty() && affinity.near.iter().all(|term| matches(cluster, term, class))
}

#[derive(Clone)]
struct Neighbours {
    namespace: String,
    labels: Labels,
    own: Option<Arc<Affinity>>,
    /// Whether the pod is one of those that it wants near.
    own_kind: bool,
    /// Pods that the pod must be near, those that it must be far from, and those that must be far from it.
    near: Places,
    far: Places,
    kept_off: Places,
}

impl Neighbours {
    fn count(&mut self, cluster: &Cluster, class: &Class, node: NodeId, by: i64) {
        let Some(own) = self.own.clone() else {
            return;
        };
        if all_near(cluster, &own, class) {
            own.near
                .iter()
                .for_each(|term| self.near.add(cluster, &term.topology, node, by));
        }
        for term in own.far.iter().filter(|term| matches(cluster, term, class)) {
            self.far.add(cluster, &term.topology, node, by);
        }
    }

    fn count_rules(&mut self, cluster: &Cluster, theirs: &Affinity, node: NodeId, by: i64) {
        let of_namespace = cluster.namespace(&self.namespace);
        for term in &theirs.far {
            if term.matches(&self.namespace, of_namespace, &self.labels) {
                self.kept_off.add(cluster, &term.topology, node, by);
            }
        }
    }
}

pub fn prepare(cluster: &Cluster, pod: &Incoming<'_>) -> Prepared {
    let own = pod
        .class
        .affinity
        .clone()
        .filter(|own| !own.near.is_empty() || !own.far.is_empty());
    let mut neighbours = Neighbours {
        namespace: pod.class.namespace.clone(),
        labels: pod.class.labels.clone(),
        own_kind: own.as_ref().is_some_and(|own| all_near(cluster, own, &pod.class)),
        own,
        near: Places::default(),
        far: Places::default(),
        kept_off: Places::default(),
    };
    let of_namespace = cluster.namespace(&pod.class.namespace);
    for (theirs, on) in cluster.classes.attached() {
        for term in &theirs.far {
            if term.matches(&pod.class.namespace, of_namespace, &pod.class.labels) {
                for (node, count) in on {
                    neighbours
                        .kept_off
                        .add(cluster, &term.topology, *node, i64::from(*count));
                }
            }
        }
    }
    if let Some(own) = neighbours.own.clone() {
        for row in cluster.classes.all() {
            let near = all_near(cluster, &own, &row.class);
            let far = own.far.iter().any(|term| matches(cluster, term, &row.class));
            if near || far {
                for (node, count) in &row.on {
                    neighbours.count(cluster, &row.class, *node, i64::from(*count));
                }
            }
        }
    } else if neighbours.kept_off.0.is_empty() {
        return Prepared::skip();
    }
    Prepared::filter(neighbours)
}

impl Filter for Neighbours {
    fn check(&self, _cluster: &Cluster, node: &NodeRow) -> Result<(), Rejection> {
        if let Some(own) = &self.own {
            let mut there = true;
            for term in &own.near {
                if node.label(&term.topology).is_none() {
                    return Err(Rejection::for_good("node(s) didn't match pod affinity rules"));
                }
                there &= self.near.at(&term.topology, node.id) > 0;
            }
            // The first of a group that wants to be together has nobody to join.
            let first = self.own_kind && self.near.is_nothing();
            if !there && !first {
                return Err(Rejection::for_good("node(s) didn't match pod affinity rules"));
            }
            if self.far.any(node.id) {
                return Err(Rejection::for_now("node(s) didn't match pod anti-affinity rules"));
            }
        }
        if self.kept_off.any(node.id) {
            return Err(Rejection::for_now(
                "node(s) didn't satisfy existing pods anti-affinity rules",
            ));
        }
        Ok(())
    }

    fn changed(&mut self, cluster: &Cluster, guest: Guest<'_>, node: &NodeRow, by: i64) {
        if let Some(theirs) = &guest.class.affinity {
            self.count_rules(cluster, theirs, node.id, by);
        }
        self.count(cluster, guest.class, node.id, by);
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}

/// Weights that wishes put on places.
struct Wishes(Places);

pub fn scorer(cluster: &Cluster, pod: &Incoming<'_>, args: &Args) -> Option<Box<dyn Score>> {
    let mut places = Places::default();
    let own = pod.class.affinity.as_ref().filter(|own| !own.preferred.is_empty());
    if let Some(own) = own {
        for row in cluster.classes.all() {
            for (weight, term) in own
                .preferred
                .iter()
                .filter(|(_, term)| matches(cluster, term, &row.class))
            {
                for (node, count) in &row.on {
                    places.add(cluster, &term.topology, *node, weight * i64::from(*count));
                }
            }
        }
    }
    let of_namespace = cluster.namespace(&pod.class.namespace);
    let meant = |term: &Term| term.matches(&pod.class.namespace, of_namespace, &pod.class.labels);
    // What others prefer only matters to a pod without preferences if that was not turned off.
    let theirs_count = own.is_some() || !args.ignores_preferences_of_others;
    for (theirs, on) in cluster.classes.attached().filter(|_| theirs_count) {
        let hard = theirs.near.iter().map(|term| (args.hard_affinity_weight, term));
        let soft = theirs.preferred.iter().map(|(weight, term)| (*weight, term));
        for (weight, term) in hard.chain(soft).filter(|(weight, term)| *weight != 0 && meant(term)) {
            for (node, count) in on {
                places.add(cluster, &term.topology, *node, weight * i64::from(*count));
            }
        }
    }
    (!places.0.is_empty()).then(|| Box::new(Wishes(places)) as Box<dyn Score>)
}

impl Score for Wishes {
    fn score(&self, _cluster: &Cluster, node: &NodeRow) -> i64 {
        self.0.sum(node.id)
    }

    fn normalize(&self, _nodes: &[NodeId], scores: &mut [i64]) {
        let most = scores.iter().copied().max().unwrap_or(0).max(0);
        let least = scores.iter().copied().min().unwrap_or(0).min(0);
        for score in scores {
            *score = match most - least {
                0 => 0,
                between => (SCORE_MAX as f64 * ((*score - least) as f64 / between as f64)) as i64,
            };
        }
    }
}
