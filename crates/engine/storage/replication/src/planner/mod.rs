//! The planner: a volume's next record, from its reports, its desired state and the state of the cluster.

mod attachment;
mod divergence;
pub(crate) mod input;
mod membership;
pub(crate) mod obstacle;
mod placement;
mod recovery;
mod renewal;
mod snapshots;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::{Phase, PrimaryReport, Record, ReplicaReport, ReplicaState, Report, VOLUME_BYTES_MAX};
use input::{Cluster, Plan, Wish};
use obstacle::{Cause, Obstacle};

/// Returns the next record. Plan again after writing it, because each call takes only one step.
///
/// The record and the reports must come from the same version of one object.
pub fn plan(record: &Record, reports: &BTreeMap<String, Report>, wish: &Wish, cluster: &Cluster) -> Plan {
    let next = Record {
        revision: record.revision.saturating_add(1),
        stalled_since_ms: None,
        guarded: cluster.guarded,
        ..record.clone()
    };
    let mut planner = Planner {
        old: record,
        reports,
        wish,
        cluster,
        next,
        obstacle: None,
        requeue_after_ms: None,
    };
    planner.step();
    planner.list_nodes();
    planner.finish()
}

struct Planner<'a> {
    old: &'a Record,
    reports: &'a BTreeMap<String, Report>,
    wish: &'a Wish,
    cluster: &'a Cluster,
    next: Record,
    obstacle: Option<Obstacle>,
    requeue_after_ms: Option<u64>,
}

impl<'a> Planner<'a> {
    fn step(&mut self) {
        if self.old.revision == 0 {
            self.leap_over(0);
            self.next.origin = self.next.revision;
        } else if self.freeze_if_rewound() {
            return;
        }
        self.plan_snapshots();
        let snapshotting = self.next.snapshots.keys().any(|id| self.next.awaits_snapshot(id));
        if self.wish.deleted && !(snapshotting && self.next.phase == Phase::Active) {
            self.next.phase = Phase::Deleting;
        }
        self.next.size_bytes = self.next.size_bytes.max(self.wish.size_bytes).min(VOLUME_BYTES_MAX);
        let phase = self.next.phase;
        match phase {
            Phase::Creating => self.create(),
            Phase::Active | Phase::Recovering if self.follow_decision() => {}
            Phase::Active => self.maintain(),
            Phase::Recovering => self.recover(),
            Phase::Deleting => self
                .old
                .replicas
                .keys()
                .for_each(|node| self.set_state(node, ReplicaState::Removing)),
        }
        if self.next.phase != Phase::Recovering {
            self.forget_removed();
        }
        self.appoint_primary();
    }

    fn forget_removed(&mut self) {
        for node in self.old.nodes_in(ReplicaState::Removing) {
            let report = self.report_since(node, self.old.replicas[node].since);
            let removed = report.is_some_and(|report| report.replica.is_none()) || !self.exists(node);
            if removed && self.next.state_of(node) == Some(ReplicaState::Removing) {
                self.next.replicas.remove(node);
            }
        }
    }

    fn list_nodes(&mut self) {
        let mut nodes: BTreeSet<&String> = self.next.replicas.keys().chain(&self.next.primary).collect();
        nodes.extend(self.next.fencing.iter().map(|fencing| &fencing.node));
        nodes.extend(self.next.snapshots.values().flat_map(|snapshot| &snapshot.holders));
        for (node, report) in self.reports.iter().filter(|(node, _)| self.old.mentions(node)) {
            if report
                .snapshots
                .iter()
                .any(|held| self.next.snapshots.contains_key(&held.id))
            {
                nodes.insert(node);
            }
        }
        if self.next.has_lost_snapshot() {
            // The last holder's disk may only be unmounted.
            nodes.extend(self.old.nodes.keys());
        }
        if self.next.phase == Phase::Recovering {
            // The data may have moved to any node that ever ran a data path.
            nodes.extend(
                self.cluster
                    .nodes
                    .iter()
                    .filter(|(_, facts)| !facts.peer.key.is_empty())
                    .map(|(node, _)| node),
            );
            nodes.extend(self.old.nodes.keys());
            nodes.extend(
                self.frozen_replicas()
                    .flat_map(|(_, replica)| replica.write_set.keys())
                    .filter(|node| self.exists(node)),
            );
        }
        let peer = |node: &String| match self.cluster.nodes.get(node) {
            Some(facts) if facts.peer.key.is_empty() => self.old.nodes.get(node).cloned(),
            facts => facts.map(|facts| facts.peer.clone()),
        };
        self.next.nodes = nodes
            .into_iter()
            .map(|node| (node.clone(), peer(node).unwrap_or_default()))
            .collect();
    }

    fn finish(mut self) -> Plan {
        let (old, next) = (self.old, &mut self.next);
        let resized = next.phase == Phase::Active && next.size_bytes != old.size_bytes;
        if resized || next.primary != old.primary || next.phase != old.phase || !next.write_set().eq(old.write_set()) {
            next.epoch = next.revision;
        }
        let revision = std::mem::replace(&mut next.revision, old.revision);
        if next != old {
            next.revision = revision;
        }
        Plan {
            record: self.next,
            obstacle: self.obstacle,
            requeue_after_ms: self.requeue_after_ms,
        }
    }

    fn set_state(&mut self, node: &str, state: ReplicaState) {
        if self.next.state_of(node) != Some(state) {
            let placement = self.next.replicas.entry(node.to_owned()).or_default();
            placement.state = state;
            placement.since = self.next.revision;
            placement.since_ms = self.cluster.now_ms;
        }
    }

    /// Records the reported image with its new state.
    fn admit(&mut self, node: &str, state: ReplicaState, replica: &ReplicaReport) {
        self.set_state(node, state);
        if let Some(placement) = self.next.replicas.get_mut(node) {
            placement.instance = replica.instance;
            if state == ReplicaState::InSync {
                placement.failures = 0;
            }
        }
    }

    /// Returns true if the node's replica has been in its state for so long, and otherwise asks to plan again then.
    fn has_waited(&mut self, node: &str, wait_ms: u64) -> bool {
        let since_ms = self.next.replicas.get(node).map_or(0, |placement| placement.since_ms);
        self.has_passed(since_ms, wait_ms)
    }

    fn has_passed(&mut self, since_ms: u64, wait_ms: u64) -> bool {
        // A clock that jumps back must not prolong the wait without bound.
        let left_ms = wait_ms.saturating_sub(self.cluster.now_ms.abs_diff(since_ms));
        if left_ms > 0 {
            self.requeue_after_ms = Some(self.requeue_after_ms.map_or(left_ms, |other| other.min(left_ms)));
        }
        left_ms == 0
    }

    fn wanted(&self) -> usize {
        self.wish.replicas.max(1)
    }

    fn exists(&self, node: &str) -> bool {
        self.cluster.nodes.contains_key(node)
    }

    fn is_alive(&self, node: &str) -> bool {
        self.cluster.nodes.get(node).is_some_and(|facts| facts.alive)
    }

    fn absence_of(&self, node: &str) -> Option<Cause> {
        match self.cluster.nodes.get(node) {
            Some(facts) => (!facts.alive).then_some(Cause::Down),
            None => Some(Cause::Left),
        }
    }

    /// Returns the node's report, even one with a problem, if the node knows the state of its replica.
    fn report_on_state(&self, node: &str) -> Option<&'a Report> {
        let (report, placement) = (self.reports.get(node)?, self.old.replicas.get(node)?);
        (report.revision >= placement.since && report.incarnation == self.old.incarnation).then_some(report)
    }

    /// Returns the node's report, if the node has carried out the given revision or a later one.
    fn report_since(&self, node: &str, revision: u64) -> Option<&'a Report> {
        let report = self.reports.get(node).filter(|_| self.old.mentions(node))?;
        let fresh = report.revision >= revision && report.incarnation == self.old.incarnation;
        (fresh && report.problem.is_none()).then_some(report)
    }

    /// Returns the node's image, as reported since the replica entered its state.
    fn replica_of(&self, node: &str) -> Option<&'a ReplicaReport> {
        self.report_since(node, self.next.replicas.get(node)?.since)?
            .replica
            .as_ref()
    }

    /// Returns the primary's report on the current epoch.
    fn primary_report(&self) -> Option<&'a PrimaryReport> {
        let report = self.reports.get(self.old.primary.as_ref()?)?.primary.as_ref();
        report.filter(|report| report.epoch == self.old.epoch)
    }
}
