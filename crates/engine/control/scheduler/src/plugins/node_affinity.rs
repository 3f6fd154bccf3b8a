//! NodeAffinity: the nodes that a pod requires or prefers by name and labels.

use std::sync::Arc;

use engenho_apimachinery::selector::{NodeTerm, RequiredNodes};
use engenho_apimachinery::{node_term, required_nodes};
use k8s_openapi::api::core::v1::Pod;

use crate::cluster::{Cluster, NodeId, NodeRow, Topology};
use crate::framework::{Filter, Incoming, Prepared, Rejection, Score, scale};
use crate::profile::Args;

/// The labels of a `nodeSelector` of at most so many are numbered, like those that pods spread over.
const NUMBERED_MAX: usize = 4;

/// The labels of nodes that [`Selection`] needs numbered.
pub fn topologies(pod: &Pod) -> impl Iterator<Item = &str> {
    let selector = pod.spec.as_ref().and_then(|spec| spec.node_selector.as_ref());
    selector
        .filter(|labels| labels.len() <= NUMBERED_MAX)
        .into_iter()
        .flatten()
        .map(|(key, _)| key.as_str())
}

/// The nodes that a pod requires. Hundreds are looked at for each pod, and numbers compare faster than texts.
#[derive(Clone)]
pub(super) struct Selection {
    places: Vec<(Option<usize>, Arc<Topology>)>,
    rest: RequiredNodes,
}

impl Selection {
    pub fn new(cluster: &Cluster, pod: &Pod) -> Self {
        let mut rest = pod.spec.as_ref().map(|spec| required_nodes!(spec)).unwrap_or_default();
        let numbered = topologies(pod).next().map(|_| rest.take_labels());
        let places = numbered.into_iter().flatten().map(|(key, value)| {
            let topology = cluster.topologies.get(&key);
            (topology.place_named(&value), topology)
        });
        Self {
            places: places.collect(),
            rest,
        }
    }

    pub fn is_any(&self) -> bool {
        self.places.is_empty() && self.rest.is_any()
    }

    pub fn has(&self, node: &NodeRow) -> bool {
        self.places
            .iter()
            .all(|(place, topology)| place.is_some() && topology.place(node.id) == *place)
            && self.rest.matches(&node.name, &node.labels)
    }
}

#[derive(Clone)]
struct Required {
    own: Selection,
    added: RequiredNodes,
}

pub fn prepare(cluster: &Cluster, pod: &Incoming<'_>, args: &Args) -> Result<Prepared, Rejection> {
    let own = Selection::new(cluster, pod.pod);
    if own.is_any() && args.added_affinity.is_any() {
        return Ok(Prepared::skip());
    }
    let nodes = own.rest.named();
    if nodes.as_ref().is_some_and(std::collections::BTreeSet::is_empty) {
        return Err(Rejection::for_good("pod affinity terms conflict"));
    }
    let added = args.added_affinity.clone();
    let mut prepared = Prepared::filter(Required { own, added });
    prepared.nodes = nodes;
    Ok(prepared)
}

impl Filter for Required {
    fn check(&self, _cluster: &Cluster, node: &NodeRow) -> Result<(), Rejection> {
        if !self.added.matches(&node.name, &node.labels) {
            return Err(Rejection::for_good(
                "node(s) didn't match scheduler-enforced node affinity",
            ));
        }
        if !self.own.has(node) {
            return Err(Rejection::for_good("node(s) didn't match Pod's node affinity/selector"));
        }
        Ok(())
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}

/// Terms with their weights.
struct Preferred(Vec<(i64, NodeTerm)>);

pub fn scorer(pod: &Incoming<'_>, args: &Args) -> Option<Box<dyn Score>> {
    let affinity = pod.pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let own = affinity.and_then(|affinity| affinity.node_affinity.as_ref());
    let own = own.and_then(|own| own.preferred_during_scheduling_ignored_during_execution.as_ref());
    let terms = own.into_iter().flatten().chain(&args.added_preferences);
    let terms: Vec<_> = terms
        .filter_map(|term| Some((i64::from(term.weight), node_term!(&term.preference)?)))
        .collect();
    (!terms.is_empty()).then(|| Box::new(Preferred(terms)) as Box<dyn Score>)
}

impl Score for Preferred {
    fn score(&self, _cluster: &Cluster, node: &NodeRow) -> i64 {
        let met = self.0.iter().filter(|(_, term)| term.matches(&node.name, &node.labels));
        met.map(|(weight, _)| weight).sum()
    }

    fn normalize(&self, _nodes: &[NodeId], scores: &mut [i64]) {
        scale(scores, false);
    }
}
