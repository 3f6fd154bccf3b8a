//! NodeAffinity filter and score plugin: `nodeSelector`, and required and preferred node affinity.

use std::sync::Arc;

use engenho_apimachinery::selector::{NodeTerm, RequiredNodes};
use engenho_apimachinery::{node_term, required_nodes};
use k8s_openapi::api::core::v1::Pod;

use super::volume_colocation::releasing_node;
use crate::cluster::{Cluster, NodeId, NodeInfo, Topology};
use crate::framework::{Filter, IncomingPod, PreFilterResult, Rejection, Score, scale};
use crate::profile::Args;

/// A `nodeSelector` with at most this many labels is matched through the topology domain indexes.
const NUMBERED_MAX: usize = 4;

/// Returns the node label keys that [`Selection`] needs indexed.
pub(crate) fn topologies(pod: &Pod) -> impl Iterator<Item = &str> {
    let selector = pod.spec.as_ref().and_then(|spec| spec.node_selector.as_ref());
    selector
        .filter(|labels| labels.len() <= NUMBERED_MAX)
        .into_iter()
        .flatten()
        .map(|(key, _)| key.as_str())
}

/// A pod's required node affinity and selector. Hundreds of nodes are checked per pod, and domain numbers compare
/// faster than strings.
#[derive(Clone)]
pub(super) struct Selection {
    domains: Vec<(Option<usize>, Arc<Topology>)>,
    rest: RequiredNodes,
}

impl Selection {
    pub(crate) fn new(cluster: &Cluster, pod: &Pod) -> Self {
        let mut rest = pod.spec.as_ref().map(|spec| required_nodes!(spec)).unwrap_or_default();
        let numbered = topologies(pod).next().map(|_| rest.take_labels());
        let domains = numbered.into_iter().flatten().map(|(key, value)| {
            let topology = cluster.topologies.get(&key);
            (topology.domain_named(&value), topology)
        });
        Self {
            domains: domains.collect(),
            rest,
        }
    }

    pub(crate) fn is_any(&self) -> bool {
        self.domains.is_empty() && self.rest.is_any()
    }

    pub(crate) fn has(&self, node: &NodeInfo) -> bool {
        self.has_domains(node.id) && self.rest.matches(&node.name, &node.labels)
    }

    /// Like [`Selection::has`], but reads the node only if the indexes do not suffice.
    pub(crate) fn has_id(&self, cluster: &Cluster, id: NodeId) -> bool {
        self.has_domains(id) && (self.rest.is_any() || cluster.node(id).is_some_and(|node| self.has(node)))
    }

    fn has_domains(&self, node: NodeId) -> bool {
        self.domains
            .iter()
            .all(|(domain, topology)| domain.is_some() && topology.domain(node) == *domain)
    }
}

#[derive(Clone)]
struct Required {
    own: Selection,
    added: RequiredNodes,
}

pub(crate) fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>, args: &Args) -> Result<PreFilterResult, Rejection> {
    let own = Selection::new(cluster, pod.pod);
    if own.is_any() && args.added_affinity.is_any() {
        return Ok(PreFilterResult::skip());
    }
    let nodes = own.rest.named();
    if nodes.as_ref().is_some_and(std::collections::BTreeSet::is_empty) {
        return Err(Rejection::unresolvable("pod affinity terms conflict"));
    }
    let added = args.added_affinity.clone();
    let mut prepared = PreFilterResult::filter(Required { own, added });
    prepared.nodes = nodes;
    Ok(prepared)
}

impl Filter for Required {
    fn check(&self, _cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        if !self.added.matches(&node.name, &node.labels) {
            return Err(Rejection::unresolvable(
                "node(s) didn't match scheduler-enforced node affinity",
            ));
        }
        if !self.own.has(node) {
            return Err(Rejection::unresolvable(
                "node(s) didn't match Pod's node affinity/selector",
            ));
        }
        Ok(())
    }

    fn excludes(&self, node: &NodeInfo) -> bool {
        !self.own.has_domains(node.id)
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}

/// A replica of one of the pod's volumes counts as a preferred term of this weight, because reads are local there.
const REPLICA_WEIGHT: i64 = 50;

struct Preferred {
    /// Terms with their weights.
    terms: Vec<(i64, NodeTerm)>,
    /// The node of each replica, and each node on which a terminating pod still has a volume attached.
    replicas: Vec<String>,
}

pub(crate) fn pre_score(cluster: &Cluster, pod: &IncomingPod<'_>, args: &Args) -> Option<Box<dyn Score>> {
    let affinity = pod.pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let own = affinity.and_then(|affinity| affinity.node_affinity.as_ref());
    let own = own.and_then(|own| own.preferred_during_scheduling_ignored_during_execution.as_ref());
    let terms = own.into_iter().flatten().chain(&args.added_preferences);
    let terms: Vec<_> = terms
        .filter_map(|term| Some((i64::from(term.weight), node_term!(&term.preference)?)))
        .collect();
    let claims = pod.claims.iter().map(|claim| pod.claim_key(&claim.name));
    let mut replicas = Vec::new();
    for claim in claims {
        replicas.extend(cluster.storage.replica_nodes(&claim));
        replicas.extend(releasing_node(cluster, &claim));
    }
    (!terms.is_empty() || !replicas.is_empty()).then(|| Box::new(Preferred { terms, replicas }) as Box<dyn Score>)
}

impl Score for Preferred {
    fn score(&self, _cluster: &Cluster, node: &NodeInfo) -> i64 {
        let met = self
            .terms
            .iter()
            .filter(|(_, term)| term.matches(&node.name, &node.labels));
        let replicas = self.replicas.iter().filter(|name| ***name == *node.name).count();
        met.map(|(weight, _)| weight).sum::<i64>() + REPLICA_WEIGHT * replicas as i64
    }

    fn normalize(&self, _nodes: &[NodeId], scores: &mut [i64]) {
        scale(scores, false);
    }
}
