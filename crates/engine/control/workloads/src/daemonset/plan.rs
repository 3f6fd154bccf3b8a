//! DaemonSet planning: the Pods to create and delete on each node, rolling updates, and status.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{EventKind, controller_reference};
use foundation::ordered::Order;
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::Pod;

use super::backoff::Backoff;
use super::fit::{Fit, pin, target, tolerations};
use crate::int_or_percent::{self, Round};
use crate::pods;

/// Label with the hash of a Pod's ControllerRevision.
pub(super) const HASH: &str = "controller-revision-hash";
/// Maximum number of creations, and of deletions, per reconcile.
const BURST: usize = 250;

/// The eligibility and the daemon Pods of one node.
#[derive(Debug, Clone, Default)]
pub(super) struct NodePods {
    /// `None` if the node does not exist.
    pub fit: Option<Fit>,
    /// The DaemonSet's Pods that are bound or pinned to the node.
    pub pods: Vec<Arc<Pod>>,
}

/// State by node name.
pub(super) type NodeMap = BTreeMap<String, NodePods>;

/// Assigns Pods to their target nodes.
pub(super) fn place(rows: &mut NodeMap, pods: impl IntoIterator<Item = Arc<Pod>>) {
    for pod in pods {
        // Ignore a Pod that is both finished and terminating.
        if pods::is_finished(&pod) && pods::is_terminating(&pod) {
            continue;
        }
        if let Some(node) = target(&pod) {
            rows.entry(node.to_owned()).or_default().pods.push(pod);
        }
    }
    for row in rows.values_mut() {
        // Bound Pods first, then the oldest. The first Pod represents the node in the status.
        row.pods.order_by(|a, b| {
            let order = |pod: &Pod| (pods::node(pod).is_empty(), pod.metadata.creation_timestamp.clone());
            (order(a), &a.metadata.name).cmp(&(order(b), &b.metadata.name))
        });
    }
}

/// The writes and Events of one reconcile.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Nodes on which to create a Pod.
    pub create: Vec<String>,
    pub delete: Vec<Arc<Pod>>,
    /// Events as type, reason and message.
    pub events: Vec<(EventKind, &'static str, String)>,
    /// Milliseconds until the backoff of a failed Pod expires.
    pub requeue_ms: Option<u64>,
}

/// `maxSurge` and `maxUnavailable`, resolved to numbers of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Limits {
    surge: usize,
    unavailable: usize,
}

impl Limits {
    fn new(spec: &DaemonSetSpec, nodes: usize) -> Self {
        let strategy = spec.update_strategy.as_ref();
        let rolling = strategy
            .filter(|_| is_rolling(spec))
            .and_then(|strategy| strategy.rolling_update.as_ref());
        let nodes = i32::try_from(nodes).unwrap_or(i32::MAX);
        let count = |amount| usize::try_from(int_or_percent::of(amount, nodes, Round::Up)).unwrap_or(0);
        let surge = count(rolling.and_then(|rolling| rolling.max_surge.as_ref()));
        let unavailable = count(rolling.and_then(|rolling| rolling.max_unavailable.as_ref()));
        Self {
            surge,
            // If both were 0, the update could never proceed.
            unavailable: if surge == 0 { unavailable.max(1) } else { unavailable },
        }
    }
}

fn is_rolling(spec: &DaemonSetSpec) -> bool {
    let strategy = spec
        .update_strategy
        .as_ref()
        .and_then(|strategy| strategy.type_.as_deref());
    strategy != Some("OnDelete")
}

struct Planner<'v> {
    set: &'v DaemonSet,
    spec: &'v DaemonSetSpec,
    hash: &'v str,
    now_unix_ms: u64,
    plan: Plan,
}

/// Computes the Pods to create and delete. `hash` is that of the current revision.
pub(super) fn plan(set: &DaemonSet, rows: &NodeMap, hash: &str, backoff: &mut Backoff, now_unix_ms: u64) -> Plan {
    let spec = &set.spec;
    let mut planner = Planner {
        set,
        spec,
        hash,
        now_unix_ms,
        plan: Plan::default(),
    };
    let surges = Limits::new(spec, 1).surge > 0;
    for (node, row) in rows {
        planner.keep(node, row, surges, backoff);
    }
    // Update only once every node has the right number of Pods.
    if planner.plan.create.is_empty() && planner.plan.delete.is_empty() && is_rolling(spec) {
        let nodes = rows.values().filter(|row| row.fit == Some(Fit::Run)).count();
        let limits = Limits::new(spec, nodes);
        if limits.surge == 0 {
            planner.replace(rows, limits.unavailable);
        } else {
            planner.surge(rows, limits.surge, nodes);
        }
    }
    let mut plan = planner.plan;
    plan.create.truncate(BURST);
    plan.delete.truncate(BURST);
    plan
}

impl Planner<'_> {
    fn is_available(&self, pod: &Pod) -> bool {
        pods::is_available(pod, self.spec.min_ready_seconds.unwrap_or(0), self.now_unix_ms)
    }

    fn is_new(&self, pod: &Pod) -> bool {
        is_updated(pod, self.hash)
    }

    /// Creates a node's missing Pod and deletes its excess ones.
    fn keep(&mut self, node: &str, row: &NodePods, surges: bool, backoff: &mut Backoff) {
        let there = row.pods.iter().filter(|pod| !pods::is_terminating(pod));
        match row.fit {
            // PodGC deletes the Pods that are bound to a missing node.
            None => self
                .plan
                .delete
                .extend(there.filter(|pod| pods::node(pod).is_empty()).cloned()),
            Some(Fit::No) => self.plan.delete.extend(there.cloned()),
            Some(Fit::Run) if row.pods.is_empty() => self.plan.create.push(node.to_owned()),
            Some(fit) => {
                let mut running = Vec::new();
                for pod in there {
                    match pods::phase(pod) {
                        "Failed" => self.delete_failed(node, pod, backoff),
                        "Succeeded" => self.end(node, pod),
                        _ => running.push(pod),
                    }
                }
                if !surges {
                    self.plan.delete.extend(running.into_iter().skip(1).cloned());
                } else if running.is_empty() && fit == Fit::Run {
                    self.plan.create.push(node.to_owned());
                } else {
                    self.keep_two(&running);
                }
            }
        }
    }

    fn delete_failed(&mut self, node: &str, pod: &Arc<Pod>, backoff: &mut Backoff) {
        let observed = self
            .set
            .status
            .as_ref()
            .and_then(|status| status.observed_generation)
            .unwrap_or(0);
        let what = format!(
            "{}/{observed}/{node}",
            self.set.metadata.uid.as_deref().unwrap_or_default()
        );
        match backoff.try_acquire(&what, self.now_unix_ms) {
            Err(left_ms) => {
                let earlier = self.plan.requeue_ms.unwrap_or(u64::MAX);
                self.plan.requeue_ms = Some(earlier.min(left_ms));
            }
            Ok(()) => {
                let message = format!(
                    "Found failed daemon pod {} on node {node}, will try to kill it",
                    path(pod)
                );
                self.plan.events.push((EventKind::Warning, "FailedDaemonPod", message));
                self.plan.delete.push(pod.clone());
            }
        }
    }

    fn end(&mut self, node: &str, pod: &Arc<Pod>) {
        let message = format!(
            "Found succeeded daemon pod {} on node {node}, will try to delete it",
            path(pod)
        );
        self.plan
            .events
            .push((EventKind::Normal, "SucceededDaemonPod", message));
        self.plan.delete.push(pod.clone());
    }

    /// During a surge, keeps at most one ready old Pod next to one new Pod that is not yet available.
    fn keep_two(&mut self, running: &[&Arc<Pod>]) {
        if running.len() <= 1 {
            return;
        }
        let (new, old): (Vec<&Arc<Pod>>, Vec<&Arc<Pod>>) = running.iter().partition(|pod| self.is_new(pod));
        let surplus = new.iter().skip(1).chain(old.iter().skip(1));
        self.plan.delete.extend(surplus.map(|pod| Arc::clone(pod)));
        if let (Some(new), Some(old)) = (new.first(), old.first())
            && (!pods::is_ready(old) || self.is_available(new))
        {
            self.plan.delete.push(Arc::clone(old));
        }
    }

    /// Returns a node's new and old Pod, or an error if it has several of either.
    fn pair<'r>(&self, row: &'r NodePods) -> Result<(Option<&'r Arc<Pod>>, Option<&'r Arc<Pod>>), TooManyPods> {
        let (mut new, mut old) = (None, None);
        for pod in row.pods.iter().filter(|pod| !pods::is_terminating(pod)) {
            let slot = if self.is_new(pod) { &mut new } else { &mut old };
            if slot.replace(pod).is_some() {
                return Err(TooManyPods);
            }
        }
        Ok((new, old))
    }

    /// Deletes old Pods within `maxUnavailable`. The next reconcile creates their replacements.
    fn replace(&mut self, rows: &NodeMap, unavailable_max: usize) {
        let (mut unavailable, mut useless, mut candidates) = (0, Vec::new(), Vec::new());
        for row in rows
            .values()
            .filter(|row| row.fit == Some(Fit::Run) || !row.pods.is_empty())
        {
            match self.pair(row) {
                Ok((None, Some(old))) if self.is_available(old) => candidates.push(old.clone()),
                Ok((None, Some(old))) => {
                    useless.push(old.clone());
                    unavailable += 1;
                }
                Ok((Some(new), None)) if self.is_available(new) => {}
                _ => unavailable += 1,
            }
        }
        candidates.truncate(unavailable_max.saturating_sub(unavailable));
        self.plan.delete.extend(useless);
        self.plan.delete.extend(candidates);
    }

    /// Creates new Pods next to old ones within `maxSurge`, and deletes an old Pod once its replacement is available.
    fn surge(&mut self, rows: &NodeMap, surge_max: usize, wanted: usize) {
        let (mut surging, mut available) = (0, 0);
        let (mut candidates, mut misplaced) = (Vec::new(), Vec::new());
        for (node, row) in rows {
            let Ok((new, old)) = self.pair(row) else {
                surging += 1;
                continue;
            };
            available += usize::from(old.or(new).is_some_and(|pod| self.is_available(pod)));
            let fits = row.fit == Some(Fit::Run);
            match (new, old) {
                (_, None) => {}
                (None, Some(old)) => match (self.is_available(old), fits) {
                    (false, true) => self.plan.create.push(node.clone()),
                    (false, false) => self.plan.delete.push(old.clone()),
                    (true, true) => candidates.push(node.clone()),
                    (true, false) => misplaced.push(old.clone()),
                },
                (Some(new), Some(old)) if self.is_available(new) => self.plan.delete.push(old.clone()),
                (Some(_), Some(_)) => surging += 1,
            }
        }
        // A misscheduled Pod stays until enough other Pods are available.
        misplaced.truncate(available.saturating_sub(wanted));
        candidates.truncate(surge_max.saturating_sub(surging));
        self.plan.delete.extend(misplaced);
        self.plan.create.extend(candidates);
    }
}

/// Error for a node with more than one old or new Pod.
struct TooManyPods;

fn path(pod: &Pod) -> String {
    let metadata = &pod.metadata;
    let [namespace, name] = [&metadata.namespace, &metadata.name].map(|part| part.as_deref().unwrap_or_default());
    format!("{namespace}/{name}")
}

/// Returns whether a Pod belongs to the revision with this hash.
pub(super) fn is_updated(pod: &Pod, hash: &str) -> bool {
    let had = pod.metadata.labels.as_ref().and_then(|labels| labels.get(HASH));
    had.is_some_and(|had| had == hash)
}

/// Builds a Pod pinned to a node. The scheduler binds it.
pub(super) fn new_pod(set: &DaemonSet, hash: &str, node: &str) -> Pod {
    let namespace = set.metadata.namespace.as_deref().unwrap_or_default();
    let mut pod = pods::of_template(&set.spec.template, namespace, controller_reference(set));
    pod.metadata.generate_name = Some(format!("{}-", set.metadata.name.as_deref().unwrap_or_default()));
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(HASH.to_owned(), hash.to_owned());
    let annotations = set.metadata.annotations.as_ref();
    if let Some(generation) = annotations.and_then(|known| known.get("deprecated.daemonset.template.generation")) {
        labels.insert("pod-template-generation".to_owned(), generation.clone());
    }
    let spec = pod.spec.get_or_insert_default();
    spec.tolerations = Some(tolerations(spec));
    spec.affinity = Some(pin(spec.affinity.take(), node));
    pod
}

/// Computes the DaemonSet's status.
pub(super) fn status(set: &DaemonSet, rows: &NodeMap, hash: &str, now_unix_ms: u64) -> DaemonSetStatus {
    let min_ready_s = set.spec.min_ready_seconds.unwrap_or(0);
    let before = set.status.as_ref();
    let (mut desired, mut current, mut misplaced, mut ready, mut available, mut updated) = (0, 0, 0, 0, 0, 0);
    for row in rows.values() {
        let first = row.pods.first();
        match row.fit {
            None => {}
            Some(Fit::Run) => {
                desired += 1;
                let Some(pod) = first else { continue };
                current += 1;
                ready += i32::from(pods::is_ready(pod));
                available += i32::from(pods::is_available(pod, min_ready_s, now_unix_ms));
                updated += i32::from(is_updated(pod, hash));
            }
            Some(_) => misplaced += i32::from(first.is_some()),
        }
    }
    let count = |count: i32| Some(count).filter(|count| *count != 0);
    DaemonSetStatus {
        desired_number_scheduled: desired,
        current_number_scheduled: current,
        number_misscheduled: misplaced,
        number_ready: ready,
        number_available: count(available),
        number_unavailable: count(desired - available),
        updated_number_scheduled: count(updated),
        observed_generation: set.metadata.generation,
        collision_count: before.and_then(|status| status.collision_count),
        conditions: before.and_then(|status| status.conditions.clone()),
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
