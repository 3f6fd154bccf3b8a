//! The life cycle of snapshots in the record, and their scrubs.

use std::collections::BTreeSet;

use super::Planner;
use crate::{Phase, Snapshot, SnapshotState};

impl Planner<'_> {
    pub(super) fn plan_snapshots(&mut self) {
        let revision = self.next.revision;
        for (id, old) in &self.old.snapshots {
            let mut snapshot = old.clone();
            if old.state == SnapshotState::Deleting {
                if self.is_deleted_everywhere(id, old.since) {
                    self.next.snapshots.remove(id);
                }
                continue;
            }
            if self.wish.snapshots.contains(id) {
                self.find_holders(id, &mut snapshot);
            } else {
                snapshot.state = SnapshotState::Deleting;
                snapshot.since = revision;
            }
            self.next.snapshots.insert(id.clone(), snapshot);
        }
        if self.old.phase == Phase::Active {
            for id in &self.wish.snapshots {
                if self.next.snapshots.contains_key(id) {
                    continue;
                }
                let mut new = Snapshot {
                    since: revision,
                    created_ms: self.cluster.now_ms,
                    ..Snapshot::default()
                };
                // After a restore of the cluster, a node may have it already. It must then never be taken again.
                self.find_holders(id, &mut new);
                self.next.snapshots.insert(id.clone(), new);
            }
        }
        self.plan_snapshot_scrub();
    }

    /// Asks the present holders for a new scrub, and stores their results, which a restart of a node would lose.
    fn plan_snapshot_scrub(&mut self) {
        let mut scrub = self.old.snapshot_scrub.clone().unwrap_or_default();
        let holds = |node: &String, id: &String| {
            let snapshot = self.next.snapshots.get(id);
            snapshot.is_some_and(|snapshot| snapshot.state == SnapshotState::Ready && snapshot.holders.contains(node))
        };
        let is_holder = |node: &&String| self.exists(node) && self.next.snapshots.keys().any(|id| holds(node, id));
        let holders: BTreeSet<String> = self.old.nodes.keys().filter(is_holder).cloned().collect();
        if self.wish.snapshot_scrub > scrub.scrub {
            scrub.scrub = self.wish.snapshot_scrub;
            scrub.pending.clone_from(&holders);
        }
        for node in scrub.pending.clone() {
            let verdict = self
                .reports
                .get(&node)
                .and_then(|report| report.snapshot_scrub.as_ref());
            if let Some(verdict) = verdict.filter(|verdict| verdict.scrub == scrub.scrub) {
                scrub.pending.remove(&node);
                scrub.verdicts.insert(node, verdict.clone());
            }
        }
        scrub.pending.retain(|node| holders.contains(node));
        scrub.verdicts.retain(|node, verdict| {
            verdict.damaged.retain(|id| holds(node, id));
            holders.contains(node)
        });
        self.next.snapshot_scrub = Some(scrub).filter(|scrub| scrub.scrub > 0);
    }

    /// The first finished copy defines the snapshot. A copy from another barrier is never used.
    fn find_holders(&self, id: &str, snapshot: &mut Snapshot) {
        for node in self.old.nodes.keys() {
            let Some(report) = self.report_since(node, 0) else {
                continue;
            };
            let held = report.snapshots.iter().find(|held| held.id == id && held.finished);
            if let Some(held) = held.filter(|_| snapshot.state == SnapshotState::Pending) {
                snapshot.state = SnapshotState::Ready;
                snapshot.since = self.next.revision;
                snapshot.cut = held.cut;
                snapshot.size_bytes = held.size_bytes;
            }
            if held.is_some_and(|held| held.cut == snapshot.cut) {
                snapshot.holders.insert(node.clone());
            } else {
                snapshot.holders.remove(node);
            }
        }
        // The record keeps the nodes of a lost snapshot, so one that rejoins becomes a holder again.
        if !snapshot.holders.iter().any(|node| self.exists(node)) {
            snapshot.holders.clear();
        }
    }

    fn is_deleted_everywhere(&self, id: &str, since: u64) -> bool {
        self.old.nodes.keys().filter(|node| self.exists(node)).all(|node| {
            self.report_since(node, since)
                .is_some_and(|report| report.snapshots.iter().all(|held| held.id != id))
        })
    }
}
