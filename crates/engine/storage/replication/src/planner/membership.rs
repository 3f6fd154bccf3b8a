//! Changes to the replicas of an active volume: dropping, resyncing, rebuilding and retiring.

use std::collections::BTreeSet;

use super::Planner;
use super::obstacle::{Cause, Causes};
use crate::ReplicaState::{Away, Diverged, InSync, Removing, Syncing};
use crate::{Fault, Obstacle, PrimaryReport};

/// The number of drops in a row after which a replica is rebuilt elsewhere.
const FAILURES_MAX: u32 = 5;
/// The first and the longest delay before a dropped replica is tried again. Each attempt costs a session.
const RETRY_MS: (u64, u64) = (1_000, 300_000);

impl Planner<'_> {
    pub(super) fn maintain(&mut self) {
        self.next.scrub = self.next.scrub.max(self.wish.scrub);
        self.promote_joined();
        let primary = self.primary_report();
        let mut unverified = None;
        if let Some(primary) = primary {
            if primary.verdict.scrub > self.old.scrubbed.as_ref().map_or(0, |verdict| verdict.scrub) {
                self.next.scrubbed = Some(primary.verdict.clone());
            }
            if primary.serving && !mutated!("forget-served") {
                self.next.served = self.old.epoch;
            }
            unverified = self.drop_faulty(primary);
            if primary.serving && self.next.write_set().eq(self.old.write_set()) {
                self.next.ready_bytes = self.old.size_bytes;
                self.keep_diverged(primary);
                if self.next.nodes_in(Away).eq(self.old.nodes_in(Away)) {
                    self.start_resyncs();
                    self.retire(primary);
                    self.renew_epoch(primary);
                }
            }
        }
        let fault = |node: &str| primary?.faults.get(node).copied();
        let lost = |node: &str| fault(node) >= Some(Fault::Unreachable) || !self.is_alive(node);
        if self.next.in_sync().all(lost) {
            let rolled_back = |node: &&str| fault(node) == Some(Fault::RolledBack);
            let cause = |node: &str| self.cause_of_loss(node, fault(node));
            self.obstacle = Some(match self.next.in_sync().find(rolled_back) {
                Some(node) => Obstacle::RolledBack(node.to_owned()),
                None => Obstacle::Unavailable(Causes::new(self.next.in_sync().map(|node| (node, cause(node))))),
            });
        } else if unverified.is_some() {
            self.obstacle = unverified;
        } else {
            self.rebuild();
            if let Some(offset) = primary.and_then(|primary| primary.unreadable_at) {
                self.obstacle = Some(Obstacle::Unreadable(offset));
            }
            let diverged: BTreeSet<_> = self.next.nodes_in(Diverged).map(str::to_owned).collect();
            if !diverged.is_empty() {
                self.obstacle = Some(Obstacle::Diverged(diverged));
            }
        }
    }

    fn cause_of_loss(&self, node: &str, fault: Option<Fault>) -> Cause {
        match fault {
            Some(Fault::Missing | Fault::DiskError) => Cause::NoImage,
            Some(Fault::DiskFull) => Cause::NoRoom,
            _ => self.absence_of(node).unwrap_or(Cause::Unreachable),
        }
    }

    fn promote_joined(&mut self) {
        for node in self.old.nodes_in(Syncing) {
            let placement = &self.old.replicas[node];
            if let Some(replica) = self.replica_of(node)
                && replica.instance == placement.instance
                && replica.complete
                && (replica.joined == placement.since || mutated!("promote-early"))
            {
                self.admit(node, InSync, replica);
            }
        }
    }

    /// Drops the replicas that the primary asks for, provided that one remains which it has just seen with the data.
    ///
    /// A rebooted copy looks exactly like one from a VM snapshot. Unless another vouches for it, the in-sync replicas
    /// that it was not compared with stay, and the obstacle is returned.
    fn drop_faulty(&mut self, primary: &PrimaryReport) -> Option<Obstacle> {
        let mut faults = primary.faults.clone();
        for node in self.old.in_sync().filter(|node| self.died_as_primary(node)) {
            if !primary.answering.contains(node) {
                faults.entry(node.to_owned()).or_insert(Fault::Unreachable);
            }
        }
        let fault = |node: &str| faults.get(node).copied();
        let good = |node: &&str| primary.answering.contains(*node) && fault(node) < Some(Fault::Unreachable);
        let survivor = self
            .next
            .in_sync()
            .filter(good)
            .min_by_key(|node| fault(node))
            .map(str::to_owned);
        if survivor.is_none() && !mutated!("drop-last-copy") {
            return None;
        }
        let is_verified = self
            .next
            .in_sync()
            .filter(good)
            .any(|node| !primary.rebooted.contains(node));
        let mut awaited = Vec::new();
        for node in self
            .old
            .write_set()
            .filter(|node| fault(node).is_some() && survivor.as_deref() != Some(node))
        {
            let is_compared = good(&node) || fault(node) == Some(Fault::RolledBack);
            if self.next.state_of(node) == Some(InSync)
                && survivor.is_some()
                && !(is_verified || is_compared || mutated!("trust-rebooted"))
            {
                awaited.push((node, self.cause_of_loss(node, fault(node))));
                continue;
            }
            if fault(node) == Some(Fault::Unreachable) && self.may_stay(node) {
                continue;
            }
            self.set_state(node, Away);
            if let Some(placement) = self.next.replicas.get_mut(node) {
                placement.failures = placement.failures.saturating_add(1);
            }
        }
        let copy = survivor.filter(|_| !awaited.is_empty())?;
        let others = Causes::new(awaited);
        Some(Obstacle::Unverified { copy, others })
    }

    /// Returns true if the volume is failing over from this node. Its successor need not time out on it again.
    fn died_as_primary(&self, node: &str) -> bool {
        let last = self.reports.get(node).and_then(|report| report.primary.as_ref());
        !self.is_alive(node) && !self.old.is_primary(node) && last.is_some_and(|last| last.epoch >= self.next.served)
    }

    fn start_resyncs(&mut self) {
        let mut away: Vec<_> = self.old.nodes_in(Away).collect();
        away.sort_by_key(|node| self.old.replicas[*node].failures);
        for node in away {
            let delay_ms = match self.old.replicas[node].failures {
                0 => 0,
                failures => (RETRY_MS.0 << (2 * (failures - 1).min(16))).min(RETRY_MS.1),
            };
            // A node that is being evacuated still counts as long as nothing replaces it.
            let counted = self
                .next
                .write_set()
                .filter(|other| self.is_leaving(node) || !self.is_leaving(other));
            if counted.count() < self.wanted()
                && self.is_alive(node)
                && self.old.nodes.get(node).is_some_and(|peer| !peer.key.is_empty())
                && let Some(replica) = self.replica_of(node)
                && self.has_waited(node, delay_ms)
            {
                self.admit(node, Syncing, replica);
            }
        }
    }

    fn rebuild(&mut self) {
        let mut useful = Vec::new();
        for (node, placement) in self.next.replicas.clone() {
            let expected = placement.state == Away
                && self.exists(&node)
                && placement.failures < FAILURES_MAX
                && !self.has_waited(&node, self.cluster.rebuild_after_ms.max(super::placement::CREATE_MS));
            if (expected || placement.state.is_written()) && !self.is_leaving(&node) {
                useful.push(node);
            }
        }
        while useful.len() < self.wanted() {
            let Some(node) = self.choose_node(&useful) else {
                self.obstacle = Some(self.placement_obstacle(&useful));
                return;
            };
            self.set_state(&node, Away);
            useful.push(node);
        }
    }

    /// Removes surplus replicas in two steps, so that the others serve an epoch alone before any data is deleted.
    fn retire(&mut self, primary: &PrimaryReport) {
        // A primary that has restarted or moved does not know what the last scrub found.
        let forgotten = self
            .old
            .scrubbed
            .as_ref()
            .filter(|last| last.scrub > primary.verdict.scrub);
        let damaged = primary.verdict.unrepaired > 0 || forgotten.is_some_and(|last| last.unrepaired > 0);
        if !damaged
            && self
                .old
                .in_sync()
                .any(|node| self.is_alive(node) && !primary.faults.contains_key(node))
        {
            self.remove_unusable();
        }
        let sound = |node: &&str| self.is_alive(node) && !primary.faults.contains_key(*node) && !self.is_leaving(node);
        if (damaged || self.old.in_sync().filter(sound).count() < self.wanted()) && !mutated!("remove-early") {
            return;
        }
        let surplus = self.old.in_sync().min_by_key(|node| {
            let neighbours = self
                .old
                .in_sync()
                .filter(|other| self.zone_of(other) == self.zone_of(node));
            (
                sound(node),
                neighbours.count() == 1,
                self.wish.preferred.as_deref() == Some(node),
                self.old.is_primary(node),
            )
        });
        match surplus.filter(|_| self.old.in_sync().count() > self.wanted()) {
            Some(node) => self.set_state(node, Away),
            None => {
                for node in self.old.nodes_in(Away) {
                    if self.is_examined(node) {
                        self.set_state(node, Removing);
                    }
                }
            }
        }
    }

    /// Removes the dropped images that cannot be opened, so that their nodes can take a new replica.
    fn remove_unusable(&mut self) {
        for node in self.old.nodes_in(Away) {
            if self.report_on_state(node).is_some_and(|report| report.damaged) && !mutated!("keep-damaged") {
                self.set_state(node, Removing);
            }
        }
    }

    /// Returns true while an unreachable replica delays nothing. It then misses no write, and remains a good copy.
    fn may_stay(&mut self, node: &str) -> bool {
        let idle = self.wish.attached.is_none()
            && self.next.ready_bytes == self.next.size_bytes
            && !self.next.snapshots.keys().any(|id| self.next.awaits_snapshot(id))
            && self.next.replicas.values().all(|placement| placement.state == InSync);
        if !idle || !self.exists(node) {
            return false;
        }
        let since_ms = self.old.stalled_since_ms.unwrap_or(self.cluster.now_ms);
        self.next.stalled_since_ms = Some(since_ms);
        !self.has_passed(since_ms, self.cluster.rebuild_after_ms)
    }
}
