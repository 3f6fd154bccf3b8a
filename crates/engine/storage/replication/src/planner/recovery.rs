//! Recovery from a rewound record, and the operator's choice of a copy.

use std::collections::BTreeSet;

use super::Planner;
use super::obstacle::{Cause, Causes};
use crate::{Obstacle, Phase, ReplicaReport, ReplicaState, Report, VOLUME_BYTES_MAX};

/// The distance from every known revision to the first one after a restore.
const LEAP: u64 = 1 << 24;
/// Revisions above this limit are nonsense, and following them could overflow.
const REVISION_MAX: u64 = 1 << 62;

impl<'a> Planner<'a> {
    /// Starts an epoch far above `seen`. The clock makes it likely that no node holds a higher one.
    pub(super) fn leap_over(&mut self, seen: u64) {
        self.next.revision = seen.saturating_add(LEAP).max(self.cluster.now_ms.saturating_mul(1000));
        self.next.epoch = self.next.revision;
        self.next.incarnation = self.cluster.incarnation.clone();
    }

    /// Stops all use of the volume if the cluster was restored, or if a node has seen a later record that matters.
    pub(super) fn freeze_if_rewound(&mut self) -> bool {
        let highest = |report: &Report| {
            report
                .revision
                .max(report.replica.as_ref().map_or(0, |replica| replica.fence))
        };
        let reports = self.old.nodes.keys().filter_map(|node| self.reports.get(node));
        // Two restores from one snapshot can arrive at the same revision.
        let collides =
            |report: &Report| report.revision == self.old.revision && report.incarnation != self.old.incarnation;
        let foreign = self.old.incarnation != self.cluster.incarnation || reports.clone().any(collides);
        let mut ahead = self.old.nodes.keys().filter_map(|node| {
            let report = self.reports.get(node)?;
            (highest(report) > self.old.revision || collides(report)).then_some((node, report))
        });
        let is_harmless = self.old.phase == Phase::Active
            && self.old.incarnation == self.cluster.incarnation
            && ahead.all(|(node, report)| self.has_only_a_foreign_record(node, report));
        let seen = reports
            .map(highest)
            .filter(|seen| *seen < REVISION_MAX)
            .fold(self.old.revision, u64::max);
        if seen == self.old.revision && !foreign {
            return false;
        }
        self.leap_over(seen);
        if self.old.phase != Phase::Deleting && !is_harmless && !mutated!("trust-restored-record") {
            self.next.phase = Phase::Recovering;
        }
        self.appoint_primary();
        true
    }

    /// Returns true if a node is ahead only by the record of a discarded restore, which never opened an image there.
    ///
    /// That says nothing against the copy that this incarnation has recovered, so the record only has to overtake it.
    fn has_only_a_foreign_record(&self, node: &str, report: &Report) -> bool {
        report.incarnation != self.old.incarnation
            && report.problem.is_none()
            && self.old.write_set().all(|written| written != node)
            && report
                .replica
                .as_ref()
                .is_none_or(|replica| replica.fence <= self.old.floor)
            && !mutated!("freeze-for-spare")
    }

    /// Returns the images on the nodes that have stopped serving.
    pub(super) fn frozen_replicas(&self) -> impl Iterator<Item = (&'a String, &'a ReplicaReport)> {
        let nodes = self.old.nodes.keys();
        nodes.filter_map(|node| Some((node, self.report_since(node, self.next.epoch)?.replica.as_ref()?)))
    }

    /// Continues from the newest copy, if it is provably the newest.
    ///
    /// An epoch serves only after a replica of the previous write set has stored it as active. So if that whole set is
    /// frozen with its images, and none knows a later epoch, there was none.
    pub(super) fn recover(&mut self) {
        let newest = self
            .frozen_replicas()
            .max_by_key(|(_, replica)| (replica.active, replica.complete, replica.progress));
        let used = newest.filter(|(_, replica)| replica.active > 0);
        let witnesses: Vec<(&str, u64)> = match used {
            Some((_, replica)) => replica
                .write_set
                .iter()
                .map(|(node, instance)| (node.as_str(), *instance))
                .collect(),
            None => self
                .old
                .in_sync()
                .map(|node| (node, self.old.replicas[node].instance))
                .collect(),
        };
        let is_present = |node: &str, instance: u64| {
            self.frozen_replicas()
                .any(|(other, replica)| other == node && replica.instance == instance)
        };
        let absent = witnesses.iter().filter(|(node, instance)| !is_present(node, *instance));
        let mut unknown: BTreeSet<&str> = absent.map(|(node, _)| *node).collect();
        // An operator may have broken the chain by choosing an older copy. Without a chain, any node may have data.
        let relevant = |node: &&String| used.is_none() || (self.old.replicas.contains_key(*node) && self.exists(node));
        let silent = self
            .old
            .nodes
            .keys()
            .filter(relevant)
            .filter(|node| self.report_since(node, self.old.epoch).is_none());
        unknown.extend(silent.map(String::as_str));
        if mutated!("recover-without-proof") && used.is_some() {
            unknown.clear();
        }
        match newest {
            Some((node, replica)) if unknown.is_empty() && replica.active < self.old.served => {
                self.obstacle = Some(Obstacle::RolledBack(node.clone()));
            }
            Some((node, replica)) if unknown.is_empty() && replica.complete => self.continue_from(node, replica),
            None if unknown.is_empty() => {
                // An absent node may have data that this record predates. A new origin keeps resyncs off its image.
                if self.old.replicas.is_empty() {
                    self.next.origin = self.next.revision;
                }
                self.next.phase = Phase::Creating;
                self.next.replicas.clear();
            }
            Some((node, _)) if unknown.is_empty() => {
                self.obstacle = Some(Obstacle::Undecided(Causes::new([(node.as_str(), Cause::Incomplete)])));
            }
            _ => {
                let cause = |node: &str| match self.reports.get(node) {
                    Some(report) if report.revision >= self.old.epoch => Cause::NoImage,
                    _ => self.absence_of(node).unwrap_or(Cause::Silent),
                };
                let causes = Causes::new(unknown.into_iter().map(|node| (node, cause(node))));
                self.obstacle = Some(Obstacle::Undecided(causes));
            }
        }
    }

    /// Applies the operator's decision, if it refers to this epoch and to a complete copy.
    pub(super) fn follow_decision(&mut self) -> bool {
        let Some(decision) = self
            .wish
            .decision
            .as_ref()
            .filter(|decision| decision.epoch == self.old.epoch)
        else {
            return false;
        };
        let doomed =
            self.old.phase == Phase::Active && self.old.state_of(&decision.node) == Some(ReplicaState::Removing);
        let chosen = self
            .frozen_replicas()
            .find(|(node, replica)| **node == decision.node && replica.complete && !doomed);
        let Some((node, replica)) = chosen else { return false };
        if !self.discard_diverged(node) {
            self.continue_from(node, replica);
            self.note_unseen();
        }
        self.next.epoch = self.next.revision;
        self.next.decided = Some(self.next.epoch);
        true
    }

    fn continue_from(&mut self, chosen: &str, replica: &ReplicaReport) {
        let found: Vec<_> = self.frozen_replicas().collect();
        let sizes = found
            .iter()
            .map(|(_, replica)| replica.size_bytes.min(VOLUME_BYTES_MAX));
        self.next.size_bytes = sizes.fold(self.next.size_bytes, u64::max);
        self.next.replicas.clear();
        for node in self.old.replicas.keys().chain(found.into_iter().map(|(node, _)| node)) {
            self.set_state(node, ReplicaState::Away);
        }
        self.admit(chosen, ReplicaState::InSync, replica);
        self.next.phase = Phase::Active;
        self.next.seed = None;
        self.next.epoch = self.next.revision;
        self.next.served = replica.active;
        self.next.floor = self.next.revision;
    }
}
