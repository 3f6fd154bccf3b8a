//! PodTopologySpread filter and score plugin: spreads matching pods across topology domains such as zones and nodes.

use std::sync::Arc;

use engenho_apimachinery::label_selector;
use engenho_apimachinery::selector::{Labels, Selector};
use k8s_openapi::api::core::v1::{Pod, TopologySpreadConstraint};

use super::node_affinity::Selection;
use super::taint_toleration::Tolerations;
use crate::cluster::{Cluster, NodeId, NodeInfo, Topology};
use crate::framework::{Filter, IncomingPod, OtherPod, PreFilterResult, Rejection, SCORE_MAX, Score};
use crate::profile::Args;

/// The topology key with one domain per node.
const HOSTNAME: &str = "kubernetes.io/hostname";

/// A compiled topology spread constraint.
#[derive(Debug, Clone)]
struct Constraint {
    topology: String,
    skew_max: i64,
    domains_min: usize,
    selector: Selector,
    /// `nodeAffinityPolicy: Honor`: only nodes that match the pod's node affinity count.
    honors_affinity: bool,
    /// `nodeTaintsPolicy: Honor`: only nodes whose taints the pod tolerates count.
    honors_taints: bool,
}

impl Constraint {
    fn new(constraint: &TopologySpreadConstraint, labels: &Labels) -> Self {
        let keys = constraint.match_label_keys.iter().flatten();
        let own = keys.filter_map(|key| Some((key.clone(), labels.get(key)?.clone())));
        let honors = |policy: &Option<String>, default: &str| policy.as_deref().unwrap_or(default) == "Honor";
        Self {
            topology: constraint.topology_key.clone(),
            skew_max: i64::from(constraint.max_skew),
            domains_min: constraint
                .min_domains
                .and_then(|least| usize::try_from(least).ok())
                .unwrap_or(1),
            selector: label_selector!(constraint.label_selector.as_ref()).and(&Selector::of_labels(&own.collect())),
            honors_affinity: honors(&constraint.node_affinity_policy, "Honor"),
            honors_taints: honors(&constraint.node_taints_policy, "Ignore"),
        }
    }
}

/// Returns a pod's constraints with `whenUnsatisfiable` equal to `action`. A pod without any constraints gets the
/// defaults, with the selector of its Services and controller.
fn constraints(cluster: &Cluster, pod: &IncomingPod<'_>, args: &Args, action: &str) -> Vec<Constraint> {
    let read = |all: &[TopologySpreadConstraint]| -> Vec<Constraint> {
        let meant = all.iter().filter(|constraint| constraint.when_unsatisfiable == action);
        meant
            .map(|constraint| Constraint::new(constraint, &pod.class.labels))
            .collect()
    };
    if let Some(own) = own_constraints(pod.pod) {
        return read(own);
    }
    let mut all = read(&args.spread_constraints);
    if all.is_empty() {
        return all;
    }
    match cluster.owners.siblings(pod.pod) {
        Some(selector) => all
            .iter_mut()
            .for_each(|constraint| constraint.selector = selector.clone()),
        None => all.clear(),
    }
    all
}

pub(super) fn own_constraints(pod: &Pod) -> Option<&[TopologySpreadConstraint]> {
    let own = pod.spec.as_ref()?.topology_spread_constraints.as_deref()?;
    (!own.is_empty()).then_some(own)
}

/// Returns the topology keys of a pod's constraints.
pub(crate) fn topologies<'a>(pod: &'a Pod, args: &'a Args) -> impl Iterator<Item = &'a str> {
    let constraints = own_constraints(pod).unwrap_or(&args.spread_constraints);
    constraints.iter().map(|constraint| constraint.topology_key.as_str())
}

/// Applies a constraint's node inclusion policies.
struct Eligible {
    required: Selection,
    tolerations: Tolerations,
}

impl Eligible {
    fn new(cluster: &Cluster, pod: &Pod) -> Self {
        Self {
            required: Selection::new(cluster, pod),
            tolerations: Tolerations::new(pod),
        }
    }

    fn has(&self, cluster: &Cluster, node: NodeId, constraint: &Constraint) -> bool {
        let is_tolerated = |node| self.tolerations.kept_off(node).is_none();
        (!constraint.honors_affinity || self.required.has_id(cluster, node))
            && (!constraint.honors_taints || cluster.node(node).is_some_and(is_tolerated))
    }
}

/// Returns the domain index of each constraint.
fn domains(cluster: &Cluster, constraints: &[Constraint]) -> Vec<Arc<Topology>> {
    let domains = |constraint: &Constraint| cluster.topologies.get(&constraint.topology);
    constraints.iter().map(domains).collect()
}

/// Counts the non-terminating pods of a namespace that match a selector, by node.
pub(super) fn matching(cluster: &Cluster, namespace: &str, selector: &Selector) -> Vec<u32> {
    let mut counts = vec![0; cluster.nodes_end()];
    for row in cluster.classes.matching(namespace, selector) {
        if !row.class.leaving {
            for (node, count) in &row.on {
                counts[*node as usize] += count;
            }
        }
    }
    counts
}

/// Counts of matching pods by domain, for one hard constraint.
#[derive(Clone)]
struct Spread {
    constraint: Constraint,
    topology: Arc<Topology>,
    /// Indexed by domain; `None` for a domain without eligible nodes.
    counts: Vec<Option<i64>>,
    /// 1 if the incoming pod matches the selector, else 0.
    own: i64,
}

impl Spread {
    /// Returns the global minimum count, or 0 while there are fewer domains than `minDomains`.
    fn least(&self) -> i64 {
        let domains = self.counts.iter().flatten();
        if domains.clone().count() < self.constraint.domains_min {
            return 0;
        }
        domains.copied().min().unwrap_or(0)
    }
}

#[derive(Clone)]
struct Hard {
    spreads: Vec<Spread>,
    /// The global minimum of each constraint.
    least: Vec<i64>,
    namespace: String,
}

pub(crate) fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>, args: &Args) -> PreFilterResult {
    let constraints = constraints(cluster, pod, args, "DoNotSchedule");
    if constraints.is_empty() {
        return PreFilterResult::skip();
    }
    let eligible = Eligible::new(cluster, pod.pod);
    let domains = domains(cluster, &constraints);
    let everywhere = |node: &NodeId| domains.iter().all(|topology| topology.domain(*node).is_some());
    let nodes: Vec<NodeId> = cluster.order().iter().copied().filter(everywhere).collect();
    let spread = |(constraint, topology): (Constraint, &Arc<Topology>)| {
        let matching = matching(cluster, &pod.class.namespace, &constraint.selector);
        let mut counts = vec![None; topology.len()];
        for node in nodes.iter().filter(|node| eligible.has(cluster, **node, &constraint)) {
            if let Some(domain) = topology.domain(*node) {
                *counts[domain].get_or_insert(0) += i64::from(matching[*node as usize]);
            }
        }
        Spread {
            own: i64::from(constraint.selector.matches(&pod.class.labels)),
            constraint,
            topology: Arc::clone(topology),
            counts,
        }
    };
    let spreads: Vec<_> = constraints.into_iter().zip(&domains).map(spread).collect();
    PreFilterResult::filter(Hard {
        least: spreads.iter().map(Spread::least).collect(),
        spreads,
        namespace: pod.class.namespace.clone(),
    })
}

impl Filter for Hard {
    fn check(&self, _cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        for (spread, least) in self.spreads.iter().zip(&self.least) {
            let Some(domain) = spread.topology.domain(node.id) else {
                let reason = "node(s) didn't match pod topology spread constraints (missing required label)";
                return Err(Rejection::unresolvable(reason));
            };
            let there = spread.counts.get(domain).copied().flatten().unwrap_or(0);
            if there + spread.own - least > spread.constraint.skew_max {
                let reason = "node(s) didn't match pod topology spread constraints";
                return Err(Rejection::unschedulable(reason));
            }
        }
        Ok(())
    }

    fn changed(&mut self, _cluster: &Cluster, other_pod: OtherPod<'_>, node: &NodeInfo, by: i64) {
        if other_pod.class.namespace != self.namespace || other_pod.class.leaving {
            return;
        }
        for (spread, least) in self.spreads.iter_mut().zip(&mut self.least) {
            let domain = spread.topology.domain(node.id);
            if !spread.constraint.selector.matches(&other_pod.class.labels) {
                continue;
            }
            // Pods in a domain without eligible nodes do not count.
            if let Some(Some(count)) = domain.and_then(|domain| spread.counts.get_mut(domain)) {
                *count += by;
                *least = spread.least();
            }
        }
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}

/// State of one `ScheduleAnyway` constraint.
struct SoftConstraint {
    topology: Arc<Topology>,
    skew_max: i64,
    weight: f64,
    /// Indexed by node for the hostname key, and by domain for all other keys.
    counts: Vec<i64>,
    by_node: bool,
}

struct Soft {
    soft_constraints: Vec<SoftConstraint>,
    /// Indexed by node: set if the node is ignored because it lacks a topology label.
    left_out: Vec<bool>,
}

pub(crate) fn pre_score(
    cluster: &Cluster,
    pod: &IncomingPod<'_>,
    nodes: &[NodeId],
    args: &Args,
) -> Option<Box<dyn Score>> {
    let constraints = constraints(cluster, pod, args, "ScheduleAnyway");
    if constraints.is_empty() {
        return None;
    }
    // The system default constraints also apply to nodes without a zone label.
    let all_labels = own_constraints(pod.pod).is_some() || !args.spread_is_default;
    let domains = domains(cluster, &constraints);
    let everywhere = |node: NodeId| domains.iter().all(|topology| topology.domain(node).is_some());
    let mut left_out = vec![false; cluster.nodes_end()];
    if all_labels {
        nodes
            .iter()
            .for_each(|node| left_out[*node as usize] = !everywhere(*node));
    }
    let counted: Vec<NodeId> = nodes.iter().copied().filter(|node| !left_out[*node as usize]).collect();
    let eligible = Eligible::new(cluster, pod.pod);
    let mut soft_constraints = Vec::with_capacity(constraints.len());
    let mut known: Option<(&Selector, Vec<u32>)> = None;
    for (constraint, topology) in constraints.iter().zip(&domains) {
        // Nodes without the label get no score from this constraint, and many clusters have no zones.
        if counted.iter().all(|node| topology.domain(*node).is_none()) {
            continue;
        }
        let matching = match known.take() {
            Some((selector, matching)) if *selector == constraint.selector => matching,
            _ => matching(cluster, &pod.class.namespace, &constraint.selector),
        };
        let by_node = constraint.topology == HOSTNAME;
        let (counts, size) = if by_node {
            (matching.iter().map(|count| i64::from(*count)).collect(), counted.len())
        } else {
            // An extra last domain holds the nodes without the label.
            let domain = |node: NodeId| topology.domain(node).unwrap_or(topology.len());
            let mut there = vec![false; topology.len() + 1];
            counted.iter().for_each(|node| there[domain(*node)] = true);
            let mut counts = vec![0; topology.len() + 1];
            for node in cluster
                .order()
                .iter()
                .copied()
                .filter(|node| matching[*node as usize] > 0)
            {
                let counts_here = (!all_labels || everywhere(node)) && there[domain(node)];
                if counts_here && eligible.has(cluster, node, constraint) {
                    counts[domain(node)] += i64::from(matching[node as usize]);
                }
            }
            (counts, there.iter().filter(|there| **there).count())
        };
        known = Some((&constraint.selector, matching));
        soft_constraints.push(SoftConstraint {
            topology: Arc::clone(topology),
            skew_max: constraint.skew_max,
            weight: ((size + 2) as f64).ln(),
            counts,
            by_node,
        });
    }
    Some(Box::new(Soft {
        soft_constraints,
        left_out,
    }))
}

impl Score for Soft {
    fn score(&self, _cluster: &Cluster, node: &NodeInfo) -> i64 {
        if self.left_out[node.id as usize] {
            return 0;
        }
        let mut score = 0.0;
        for soft in &self.soft_constraints {
            let Some(domain) = soft.topology.domain(node.id) else {
                continue;
            };
            let at = if soft.by_node { node.id as usize } else { domain };
            let count = soft.counts.get(at).copied().unwrap_or(0);
            score += count as f64 * soft.weight + (soft.skew_max - 1) as f64;
        }
        score.round() as i64
    }

    fn normalize(&self, nodes: &[NodeId], scores: &mut [i64]) {
        let counted = |node: &NodeId| !self.left_out[*node as usize];
        let of_counted = || {
            nodes
                .iter()
                .zip(scores.iter())
                .filter(|(node, _)| counted(node))
                .map(|(_, score)| *score)
        };
        let (least, most) = (of_counted().min().unwrap_or(i64::MAX), of_counted().max().unwrap_or(0));
        for (node, score) in nodes.iter().zip(scores) {
            *score = match *score {
                _ if !counted(node) => 0,
                _ if most == 0 => SCORE_MAX,
                score => SCORE_MAX * (most + least - score) / most,
            };
        }
    }
}
