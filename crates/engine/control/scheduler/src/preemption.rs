//! DefaultPreemption plugin: selects the victims and the nominated node for a higher-priority pod.

use std::cmp::Reverse;

use crate::class::Class;
use crate::cluster::{Cluster, NodeId, NodeInfo, PodInfo};
use crate::cycle_state::{CycleState, DryRun};
use crate::framework::{IncomingPod, Rejection};
use crate::message::{self, Reasons};
use crate::profile::Args;
use crate::schedule_one::{Nomination, Victim, below};

const NO_VICTIMS: &str = "No preemption victims found for incoming pod";
const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";

/// Result of a preemption attempt.
pub(crate) enum Outcome {
    /// Preempting these victims makes the pod fit.
    Nominate(Nomination),
    /// The pod is not eligible to preempt others.
    NotEligible(String),
    /// No set of victims makes the pod fit.
    NoCandidates(String),
}

/// A potential victim.
#[derive(Clone, Copy)]
struct OtherPod<'a> {
    /// Index in the snapshot's pod table.
    at: u32,
    resident: &'a PodInfo,
    class: &'a Class,
}

impl OtherPod<'_> {
    /// Returns a sort key that puts more important pods first: higher priority, then earlier start.
    fn importance(&self) -> (Reverse<i32>, i64, &str) {
        let started = self.resident.started_ms.unwrap_or(i64::MAX);
        (Reverse(self.class.priority), started, &self.resident.key)
    }
}

/// A candidate node with its victims.
struct Candidate<'a> {
    node: &'a NodeInfo,
    /// The victims, most important first.
    victims: Vec<OtherPod<'a>>,
    /// Number of victims whose eviction violates a PodDisruptionBudget.
    violations: usize,
}

impl Candidate<'_> {
    /// Returns a sort key that puts the least disruptive candidate first, like upstream's `pickOneNodeForPreemption`.
    fn cost(&self) -> (usize, i32, i64, usize, Reverse<i64>) {
        let highest = self.victims.first().map_or(i32::MIN, |victim| victim.class.priority);
        // Shift priorities to be non-negative, so that additional victims with negative priority do not lower the sum.
        let priorities = self
            .victims
            .iter()
            .map(|victim| i64::from(victim.class.priority) + (1 << 31));
        let highest_ones = self.victims.iter().filter(|victim| victim.class.priority == highest);
        let started = highest_ones
            .map(|victim| victim.resident.started_ms.unwrap_or(i64::MAX))
            .min();
        (
            self.violations,
            highest,
            priorities.sum(),
            self.victims.len(),
            Reverse(started.unwrap_or(i64::MAX)),
        )
    }
}

/// Returns the pods on a node with a priority below `priority`.
fn lower_priority<'a>(cluster: &'a Cluster, node: &NodeInfo, priority: i32) -> Vec<OtherPod<'a>> {
    let pods = node.pods.iter().copied();
    pods.filter_map(|at| {
        let resident = cluster.resident(at)?;
        let class = &*cluster.classes.get(resident.class)?.class;
        (class.priority < priority).then_some(OtherPod { at, resident, class })
    })
    .collect()
}

/// Returns the reason that a pod may not preempt, if any. `resolvable` returns whether preemption could help on its
/// nominated node.
fn not_eligible(cluster: &Cluster, pod: &IncomingPod<'_>, resolvable: impl Fn(NodeId) -> bool) -> Option<String> {
    let policy = pod.pod.spec.as_ref().and_then(|spec| spec.preemption_policy.as_deref());
    if policy == Some("Never") {
        return Some("not eligible due to preemptionPolicy=Never.".to_owned());
    }
    let nominated = pod
        .pod
        .status
        .as_ref()
        .and_then(|status| status.nominated_node_name.as_deref());
    let node = cluster.node_named(nominated?).filter(|node| resolvable(node.id))?;
    let leaving = lower_priority(cluster, node, pod.class.priority)
        .iter()
        .any(|other_pod| other_pod.resident.preempted);
    leaving.then(|| "not eligible due to a terminating pod on the nominated node.".to_owned())
}

/// Returns the outcome for a pod that PreFilter rejected, so that preemption cannot help on any node.
pub(crate) fn not_helpful(cluster: &Cluster, pod: &IncomingPod<'_>) -> Outcome {
    if let Some(reason) = not_eligible(cluster, pod, |_| false) {
        return Outcome::NotEligible(reason);
    }
    let (total, mut reasons) = (cluster.order().len(), Reasons::default());
    reasons.count(NOT_HELPFUL, total);
    Outcome::NoCandidates(message::unavailable(total, &reasons, ""))
}

/// Finds the node on which preemption is least disruptive, and its victims.
pub(crate) fn preempt(
    cluster: &Cluster,
    args: &Args,
    pod: &IncomingPod<'_>,
    state: &CycleState,
    rejected: &[(NodeId, Rejection)],
    seed: u64,
) -> Outcome {
    let resolvable = |id: NodeId| {
        rejected
            .iter()
            .any(|(node, rejection)| *node == id && rejection.resolvable)
    };
    if let Some(reason) = not_eligible(cluster, pod, resolvable) {
        return Outcome::NotEligible(reason);
    }
    let promising = rejected.iter().filter(|(_, rejection)| rejection.resolvable);
    let nodes: Vec<&NodeInfo> = promising.filter_map(|(node, _)| cluster.node(*node)).collect();
    let (total, mut reasons) = (cluster.order().len(), Reasons::default());
    reasons.count(NOT_HELPFUL, total - nodes.len());
    if cluster
        .classes
        .lowest_priority()
        .is_none_or(|lowest| lowest >= pod.class.priority)
    {
        reasons.count(NO_VICTIMS, nodes.len());
        return Outcome::NoCandidates(message::unavailable(total, &reasons, ""));
    }
    let wanted = (nodes.len() * args.candidates_percent / 100).max(args.candidates_min);
    let start = below(seed, nodes.len());
    let mut candidates: Vec<Candidate<'_>> = Vec::new();
    for node in nodes[start..].iter().chain(&nodes[..start]) {
        match select_victims(cluster, pod, state, node) {
            Ok(candidate) => candidates.push(candidate),
            Err(rejection) => reasons.add(&rejection),
        }
        // Keep searching until a candidate violates no PodDisruptionBudget.
        if candidates.len() >= wanted && candidates.iter().any(|candidate| candidate.violations == 0) {
            break;
        }
    }
    match candidates.into_iter().min_by_key(Candidate::cost) {
        Some(best) => Outcome::Nominate(nomination(cluster, pod, &best)),
        None => Outcome::NoCandidates(message::unavailable(total, &reasons, "")),
    }
}

fn nomination(cluster: &Cluster, pod: &IncomingPod<'_>, best: &Candidate<'_>) -> Nomination {
    let victim = |other_pod: &OtherPod<'_>| Victim {
        key: other_pod.resident.key.to_string(),
        uid: other_pod.resident.uid.to_string(),
    };
    let nominees = cluster.nominees(&best.node.name).iter();
    let lower_priority = nominees.filter(|nominee| nominee.class.priority < pod.class.priority);
    Nomination {
        node: best.node.name.to_string(),
        victims: best.victims.iter().map(victim).collect(),
        displaced: lower_priority.map(|nominee| nominee.key.clone()).collect(),
    }
}

/// Selects a minimal set of the least important victims on a node.
fn select_victims<'a>(
    cluster: &'a Cluster,
    pod: &IncomingPod<'_>,
    state: &CycleState,
    node: &'a NodeInfo,
) -> Result<Candidate<'a>, Rejection> {
    let mut other_pods = lower_priority(cluster, node, pod.class.priority);
    if other_pods.is_empty() {
        return Err(Rejection::unresolvable(NO_VICTIMS));
    }
    let mut trial = DryRun::new(state, node);
    let change = |trial: &mut DryRun, other_pod: &OtherPod<'_>, by: i64| {
        if by > 0 {
            trial.node.pods.push(other_pod.at);
        } else {
            trial.node.pods.retain(|pod| *pod != other_pod.at);
        }
        trial.change(cluster, other_pod.class, &other_pod.resident.claims, by);
    };
    for other_pod in &other_pods {
        change(&mut trial, other_pod, -1);
    }
    trial.check(cluster).map_err(|(_, rejection)| rejection)?;
    other_pods.sort_by(|a, b| a.importance().cmp(&b.importance()));
    // Reprieve pods protected by a PodDisruptionBudget first, then the others, each most important first.
    let (kept, free): (Vec<_>, Vec<_>) = with_budgets(cluster, other_pods)
        .into_iter()
        .partition(|(_, kept)| *kept);
    let (mut victims, mut violations) = (Vec::new(), 0);
    for (other_pod, kept) in kept.into_iter().chain(free) {
        change(&mut trial, &other_pod, 1);
        if trial.check(cluster).is_err() {
            change(&mut trial, &other_pod, -1);
            victims.push(other_pod);
            violations += usize::from(kept);
        }
    }
    victims.sort_by(|a, b| a.importance().cmp(&b.importance()));
    Ok(Candidate {
        node,
        victims,
        violations,
    })
}

/// Flags each pod whose eviction, after those before it, would violate a PodDisruptionBudget.
fn with_budgets<'a>(cluster: &Cluster, other_pods: Vec<OtherPod<'a>>) -> Vec<(OtherPod<'a>, bool)> {
    let mut budgets: Vec<_> = cluster
        .budgets
        .values()
        .map(|budget| (budget, budget.allowed))
        .collect();
    let mut breaks = |other_pod: &OtherPod<'_>| {
        let mut broken = false;
        let name = other_pod.resident.key.split_once('/').map_or("", |(_, name)| name);
        for (budget, allowed) in &mut budgets {
            let covers = !other_pod.class.labels.is_empty()
                && budget.namespace == other_pod.class.namespace
                && budget.selector.matches(&other_pod.class.labels)
                && !budget.disrupted.contains(name);
            if covers {
                *allowed -= 1;
                broken |= *allowed < 0;
            }
        }
        broken
    };
    let mut all = Vec::with_capacity(other_pods.len());
    for other_pod in other_pods {
        let broken = breaks(&other_pod);
        all.push((other_pod, broken));
    }
    all
}
