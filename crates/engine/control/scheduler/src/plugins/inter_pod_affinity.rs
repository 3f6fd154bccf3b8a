//! InterPodAffinity filter and score plugin: pod affinity and anti-affinity.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::selector::Labels;

use crate::class::{Affinity, Class, Term};
use crate::cluster::{Cluster, NodeId, NodeInfo, Topology};
use crate::framework::{Filter, IncomingPod, OtherPod, PreFilterResult, Rejection, SCORE_MAX, Score};
use crate::profile::Args;

/// Counts by topology key and domain.
#[derive(Debug, Clone, Default)]
struct DomainCounts(BTreeMap<String, (Arc<Topology>, Vec<i64>)>);

impl DomainCounts {
    fn add(&mut self, cluster: &Cluster, label: &str, node: NodeId, by: i64) {
        if !self.0.contains_key(label) {
            let topology = cluster.topologies.get(label);
            if topology.domain(node).is_none() {
                return;
            }
            let counts = vec![0; topology.len()];
            self.0.insert(label.to_owned(), (topology, counts));
        }
        if let Some((topology, counts)) = self.0.get_mut(label)
            && let Some(count) = topology.domain(node).and_then(|domain| counts.get_mut(domain))
        {
            *count += by;
        }
    }

    /// Returns the count in a node's domain, or 0 if the node lacks the label.
    fn at(&self, label: &str, node: NodeId) -> i64 {
        let known = self.0.get(label);
        let count = known.and_then(|(topology, counts)| counts.get(topology.domain(node)?));
        count.copied().unwrap_or(0)
    }

    /// Returns the sum of the counts in a node's domains over all keys.
    fn sum(&self, node: NodeId) -> i64 {
        let count = |(topology, counts): &(Arc<Topology>, Vec<i64>)| counts.get(topology.domain(node)?).copied();
        self.0.values().filter_map(count).sum()
    }

    /// Returns whether any of a node's domains has a positive count.
    fn any(&self, node: NodeId) -> bool {
        let has = |(topology, counts): &(Arc<Topology>, Vec<i64>)| {
            topology
                .domain(node)
                .and_then(|domain| counts.get(domain))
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

/// Returns whether a pod matches all required affinity terms, of which there must be at least one.
fn matches_all_required(cluster: &Cluster, affinity: &Affinity, class: &Class) -> bool {
    !affinity.required.is_empty() && affinity.required.iter().all(|term| matches(cluster, term, class))
}

#[derive(Clone)]
struct AffinityFilter {
    namespace: String,
    labels: Labels,
    own: Option<Arc<Affinity>>,
    /// Set if the incoming pod matches its own affinity terms.
    own_kind: bool,
    /// Counts of the pods that match the incoming pod's affinity, of those that match its anti-affinity, and of those
    /// whose anti-affinity matches it.
    required: DomainCounts,
    required_anti: DomainCounts,
    kept_off: DomainCounts,
}

impl AffinityFilter {
    fn count(&mut self, cluster: &Cluster, class: &Class, node: NodeId, by: i64) {
        let Some(own) = self.own.clone() else {
            return;
        };
        if matches_all_required(cluster, &own, class) {
            own.required
                .iter()
                .for_each(|term| self.required.add(cluster, &term.topology, node, by));
        }
        for term in own.required_anti.iter().filter(|term| matches(cluster, term, class)) {
            self.required_anti.add(cluster, &term.topology, node, by);
        }
    }

    fn count_rules(&mut self, cluster: &Cluster, theirs: &Affinity, node: NodeId, by: i64) {
        let of_namespace = cluster.namespace(&self.namespace);
        for term in &theirs.required_anti {
            if term.matches(&self.namespace, of_namespace, &self.labels) {
                self.kept_off.add(cluster, &term.topology, node, by);
            }
        }
    }
}

pub(crate) fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>) -> PreFilterResult {
    let own = pod
        .class
        .affinity
        .clone()
        .filter(|own| !own.required.is_empty() || !own.required_anti.is_empty());
    let mut filter = AffinityFilter {
        namespace: pod.class.namespace.clone(),
        labels: pod.class.labels.clone(),
        own_kind: own
            .as_ref()
            .is_some_and(|own| matches_all_required(cluster, own, &pod.class)),
        own,
        required: DomainCounts::default(),
        required_anti: DomainCounts::default(),
        kept_off: DomainCounts::default(),
    };
    let of_namespace = cluster.namespace(&pod.class.namespace);
    for (theirs, on) in cluster.classes.attached() {
        for term in &theirs.required_anti {
            if term.matches(&pod.class.namespace, of_namespace, &pod.class.labels) {
                for (node, count) in on {
                    filter.kept_off.add(cluster, &term.topology, *node, i64::from(*count));
                }
            }
        }
    }
    if let Some(own) = filter.own.clone() {
        for row in cluster.classes.all() {
            let required = matches_all_required(cluster, &own, &row.class);
            let required_anti = own.required_anti.iter().any(|term| matches(cluster, term, &row.class));
            if required || required_anti {
                for (node, count) in &row.on {
                    filter.count(cluster, &row.class, *node, i64::from(*count));
                }
            }
        }
    } else if filter.kept_off.0.is_empty() {
        return PreFilterResult::skip();
    }
    PreFilterResult::filter(filter)
}

impl Filter for AffinityFilter {
    fn check(&self, _cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        if let Some(own) = &self.own {
            let mut there = true;
            for term in &own.required {
                if node.label(&term.topology).is_none() {
                    return Err(Rejection::unresolvable("node(s) didn't match pod affinity rules"));
                }
                there &= self.required.at(&term.topology, node.id) > 0;
            }
            // The first pod of a group with affinity to itself may go anywhere.
            let first = self.own_kind && self.required.is_nothing();
            if !there && !first {
                return Err(Rejection::unresolvable("node(s) didn't match pod affinity rules"));
            }
            if self.required_anti.any(node.id) {
                return Err(Rejection::unschedulable("node(s) didn't match pod anti-affinity rules"));
            }
        }
        if self.kept_off.any(node.id) {
            return Err(Rejection::unschedulable(
                "node(s) didn't satisfy existing pods anti-affinity rules",
            ));
        }
        Ok(())
    }

    fn changed(&mut self, cluster: &Cluster, other_pod: OtherPod<'_>, node: &NodeInfo, by: i64) {
        if let Some(theirs) = &other_pod.class.affinity {
            self.count_rules(cluster, theirs, node.id, by);
        }
        self.count(cluster, other_pod.class, node.id, by);
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}

/// Sums of preferred term weights by domain.
struct AffinityScore(DomainCounts);

pub(crate) fn pre_score(cluster: &Cluster, pod: &IncomingPod<'_>, args: &Args) -> Option<Box<dyn Score>> {
    let mut domains = DomainCounts::default();
    let own = pod.class.affinity.as_ref().filter(|own| !own.preferred.is_empty());
    if let Some(own) = own {
        for row in cluster.classes.all() {
            for (weight, term) in own
                .preferred
                .iter()
                .filter(|(_, term)| matches(cluster, term, &row.class))
            {
                for (node, count) in &row.on {
                    domains.add(cluster, &term.topology, *node, weight * i64::from(*count));
                }
            }
        }
    }
    let of_namespace = cluster.namespace(&pod.class.namespace);
    let meant = |term: &Term| term.matches(&pod.class.namespace, of_namespace, &pod.class.labels);
    // With `ignorePreferredTermsOfExistingPods`, existing pods' terms count only if the incoming pod has preferred
    // terms.
    let theirs_count = own.is_some() || !args.ignores_preferences_of_others;
    for (theirs, on) in cluster.classes.attached().filter(|_| theirs_count) {
        let hard = theirs.required.iter().map(|term| (args.hard_affinity_weight, term));
        let soft = theirs.preferred.iter().map(|(weight, term)| (*weight, term));
        for (weight, term) in hard.chain(soft).filter(|(weight, term)| *weight != 0 && meant(term)) {
            for (node, count) in on {
                domains.add(cluster, &term.topology, *node, weight * i64::from(*count));
            }
        }
    }
    (!domains.0.is_empty()).then(|| Box::new(AffinityScore(domains)) as Box<dyn Score>)
}

impl Score for AffinityScore {
    fn score(&self, _cluster: &Cluster, node: &NodeInfo) -> i64 {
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
