//! What a DaemonSet does next: which nodes get a Pod and which Pods go.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{EventKind, controller_reference};
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::Pod;

use super::backoff::Backoff;
use super::fit::{Fit, pin, target, tolerations};
use crate::amount::{self, Round};
use crate::pods;

/// Label with the hash of the revision that a Pod was made from.
pub(super) const HASH: &str = "controller-revision-hash";
/// Most Pods that are created in one pass, and most that are deleted.
const BURST: usize = 250;

/// What is known of one node.
#[derive(Debug, Clone, Default)]
pub(super) struct Row {
    /// How the node fits, `None` if there is no such node.
    pub fit: Option<Fit>,
    /// The set's Pods that are there or meant to be.
    pub pods: Vec<Arc<Pod>>,
}

/// Rows by the name of the node.
pub(super) type Rows = BTreeMap<String, Row>;

/// Adds Pods to the nodes that they are meant for.
pub(super) fn place(rows: &mut Rows, pods: impl IntoIterator<Item = Arc<Pod>>) {
    for pod in pods {
        // One that has ended and is being deleted is as good as gone.
        if pods::is_finished(&pod) && pods::is_ending(&pod) {
            continue;
        }
        if let Some(node) = target(&pod) {
            rows.entry(node.to_owned()).or_default().pods.push(pod);
        }
    }
    for row in rows.values_mut() {
        // The first one speaks for the node.
        row.pods.sort_by(|a, b| {
            let order = |pod: &Pod| (pods::node(pod).is_empty(), pod.metadata.creation_timestamp.clone());
            (order(a), &a.metadata.name).cmp(&(order(b), &b.metadata.name))
        });
    }
}

/// What is to be done.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Nodes that get a Pod.
    pub create: Vec<String>,
    pub delete: Vec<Arc<Pod>>,
    /// What users are told: kind, reason and message.
    pub told: Vec<(EventKind, &'static str, String)>,
    /// After how many milliseconds a Pod that failed may be replaced.
    pub look_again_ms: Option<u64>,
}

/// How many nodes may be without a Pod during an update, or have two.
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
        let count = |amount| usize::try_from(amount::of(amount, nodes, Round::Up)).unwrap_or(0);
        let surge = count(rolling.and_then(|rolling| rolling.max_surge.as_ref()));
        let unavailable = count(rolling.and_then(|rolling| rolling.max_unavailable.as_ref()));
        Self {
            surge,
            // With neither, nothing could ever be replaced.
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

/// Decides. `hash` is that of the present revision.
pub(super) fn plan(set: &DaemonSet, rows: &Rows, hash: &str, backoff: &mut Backoff, now_unix_ms: u64) -> Plan {
    let Some(spec) = set.spec.as_ref() else {
        return Plan::default();
    };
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
    // First every node has what it should have, then it gets something newer.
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

    /// Gives a node the Pod that it should have, and takes away what it shouldn't.
    fn keep(&mut self, node: &str, row: &Row, surges: bool, backoff: &mut Backoff) {
        let there = row.pods.iter().filter(|pod| !pods::is_ending(pod));
        match row.fit {
            // Pods that are bound to a node that is gone are garbage that others collect.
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
                        "Failed" => self.bury(node, pod, backoff),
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

    fn bury(&mut self, node: &str, pod: &Arc<Pod>, backoff: &mut Backoff) {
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
        match backoff.ask(&what, self.now_unix_ms) {
            Err(left_ms) => {
                let earlier = self.plan.look_again_ms.unwrap_or(u64::MAX);
                self.plan.look_again_ms = Some(earlier.min(left_ms));
            }
            Ok(()) => {
                let message = format!(
                    "Found failed daemon pod {} on node {node}, will try to kill it",
                    path(pod)
                );
                self.plan.told.push((EventKind::Warning, "FailedDaemonPod", message));
                self.plan.delete.push(pod.clone());
            }
        }
    }

    fn end(&mut self, node: &str, pod: &Arc<Pod>) {
        let message = format!(
            "Found succeeded daemon pod {} on node {node}, will try to delete it",
            path(pod)
        );
        self.plan.told.push((EventKind::Normal, "SucceededDaemonPod", message));
        self.plan.delete.push(pod.clone());
    }

    /// During a surge a node may have an old Pod that is ready and a new one that isn't yet available.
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

    /// The new and the old Pod of a node; `Err` if there are several of a kind.
    fn pair<'r>(&self, row: &'r Row) -> Result<(Option<&'r Arc<Pod>>, Option<&'r Arc<Pod>>), Crowd> {
        let (mut new, mut old) = (None, None);
        for pod in row.pods.iter().filter(|pod| !pods::is_ending(pod)) {
            let slot = if self.is_new(pod) { &mut new } else { &mut old };
            if slot.replace(pod).is_some() {
                return Err(Crowd);
            }
        }
        Ok((new, old))
    }

    /// Deletes old Pods, as many as may be missing; the next pass creates new ones.
    fn replace(&mut self, rows: &Rows, unavailable_max: usize) {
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

    /// Creates new Pods beside old ones, and deletes an old one when the new one is available.
    fn surge(&mut self, rows: &Rows, surge_max: usize, wanted: usize) {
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
        // What runs where it no longer should stays until enough others run.
        misplaced.truncate(available.saturating_sub(wanted));
        candidates.truncate(surge_max.saturating_sub(surging));
        self.plan.delete.extend(misplaced);
        self.plan.create.extend(candidates);
    }
}

/// A node has more Pods than an update can deal with.
struct Crowd;

fn path(pod: &Pod) -> String {
    let metadata = &pod.metadata;
    let [namespace, name] = [&metadata.namespace, &metadata.name].map(|part| part.as_deref().unwrap_or_default());
    format!("{namespace}/{name}")
}

/// Whether a Pod was made from the revision with that hash.
pub(super) fn is_updated(pod: &Pod, hash: &str) -> bool {
    let had = pod.metadata.labels.as_ref().and_then(|labels| labels.get(HASH));
    had.is_some_and(|had| had == hash)
}

/// A Pod for a node; the scheduler binds it there.
pub(super) fn new_pod(set: &DaemonSet, hash: &str, node: &str) -> Pod {
    let template = set.spec.as_ref().map(|spec| &spec.template);
    let namespace = set.metadata.namespace.as_deref().unwrap_or_default();
    let mut pod = pods::of_template(
        template.unwrap_or(&Default::default()),
        namespace,
        controller_reference(set),
    );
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

/// What the status says of these nodes.
pub(super) fn status(set: &DaemonSet, rows: &Rows, hash: &str, now_unix_ms: u64) -> DaemonSetStatus {
    let min_ready_s = set.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or(0);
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
